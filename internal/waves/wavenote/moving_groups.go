package wavenote

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

// MoveSetNote holds the consumer groups that a mirror's switch moves to the destination. It also lists the topics that the switched clients
// read, but that stay on the source.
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

// Sibling describes a mirror or wave that has the same source as the caller's mirror, and that has been switched or is about to be. It has
// the state of its switch, and lists the groups that this switch moves. The caller's mirror uses it to stop copying those groups' offsets.
type Sibling struct {
	Name   string
	Switch ledger.Switch
	*MoveSet
}

// Siblings returns the other mirrors and waves that have the same source as the given mirror. It includes only those that have a [MoveSet]
// in the ledger, which is written when their switch begins. cluster is the source's cluster id.
func Siblings(v *ledger.View, mirror, cluster string) (all []Sibling) {
	for _, name := range v.SwitchedMirrors() {
		if name == mirror {
			continue
		}
		// Skip a mirror or wave whose list of moved groups is unreadable. The offsets of those groups are then still copied from the source
		// to the destination. That is safe, because copying never overwrites what a group's members have committed on the destination.
		if moveSet, _ := MoveSetNote.Shared(v, name); moveSet != nil && moveSet.Cluster == cluster {
			all = append(all, Sibling{name, v.Switch(name), moveSet})
		}
	}
	return all
}

// MovedGroups returns the groups whose offsets must no longer be copied from the source, sorted. These are the groups that the given
// mirrors and waves have moved away. A group counts as moved once its switch has reached FENCED.
//
// The groups of an unfinished `switch --lost` are omitted. Such a switch copies no offsets itself, so the normal copying must go on until
// the switch ends.
func MovedGroups(siblings []Sibling) (groups []string) {
	for _, s := range siblings {
		if waves.Leaving(s.Switch.Switch) && !s.Switch.Lost {
			groups = append(groups, s.Groups...)
		}
	}
	slices.Sort(groups)
	return groups
}
