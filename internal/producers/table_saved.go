package producers

import (
	"maps"
	"slices"
)

// SavedTable is a stored copy of a [Table], with the last batch headers of a source partition's producers. The instance that mirrors the
// partition saves it, so that the next instance to mirror the partition can still recognise those producers' retries.
type SavedTable struct {
	Next      int64 `json:"next"` // the offset after the last batch observed
	Producers Set   `json:"producers"`
}

// Next returns the offset after the last batch observed, or 0 if there is none.
func (t *Table) Next() int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.next
}

// Save returns a copy of the table.
func (t *Table) Save() SavedTable {
	t.mu.Lock()
	defer t.mu.Unlock()
	return SavedTable{Next: t.next, Producers: t.set.clone()}
}

// clone returns a copy of the set. It copies each producer's batches, and leaves out [Producer.Coordinator].
func (s Set) clone() Set {
	out := make(Set, len(s))
	for id, p := range s {
		out[id] = &Producer{Batches: slices.Clone(p.Batches)}
	}
	return out
}

// MergedWith returns a new table that combines t with earlier, a table that another instance saved for the same log. From earlier, it takes
// only the batches that precede t's first batch. end is the offset up to which the log is mirrored.
//
// If there is a gap between the two tables, transactions may have ended in the gap unobserved. The transactional producers in earlier are
// then left out.
func (t *Table) MergedWith(earlier SavedTable, end int64) *Table {
	own := t.Save()
	t.mu.Lock()
	first := t.first
	t.mu.Unlock()
	if own.Next == 0 {
		first = max(end, earlier.Next)
	}
	earlier.Producers = earlier.Producers.clone()
	earlier.Producers.truncate(first)
	maps.DeleteFunc(earlier.Producers, func(_ int64, p *Producer) bool { return p.IsTransactional() && earlier.Next < first })
	own.Producers.Add(earlier.Producers)
	return &Table{set: own.Producers, next: own.Next}
}
