package producers

import (
	"slices"
	"sync/atomic"
)

// A mirrored batch no longer contains its producer id. So if the instance that mirrors a partition dies, the producer ids and sequence
// numbers of its last batches are lost. After a failover, retries of those batches would be written again (W3). With zero_loss, the
// instance therefore stores each batch's header durably, in the zero-loss journal, before it writes the batch. This is called saving ahead.

// MaxAheadProducers limits the number of producers, for one partition, whose batch headers are stored before the batches are mirrored.
const MaxAheadProducers = 256

// HeaderUpdate lists the headers of the batches that a source partition's non-transactional producers have written from a given offset on.
// With zero_loss, it is stored before the batches are mirrored, so that retries are recognised even after the mirroring instance has died.
// It replaces all headers that were known from that offset on.
type HeaderUpdate struct {
	From      int64 `json:"from"`
	Producers Set   `json:"producers,omitempty"`
}

// writeAhead is the part of a [Table] that tracks which batch headers have not been saved durably yet. With zero_loss, the mirror uses it
// to delay each batch until the batch's header is saved. Each offset in it is stored plus one, so that 0 means none.
type writeAhead struct {
	wake    func() // nil unless headers are saved ahead
	unsent  int64  // the lowest offset at which the table has changed since the last TakeUnsent
	sending int64  // the lowest offset of the changes that TakeUnsent has returned and that are not stored yet
	// waived means that storing has failed, and that batches need not wait until it succeeds again.
	waived   bool
	waitFrom atomic.Int64 // the lower of unsent and sending, or 0 if no batch must wait
}

func minNonZero(a, b int64) int64 {
	if a == 0 || b == 0 {
		return a + b
	}
	return min(a, b)
}

func (a *writeAhead) publish() {
	if a.wake == nil || a.waived {
		a.waitFrom.Store(0)
	} else {
		a.waitFrom.Store(minNonZero(a.unsent, a.sending))
	}
}

func (a *writeAhead) markChanged(from int64) {
	if a.wake == nil {
		return
	}
	wasClean := a.unsent == 0
	a.unsent = minNonZero(a.unsent, from+1)
	a.publish()
	if wasClean {
		a.wake()
	}
}

// SaveAhead turns on the saving of batch headers before their batches are mirrored. The table then calls wake whenever TakeUnsent has new
// headers to return. wake must not block or call the table. A nil wake turns the saving off.
func (t *Table) SaveAhead(wake func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.ahead.wake = wake
	t.ahead.unsent = 0
	t.ahead.publish()
	if t.next > 0 {
		t.ahead.markChanged(t.first)
	}
}

// MustWait reports whether the batch that ends at the given offset must wait until its header is stored. It takes no lock.
func (t *Table) MustWait(end int64) bool {
	waitFrom := t.ahead.waitFrom.Load()
	return waitFrom > 0 && waitFrom <= end
}

// TakeUnsent returns the headers that have changed since the last call, or nil. Their batches must wait until StoreSucceeded is called.
func (t *Table) TakeUnsent() *HeaderUpdate {
	t.mu.Lock()
	defer t.mu.Unlock()
	a := &t.ahead
	if a.unsent == 0 {
		return nil
	}
	h := &HeaderUpdate{From: a.unsent - 1, Producers: Set{}}
	for id, p := range t.set {
		if i := slices.IndexFunc(p.Batches, func(b Batch) bool { return b.Offset >= h.From }); i >= 0 && !p.IsTransactional() {
			h.Producers[id] = &Producer{Batches: slices.Clone(p.Batches[i:])}
		}
	}
	if len(h.Producers) > MaxAheadProducers {
		h.Producers.KeepNewest(MaxAheadProducers)
	}
	a.sending = minNonZero(a.sending, a.unsent)
	a.unsent = 0
	return h
}

// StoreFailed marks headers that could not be stored as unsent again. If waive is set, batches no longer have to wait, until the next call
// of StoreSucceeded.
func (t *Table) StoreFailed(h *HeaderUpdate, waive bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.ahead.waived = waive
	t.ahead.sending = 0
	if t.next > 0 {
		t.ahead.markChanged(max(h.From, t.first))
	}
	t.ahead.publish()
}

// StoreSucceeded reports that the headers which TakeUnsent has returned are stored, so that their batches need no longer wait. If
// StoreFailed has waived the waiting, later batches must wait again.
func (t *Table) StoreSucceeded() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.ahead.waived = false
	t.ahead.sending = 0
	t.ahead.publish()
}

// AddEarlier adds the batch headers that other instances saved while they mirrored the partition. It adds only the batches that precede
// everything the table has observed. It modifies earlier, which the caller must not use again.
func (t *Table) AddEarlier(earlier Set) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.next > 0 {
		earlier.truncate(t.first)
	}
	if t.set == nil {
		t.set = Set{}
	}
	t.set.Add(earlier)
}

// Apply applies a table's update to s, which is a copy of that table's producers.
func (s Set) Apply(h *HeaderUpdate) {
	s.truncate(h.From)
	s.Add(h.Producers)
}
