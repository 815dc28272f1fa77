package waves

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// Home says where a topic or a group lives. The other cluster has at most a copy, and a change of that would be lost.
type Home struct {
	// Mirror is the one with whose clients it moves. It is empty if that is the asking front's own, or if none has it.
	Mirror string
	Side   epoch.Side
	Moving bool // that mirror's clients are behind a fence
	Copied bool // it is a topic that the destination has too
}

// HomeOf returns the home of what belongs to a mirror whose switch has a state.
func HomeOf(mirror string, st epoch.Switch) Home {
	// A planned switch takes topics and groups away from FENCED on, when clients wait. A switch from a lost source (Lost) does so for as
	// long as it is under way, which is until its state is Settled.
	moving := st.Step >= epoch.SwitchFenced || (st.Lost && !st.Settled())
	return Home{Mirror: mirror, Side: st.Side, Moving: moving}
}

// Elsewhere reports whether it lives on the other cluster than a side.
func (h Home) Elsewhere(side epoch.Side) bool { return h.Mirror != "" && h.Side != side }

// Away reports whether a client on a side (the source or the destination) can't change the topic or group, because the change would be
// lost.
func (h Home) Away(side epoch.Side) bool {
	if h.Elsewhere(side) {
		return true
	}
	// It is still on the client's cluster, but another mirror's switch may be taking it away.
	return h.Mirror != "" && h.Moving
}

// Homes answers for one front. Only the methods with a context may block.
type Homes interface {
	// Name returns that of a topic in the ledger, or "".
	Name(id [16]byte) string
	// Topic takes a name or an id.
	Topic(name string, id [16]byte) Home
	// Group is not sure of a group that only the source can tell about.
	Group(name string) (_ Home, sure bool)
	// Find asks the source about such groups. Its error is about those that it leaves out.
	Find(ctx context.Context, groups []string) (map[string]Home, error)
	// Anchors returns a moved topic for each of some groups that has offsets in one on the source.
	Anchors(ctx context.Context, groups []string) (map[string]string, error)
	// Birthplace says where a topic of some name would live. It is not sure of one that its creator must claim.
	Birthplace(name string) (_ Home, sure bool)
	// Homeless reports whether a write on the destination must claim its topic first.
	Homeless(name string) bool
	// Claim tries to give such topics their home on a side, and returns where each lives. Its error is about those that it leaves out.
	// unasked says that the client has merely named them. The destination may then create them, but they get no home by that.
	Claim(ctx context.Context, side epoch.Side, topics []string, unasked bool) (map[string]Home, error)
	// Ask sends a request to a cluster, with Lockstep's own login.
	Ask(ctx context.Context, side epoch.Side, req kmsg.Request) (kmsg.Response, error)
}
