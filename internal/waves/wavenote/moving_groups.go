package wavenote

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

// AlongNote holds the groups that move with a mirror's clients, and what those read of other mirrors.
var AlongNote = ledger.Declare[Along]("switch-along", ledger.PerMirror, "d50186c5").Loose()

// Along is written before the fence of a mirror whose source has other mirrors. It lies in the same ledger partition as the
// switch's state.
type Along struct {
	Cluster string   `json:"cluster"`          // the source's id
	Groups  []string `json:"groups,omitempty"` // sorted
	Inputs  []string `json:"inputs,omitempty"` // sorted
	// Selection is the digest of the waves by which the attempt sorts the clients.
	Selection string `json:"selection,omitempty"`
}

// Sibling is another mirror of the same source that has been switched, or is about to be.
type Sibling struct {
	Name   string
	Switch ledger.Switch
	*Along
}

// Siblings returns those of a mirror whose source has the id cluster.
func Siblings(v *ledger.View, mirror, cluster string) (all []Sibling) {
	for _, name := range v.SwitchedMirrors() {
		if name == mirror {
			continue
		}
		// Without the note a group is synced as if it had stayed, which never overwrites what its members commit.
		if along, _ := AlongNote.Shared(v, name); along != nil && along.Cluster == cluster {
			all = append(all, Sibling{name, v.Switch(name), along})
		}
	}
	return all
}

// Gone returns the sorted groups that have left the source with any of the siblings, or are behind its fence. A switch from a
// lost source carries no offsets itself, so until its end they are synced as before.
func Gone(siblings []Sibling) (groups []string) {
	for _, s := range siblings {
		if waves.Leaving(s.Switch.Switch) && !s.Switch.Lost {
			groups = append(groups, s.Groups...)
		}
	}
	slices.Sort(groups)
	return groups
}
