package producers

import (
	"slices"
	"sync/atomic"
)

// A mirrored batch no longer names its producer. So an owner that dies takes along what it knew of its last batches, and their
// retries would be written again (W3). Where clients wait for the copy, it therefore stores each header before the batch.

// AheadProducers bounds what is saved ahead for one partition.
const AheadProducers = 256

// Headers is a change of a table. It replaces what was known from an offset on, and has no producers with transactions.
type Headers struct {
	From      int64 `json:"from"`
	Producers Set   `json:"producers,omitempty"`
}

// ahead is a table's part in that. Each offset is stored plus one, so that 0 stands for none.
type ahead struct {
	wake    func() // nil unless headers are saved ahead
	unsent  int64  // from where the table has changed since Unsent
	sending int64  // the same for what Unsent has returned
	waived  bool
	gate    atomic.Int64 // the lower of the two
}

func lower(a, b int64) int64 {
	if a == 0 || b == 0 {
		return a + b
	}
	return min(a, b)
}

func (a *ahead) publish() {
	if a.wake == nil || a.waived {
		a.gate.Store(0)
	} else {
		a.gate.Store(lower(a.unsent, a.sending))
	}
}

func (a *ahead) changed(from int64) {
	if a.wake == nil {
		return
	}
	news := a.unsent == 0
	a.unsent = lower(a.unsent, from+1)
	a.publish()
	if news {
		a.wake()
	}
}

// SaveAhead makes the table call wake whenever Unsent has something new. wake must not block or call the table, and nil ends this.
func (t *Table) SaveAhead(wake func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.ahead.wake = wake
	t.ahead.unsent = 0
	t.ahead.publish()
	if t.next > 0 {
		t.ahead.changed(t.first)
	}
}

// Holds reports whether a batch that ends at an offset must wait for Stored. It takes no lock.
func (t *Table) Holds(end int64) bool {
	gate := t.ahead.gate.Load()
	return gate > 0 && gate <= end
}

// Unsent returns what has changed since the last call, or nil. Its batches wait until Stored.
func (t *Table) Unsent() *Headers {
	t.mu.Lock()
	defer t.mu.Unlock()
	a := &t.ahead
	if a.unsent == 0 {
		return nil
	}
	h := &Headers{From: a.unsent - 1, Producers: Set{}}
	for id, p := range t.set {
		if i := slices.IndexFunc(p.Batches, func(b Batch) bool { return b.Offset >= h.From }); i >= 0 && !p.InTransactions() {
			h.Producers[id] = &Producer{Batches: slices.Clone(p.Batches[i:])}
		}
	}
	if len(h.Producers) > AheadProducers {
		h.Producers.Keep(AheadProducers)
	}
	a.sending = lower(a.sending, a.unsent)
	a.unsent = 0
	return h
}

// Failed takes headers back that have not been stored. If waive is set, no batch waits until Stored is called.
func (t *Table) Failed(h *Headers, waive bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.ahead.waived = waive
	t.ahead.sending = 0
	if t.next > 0 {
		t.ahead.changed(max(h.From, t.first))
	}
	t.ahead.publish()
}

// Stored lets the batches go that Unsent has returned, and ends a waiver.
func (t *Table) Stored() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.ahead.waived = false
	t.ahead.sending = 0
	t.ahead.publish()
}

// Learn adds what earlier owners have saved ahead, as far as it precedes all that the table has observed. It uses up earlier.
func (t *Table) Learn(earlier Set) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.next > 0 {
		earlier.cut(t.first)
	}
	if t.set == nil {
		t.set = Set{}
	}
	t.set.Add(earlier)
}

// Apply makes a change to a set that follows a table.
func (s Set) Apply(h *Headers) {
	s.cut(h.From)
	s.Add(h.Producers)
}
