package producers

import (
	"maps"
	"slices"
)

// Saved is a table as one owner of a partition leaves it for the next.
type Saved struct {
	Next      int64 `json:"next"` // the offset behind the last batch observed
	Producers Set   `json:"producers"`
}

// Next returns the offset behind the last batch observed, or 0.
func (t *Table) Next() int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.next
}

// Save returns a copy of the table.
func (t *Table) Save() Saved {
	t.mu.Lock()
	defer t.mu.Unlock()
	return Saved{Next: t.next, Producers: t.set.clone()}
}

// clone copies the producers' batches.
func (s Set) clone() Set {
	out := make(Set, len(s))
	for id, p := range s {
		out[id] = &Producer{Batches: slices.Clone(p.Batches)}
	}
	return out
}

// After returns a new table that also has what an earlier owner saw of the same log
// before this one began. end is up to where the log is mirrored.
//
// If nobody observed the batches between the two, transactions may have ended there,
// so the earlier ones are left out.
func (t *Table) After(earlier Saved, end int64) *Table {
	own := t.Save()
	t.mu.Lock()
	first := t.first
	t.mu.Unlock()
	if own.Next == 0 {
		first = max(end, earlier.Next)
	}
	earlier.Producers = earlier.Producers.clone()
	earlier.Producers.cut(first)
	maps.DeleteFunc(earlier.Producers, func(_ int64, p *Producer) bool { return p.InTransactions() && earlier.Next < first })
	own.Producers.Add(earlier.Producers)
	return &Table{set: own.Producers, next: own.Next}
}
