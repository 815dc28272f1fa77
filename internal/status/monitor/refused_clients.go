package monitor

import (
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

// refusedNote holds the latest clients that an instance's fronts have refused for being on the wrong cluster.
var refusedNote = ledger.Declare[[]waves.Refusal]("status-refused", ledger.PerInstance, "14f2fcff").Loose()

// refusals returns those of all instances, by both ledgers.
func (m *Monitor) refusals(now time.Time) []waves.Refusal {
	lists := [][]waves.Refusal{m.o.Refusals()}
	views := []*ledger.View{m.o.View}
	if m.pair != nil {
		views = append(views, m.pair.Other.o.View)
	}
	for _, v := range views {
		for _, n := range refusedNote.All(v) {
			lists = append(lists, noted(v, n.ID))
		}
	}
	return waves.Latest(now, lists...)
}

// noted returns nothing for a note that can't be read. The log of its instance has the same.
func noted(v *ledger.View, instance string) []waves.Refusal {
	if list, _ := refusedNote.Shared(v, instance); list != nil {
		return *list
	}
	return nil
}

// newRefusals returns this instance's note, or nil if the ledger has all of it. What its predecessor has noted stays.
func (m *Monitor) newRefusals(now time.Time) *ledger.Note {
	was := noted(m.o.View, m.o.ID)
	all := waves.Latest(now, was, m.o.Refusals())
	if len(all) == 0 || slices.EqualFunc(all, was, func(a, b waves.Refusal) bool { return a.Client == b.Client && a.At.Equal(b.At) }) {
		return nil
	}
	return refusedNote.New(m.o.ID, all)
}

// oldRefusals returns the deletions of the notes in which everything is too old to be shown.
func (m *Monitor) oldRefusals(now time.Time) (notes []*ledger.Note) {
	for _, n := range refusedNote.All(m.o.View) {
		if list := noted(m.o.View, n.ID); len(list) > 0 && len(waves.Latest(now, list)) == 0 {
			notes = append(notes, n.Tombstone())
		}
	}
	return notes
}
