package waves

import "github.com/lockstep-kafka/lockstep/epoch"

// Rules tell a front how to handle its clients when the source has other mirrors or waves. They list the topics and groups that the front
// must refuse because these have moved to the other cluster.
//
// A front without Rules passes every request on, and doesn't track what its clients use. Rules must not be changed once a front has them.
type Rules struct {
	// Siblings says that the front's source has other mirrors.
	Siblings bool
	// Topics has the topics that clients may no longer use on the source, by name. IDs maps every id by which a client may know such a
	// topic to the topic's name.
	Topics map[string]ClosedTopic
	IDs    map[[16]byte]string
	// Groups has the groups that clients may no longer use on the source. It maps each group to the mirror with which the group has moved.
	Groups map[string]string
	// Homes looks up which cluster any topic or group belongs to, even one that the maps above don't list. It is nil while all mirrors and
	// waves of the source have their clients on the same cluster, and none is being switched.
	Homes Homes
}

// ClosedTopic describes a topic that clients may no longer use on the source, because the switch of another mirror or wave has moved the
// topic or is moving it. Fronts refuse writes to the topic, and also reads once it has moved.
type ClosedTopic struct {
	Mirror string
	// Moved means that the topic has moved to the destination. If Moved is false, clients can still read the topic on the source. Either
	// the topic's switch may still be abandoned, or the destination is lost and the topic is returning to the source.
	Moved bool
}

// Topic holds the name and the ids of a mirrored topic, and says whether the topic is still being copied. [Rules.Close] uses it to list the
// topics that a front must refuse on the source after a switch.
type Topic struct {
	Name string
	IDs  [][16]byte
	// Follows means that the topic is still being copied from the source. That is possible even if its mirror has been switched, because
	// the topic may have been created on the source after the switch.
	Follows bool
}

// Leaving reports whether a mirror's topics and groups have left the source or are about to leave it, given the state of the mirror's
// switch.
func Leaving(st epoch.Switch) bool {
	return st.Side == epoch.SideDestination || st.Step >= epoch.SwitchFenced
}

// Close adds topics and groups that the front must refuse on the source. They belong to the given mirror or wave, which has the same source
// as the front's own mirror. st is the state of the given mirror's switch. Close adds nothing unless that mirror's clients have left the
// source or are about to ([Leaving]).
func (r *Rules) Close(mirror string, st epoch.Switch, topics []Topic, groups []string) {
	r.Siblings = true
	if !Leaving(st) {
		return
	}
	if r.Topics == nil {
		r.Topics = map[string]ClosedTopic{}
		r.IDs = map[[16]byte]string{}
		r.Groups = map[string]string{}
	}
	// If the destination is lost, `switch --lost` returns all waves to the source, each at its own pace. The first clients to arrive are
	// right to use the source. So the topics of the slower waves must not be marked as Moved, which would refuse those clients' reads.
	moved := st.Side == epoch.SideDestination && !st.Lost
	for _, t := range topics {
		if moved && st.Settled() && t.Follows {
			continue
		}
		r.Topics[t.Name] = ClosedTopic{Mirror: mirror, Moved: moved}
		for _, id := range t.IDs {
			if id != [16]byte{} {
				r.IDs[id] = t.Name
			}
		}
	}
	for _, group := range groups {
		if moved {
			r.Groups[group] = mirror
		}
	}
}

// Topic looks up a topic among those that clients may no longer use on the source. It searches by name or, if name is empty, by id. r may
// be nil.
func (r *Rules) Topic(name string, id [16]byte) (string, ClosedTopic, bool) {
	if r == nil {
		return "", ClosedTopic{}, false
	}
	if name == "" {
		name = r.IDs[id]
	}
	c, closed := r.Topics[name]
	return name, c, closed
}
