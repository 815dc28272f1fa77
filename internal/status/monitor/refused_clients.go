package monitor

import (
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

// refusedNote holds the latest clients that an instance's fronts have refused for being on the wrong cluster.
var refusedNote = ledger.Declare[[]waves.Refusal]("status-refused", ledger.PerInstance, "14f2fcff").Loose()

// refusals returns the clients that any instance has refused recently. At two sites, it reads both ledgers.
func (m *Monitor) refusals(now time.Time) []waves.Refusal {
	lists := [][]waves.Refusal{m.o.Refusals()}
	views := []*ledger.View{m.o.View}
	if m.twoSites != nil {
		views = append(views, m.twoSites.Other.o.View)
	}
	for _, v := range views {
		for _, n := range refusedNote.All(v) {
			lists = append(lists, storedRefusals(v, n.ID))
		}
	}
	return waves.Latest(now, lists...)
}

// storedRefusals returns the refused clients that an instance has stored in the ledger. It returns nil if the stored list is unreadable.
// Nothing is lost then, because the instance has also logged the refusals.
func storedRefusals(v *ledger.View, instance string) []waves.Refusal {
	if list, _ := refusedNote.Shared(v, instance); list != nil {
		return *list
	}
	return nil
}

// refusalsNote returns the ledger note that lists the clients refused by this instance. It returns nil if the ledger already has all of
// these clients. The note keeps the entries that an earlier process with the same id has stored.
func (m *Monitor) refusalsNote(now time.Time) *ledger.Note {
	was := storedRefusals(m.o.View, m.o.ID)
	all := waves.Latest(now, was, m.o.Refusals())
	if len(all) == 0 || slices.EqualFunc(all, was, func(a, b waves.Refusal) bool { return a.Client == b.Client && a.At.Equal(b.At) }) {
		return nil
	}
	return refusedNote.New(m.o.ID, all)
}

// hasRecentRefusals reports whether an instance's ledger note lists a refused client that is still shown.
func (m *Monitor) hasRecentRefusals(instance string) bool {
	return len(waves.Latest(time.Now(), storedRefusals(m.o.View, instance))) > 0
}
