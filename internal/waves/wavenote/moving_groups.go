package wavenote

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

// MoveSetNote holds the groups that move with a mirror's clients, and the other mirrors' topics that these clients read.
var MoveSetNote = ledger.Declare[MoveSet]("switch-along", ledger.PerMirror, "d50186c5").Loose()

// MoveSet is the ledger note that lists which consumer groups move in a mirror's switch. It also lists the other mirrors' topics that the
// moving clients read. The note is written before the switch reaches FENCED, if the source has other mirrors or waves. It is stored in the
// same ledger partition as the switch's state.
type MoveSet struct {
	Cluster string   `json:"cluster"`          // the source's cluster id
	Groups  []string `json:"groups,omitempty"` // sorted
	Inputs  []string `json:"inputs,omitempty"` // sorted
	// Selection is the hash of the waves' definitions on the instance that drives the switch.
	Selection string `json:"selection,omitempty"`
}

// Sibling describes another mirror or wave of the same source that has been switched, or is about to be switched. It has the state of that
// switch and the groups that move, so that other mirrors can stop syncing those groups.
type Sibling struct {
	Name   string
	Switch ledger.Switch
	*MoveSet
}

// Siblings returns the other mirrors and waves that have the same source as the given mirror. It includes only those for which the ledger
// lists the groups that move ([MoveSet]). cluster is the source's cluster id.
func Siblings(v *ledger.View, mirror, cluster string) (all []Sibling) {
	for _, name := range v.SwitchedMirrors() {
		if name == mirror {
			continue
		}
		// If the note is unreadable, the sibling's groups are synced as if they had not moved. That is safe, because the sync never
		// overwrites what a group's members commit.
		if moveSet, _ := MoveSetNote.Shared(v, name); moveSet != nil && moveSet.Cluster == cluster {
			all = append(all, Sibling{name, v.Switch(name), moveSet})
		}
	}
	return all
}

// MovedGroups returns the groups that the switches of the given mirrors and waves have moved away from the source, sorted. A group counts
// as moved once its switch has reached FENCED. MovedGroups omits the groups of an unfinished switch from a lost source. Such a switch
// copies no offsets itself, so the normal sync of its groups must go on until the switch ends.
func MovedGroups(siblings []Sibling) (groups []string) {
	for _, s := range siblings {
		if waves.Leaving(s.Switch.Switch) && !s.Switch.Lost {
			groups = append(groups, s.Groups...)
		}
	}
	slices.Sort(groups)
	return groups
}
