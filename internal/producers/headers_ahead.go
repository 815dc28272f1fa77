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

// HeaderUpdate lists the headers of the batches that non-transactional producers have written to a source partition, from the offset From
// on. It replaces all headers that were known from that offset on.
//
// With zero_loss, the mirror stores each update in the zero-loss journal before it copies the batches. So after a failover, the proxy can
// recognise a producer's retry of such a batch, even if the instance that copied the batch has died.
type HeaderUpdate struct {
	From      int64 `json:"from"`
	Producers Set   `json:"producers,omitempty"`
}

// writeAhead tracks which batch headers of a source partition are not yet stored in the zero-loss journal. The proxy needs these headers
// after a failover, to recognise producers' retries. So with zero_loss, the mirror copies a batch only after its header is stored.
//
// One is added to each offset in this struct, so that 0 means none.
type writeAhead struct {
	wake    func() // nil unless headers are saved ahead
	unsent  int64  // the lowest offset at which the table has changed since the last TakeUnsent
	sending int64  // sending is the offset from which headers are being written to the zero-loss journal right now.
	// waived means that a write of headers has failed, and that the mirror may copy batches whose headers are not stored. The next
	// successful write clears it.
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

// SaveAhead makes the mirror copy each batch only after the batch's header is stored in the zero-loss journal. The stored headers let the
// proxy recognise producers' retries after a failover, even if this instance dies.
//
// The table calls wake whenever there are new headers to store, which the caller gets from [Table.TakeUnsent]. wake must not block or call
// the table. A nil wake turns all of this off.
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

// MustWait reports whether the mirror must delay copying the batch that ends at the given offset, because the batch's header is not yet
// stored in the zero-loss journal. The header is needed to recognise a retry of the batch after a failover. MustWait takes no lock.
func (t *Table) MustWait(end int64) bool {
	waitFrom := t.ahead.waitFrom.Load()
	return waitFrom > 0 && waitFrom <= end
}

// TakeUnsent returns the batch headers that the caller must now write to the zero-loss journal, or nil. These are the headers that have
// changed since the last call. The mirror doesn't copy their batches until the caller has called [Table.StoreSucceeded].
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

// StoreFailed tells the table that the batch headers in h could not be written to the zero-loss journal. [Table.TakeUnsent] will return
// them again. If waive is set, the mirror copies batches without waiting for their headers to be stored, until a later write succeeds.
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

// StoreSucceeded tells the table that the batch headers from [Table.TakeUnsent] are now in the zero-loss journal, so the mirror may copy
// their batches. If an earlier failure had let the mirror copy batches whose headers were not stored, that exemption ends.
func (t *Table) StoreSucceeded() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.ahead.waived = false
	t.ahead.sending = 0
	t.ahead.publish()
}

// AddEarlier adds the batch headers that other instances stored while they mirrored the partition. It adds only the batches that come
// before the first batch that this instance has fetched. The set that is passed in gets modified, so the caller must not use it again.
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

// Apply updates s with the batch headers in h. The batches that s has from the offset h.From on are replaced by those in h.
func (s Set) Apply(h *HeaderUpdate) {
	s.truncate(h.From)
	s.Add(h.Producers)
}
