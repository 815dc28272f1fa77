package waves

import (
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/clients"
)

// Topology describes all mirrors and waves of one source. It says which topics and clients belong to each, what the clients use, and which
// mirrors and waves have moved. It is used to check whether one mirror or wave can be switched by itself, and to propose waves.
type Topology struct {
	Uses   []Use
	Topics map[string]string // the mirror of each topic
	Moved  map[string]bool   // for each mirror, whether the mirror's clients are on the destination
	// MirrorOf returns the mirror with which a client moves.
	MirrorOf func(clients.Client) string
	// WaveOfGroup returns the wave whose patterns match a group, or "". The function may be nil.
	WaveOfGroup func(group string) string
}

// Conflict is a client's use of a topic, group or transactional id that a switch would break. After the switch, the client and the resource
// would belong to different clusters.
type Conflict struct {
	Use
	Mirror string // the client's mirror or wave
	// Other is the mirror or wave that the topic, group or transactional id belongs to. A group belongs to the wave whose patterns match
	// it, if there is one. Any other group, and any transactional id, counts as belonging to the mirror of a second client that uses it
	// too. The field With then has that second client.
	Other string
	With  clients.Client
}

// Conflicts returns the clients' uses of topics, groups and transactional ids that would break if a mirror's clients moved to the other
// cluster. The result is in the order of e.Uses. It omits conflicts that involve only other mirrors.
func (e *Topology) Conflicts(mirror string) (found []Conflict) {
	moved := func(m string) bool { return e.Moved[m] != (m == mirror) }
	own := map[Fact]Use{}
	for _, u := range e.Uses {
		if f := u.fact(); !u.Kind.OfTopic() && e.MirrorOf(u.Client) == mirror && !own[f].Last.After(u.Last) {
			own[f] = u
		}
	}
	for _, u := range e.Uses {
		c := Conflict{Use: u, Mirror: e.MirrorOf(u.Client)}
		if u.Kind.OfTopic() {
			c.Other = e.Topics[u.Name]
		} else if wave := e.waveOfGroup(u.Name); u.Kind == Joins && wave != "" {
			c.Other = wave
		} else if with, shared := own[u.fact()]; shared {
			c.Other = mirror
			c.With = with.Client
			if with.Last.Before(u.Last) {
				c.Last = with.Last
			}
		}
		_, known := e.Moved[c.Mirror]
		switch {
		case !known, c.Other == "", c.Mirror != mirror && c.Other != mirror, moved(c.Mirror) == moved(c.Other):
		case u.Kind.Reading() && moved(c.Mirror):
		default:
			found = append(found, c)
		}
	}
	return found
}

// namesUsed returns two sets of topics, groups or transactional ids. The first set has the names that the given mirror's clients use. The
// second has the names that the source's remaining clients use. Only one kind of use is considered, such as joining a group.
func (e *Topology) namesUsed(mirror string, kind Kind) (own, others map[string]bool) {
	own = map[string]bool{}
	others = map[string]bool{}
	for _, u := range e.Uses {
		m := e.MirrorOf(u.Client)
		switch _, known := e.Moved[m]; {
		case u.Kind != kind || !known:
		case m == mirror:
			own[u.Name] = true
		default:
			others[u.Name] = true
		}
	}
	return own, others
}

func (e *Topology) waveOfGroup(group string) string {
	if e.WaveOfGroup == nil {
		return ""
	}
	return e.WaveOfGroup(group)
}

// Groups returns the consumer groups that a switch of the given mirror or wave moves to the other cluster, sorted. If a wave's patterns
// match a group, the group moves with that wave. Any other group moves if only clients of the given mirror or wave use it. The parameter
// listed names further groups to match against the patterns, besides those that clients use.
func (e *Topology) Groups(mirror string, listed ...string) []string {
	own, others := e.namesUsed(mirror, Joins)
	for _, name := range slices.Concat(listed, slices.Collect(maps.Keys(own)), slices.Collect(maps.Keys(others))) {
		if wave := e.waveOfGroup(name); wave == mirror {
			own[name] = true
		} else if wave != "" || others[name] {
			delete(own, name)
		}
	}
	return slices.Sorted(maps.Keys(own))
}

// OthersTransactionalIDs returns the transactional ids that only the clients of other mirrors use.
func (e *Topology) OthersTransactionalIDs(mirror string) map[string]bool {
	own, others := e.namesUsed(mirror, Transacts)
	maps.DeleteFunc(others, func(name string, _ bool) bool { return own[name] })
	return others
}

// Staying reports whether a topic belongs to a mirror other than the given one, and that other mirror's clients are on the source.
func (e *Topology) Staying(mirror, topic string) bool {
	of := e.Topics[topic]
	return of != "" && of != mirror && !e.Moved[of]
}

// Inputs returns the topics that a mirror's clients read, but that belong to a different mirror or wave which is still on the source. A
// topic's value is true if one of the clients reads the topic with read_uncommitted.
func (e *Topology) Inputs(mirror string) map[string]bool {
	inputs := map[string]bool{}
	for _, u := range e.Uses {
		if u.Kind.Reading() && e.Staying(mirror, u.Name) && e.MirrorOf(u.Client) == mirror {
			inputs[u.Name] = inputs[u.Name] || u.Kind == Reads
		}
	}
	return inputs
}
