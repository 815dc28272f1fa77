package waves

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// Home says which cluster a topic or a group belongs to while some waves or mirrors have moved and others have not. The other cluster has
// at most a copy. Fronts refuse changes to the copy, because such changes would be lost.
type Home struct {
	// Mirror names the mirror or wave that the topic or group moves with. It is empty if the topic or group moves with the clients of the
	// front that looks it up, or belongs to no mirror.
	Mirror string
	Side   epoch.Side
	Moving bool // Mirror's clients are being switched, and their requests are waiting.
	Copied bool // whether this is a topic that has a copy on the destination
}

// HomeOf returns which cluster a mirror's topics and groups belong to, given the state of the mirror's switch.
func HomeOf(mirror string, st epoch.Switch) Home {
	// In a planned switch, moving becomes true at the state FENCED, when clients' requests begin to wait. In a switch from a lost source,
	// moving is true during the whole switch.
	moving := st.Step >= epoch.SwitchFenced || (st.Lost && !st.Settled())
	return Home{Mirror: mirror, Side: st.Side, Moving: moving}
}

// Elsewhere reports whether the topic or group belongs to another mirror or wave, and is not on the given cluster.
func (h Home) Elsewhere(side epoch.Side) bool { return h.Mirror != "" && h.Side != side }

// Away reports whether a client on the given cluster must not change the topic or group, because the change would be lost.
func (h Home) Away(side epoch.Side) bool {
	if h.Elsewhere(side) {
		return true
	}
	// The topic or group is still on the client's cluster. But if it belongs to a different mirror or wave than the client does, a switch
	// may be moving it away right now.
	return h.Mirror != "" && h.Moving
}

// Homes is the interface through which a front looks up the home of a topic or group, which is the cluster that it belongs to. Fronts need
// Homes while some waves or mirrors have moved and others have not. Only the methods that take a context may block.
type Homes interface {
	// Name returns the name of the mirrored topic with the given id, or "" if the ledger has no such topic.
	Name(id [16]byte) string
	// Topic returns the home of the topic with the given name. If name is empty, Topic uses the id.
	Topic(name string, id [16]byte) Home
	// Group returns the home of a group. sure is false if the home depends on whether the group exists on the source. The caller must then
	// use Find.
	Group(name string) (_ Home, sure bool)
	// Find determines the homes of groups by querying the source. The error applies to the groups that are missing from the result.
	Find(ctx context.Context, groups []string) (map[string]Home, error)
	// Anchors finds the groups that must not be deleted on the source yet. Such a group has committed offsets there for a topic that has
	// moved to the destination. The result maps each of these groups to one such topic.
	Anchors(ctx context.Context, groups []string) (map[string]string, error)
	// Birthplace returns the home that a new topic with the given name would have. sure is false if the name must first be reserved with
	// Claim.
	Birthplace(name string) (_ Home, sure bool)
	// Homeless reports whether a topic doesn't belong to either cluster yet. Before a client writes to such a topic on the destination, the
	// name must be reserved with Claim.
	Homeless(name string) bool
	// Claim tries to reserve the names of new topics for the given cluster, and returns which cluster each topic belongs to. The error
	// applies to the topics that are missing from the result.
	//
	// Set unasked if the client has only sent a Metadata request, which may create the topics automatically. For the destination, Claim
	// then permits the creation but reserves no name, so either cluster can still get the topics.
	Claim(ctx context.Context, side epoch.Side, topics []string, unasked bool) (map[string]Home, error)
	// Ask sends a request to a cluster, with Lockstep's own login.
	Ask(ctx context.Context, side epoch.Side, req kmsg.Request) (kmsg.Response, error)
}
