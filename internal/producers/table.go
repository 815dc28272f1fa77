package producers

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/protocol"
)

const (
	// keptBatches is the number of a producer's latest batches for which a broker recognises duplicates. It is therefore also the most
	// batches that a client has unacknowledged.
	keptBatches = 5
	// maxProducers limits the size of a table. A full table drops the quarter of its producers that wrote least recently.
	maxProducers = 2048
	// IdleRetention is the least time for which a table that is not full keeps an idle producer. By default, clients stop retrying a batch
	// after 2 to 5 minutes.
	IdleRetention = 30 * time.Minute
)

// BatchKind says whether a source batch holds plain records, transactional records, a commit marker or an abort marker. It is stored with
// the batch's header, so that a transaction's outcome can be worked out after a failover.
type BatchKind uint8

// These are the kinds of batches. Their numbers are stored in the ledger.
const (
	Plain BatchKind = iota
	Transactional
	Commit
	Abort
)

// Batch holds the header fields of one batch on the source, such as its offset, sequence number and timestamp. They are kept to recognise a
// producer's retry of the batch after a failover.
type Batch struct {
	Offset   int64     `json:"o"`
	Time     int64     `json:"t"` // the base timestamp, in ms
	Sequence int32     `json:"s"`
	Count    int32     `json:"n"`
	Epoch    int16     `json:"e,omitempty"`
	Kind     BatchKind `json:"k,omitempty"`
}

func batchOf(b protocol.Batch) Batch {
	h := Batch{
		Offset:   b.BaseOffset(),
		Time:     b.BaseTimestamp(),
		Sequence: b.BaseSequence(),
		Count:    b.LastOffsetDelta() + 1,
		Epoch:    b.ProducerEpoch(),
	}
	switch {
	case b.IsCommitMarker():
		h.Kind = Commit
	case b.IsControl():
		h.Kind = Abort
	case b.IsTransactional():
		h.Kind = Transactional
	}
	return h
}

// Producer holds the headers of the last five batches that one producer wrote to a source partition. After a failover, they are used to
// recognise the producer's retries, and to find the outcome of its last transaction.
type Producer struct {
	Batches []Batch `json:"batches"` // oldest first, never empty
	// Coordinator is nil if the producer is not transactional, or if the source did not respond at the failover.
	Coordinator *CoordinatorState `json:"coordinator,omitempty"`
}

func (p *Producer) last() Batch { return p.Batches[len(p.Batches)-1] }

// IsTransactional reports whether the producer uses transactions.
func (p *Producer) IsTransactional() bool { return p.last().Kind != Plain }

// Set holds the last batch headers of each producer of one source partition, by the producer id that the client uses. It is the data from
// which retries are recognised after a failover.
type Set map[int64]*Producer

// KeepNewest drops all but the n producers that wrote most recently.
func (s Set) KeepNewest(n int) {
	ids := slices.SortedFunc(maps.Keys(s), func(a, b int64) int { return cmp.Compare(s[b].last().Offset, s[a].last().Offset) })
	for _, id := range ids[min(n, len(ids)):] {
		delete(s, id)
	}
}

// Add merges in the batches of another set that describes the same log.
func (s Set) Add(other Set) {
	for id, p := range other {
		all := slices.Clone(p.Batches)
		if own := s[id]; own != nil {
			all = append(all, own.Batches...)
		}
		slices.SortStableFunc(all, func(a, b Batch) int { return cmp.Compare(a.Offset, b.Offset) })
		all = slices.CompactFunc(all, func(a, b Batch) bool { return a.Offset == b.Offset })
		s[id] = &Producer{Batches: all[max(0, len(all)-keptBatches):]}
	}
}

// truncate drops the batches that contain an offset at or above end.
func (s Set) truncate(end int64) {
	for id, p := range s {
		p.Batches = slices.DeleteFunc(p.Batches, func(b Batch) bool { return b.Offset+int64(b.Count) > end })
		if len(p.Batches) == 0 {
			delete(s, id)
		}
	}
}

// Table tracks the last batches of each producer of one source partition, from the headers of the batches that the mirror fetches. Its
// content is stored at a failover, so that the proxy can recognise retries of batches that are already mirrored. The zero value is ready
// for use. It is safe for concurrent use.
type Table struct {
	mu      sync.Mutex
	set     Set
	first   int64 // the lowest offset observed
	next    int64 // the offset after the last batch observed
	swept   time.Time
	sweptAt int64 // the value of next at the last sweep
	ahead   writeAhead
}

// Observe adds the next batch from the source. It must be called before the mirror overwrites the producer's fields in the batch's header,
// and also for transaction markers and for batches without a producer id. If a batch begins below the end of the previous batch, the table
// first drops everything from that offset on.
func (t *Table) Observe(b protocol.Batch) {
	t.mu.Lock()
	defer t.mu.Unlock()

	// With zero_loss, batch headers are stored in the zero-loss journal, so that retries can be recognised after a failover. t.ahead tracks
	// what must still be written there. A write is needed for each batch of an idempotent, non-transactional producer. It is also needed if
	// this is the table's first batch, or if the offsets have gone back, because the journal may then have outdated headers from this
	// offset on.
	replaces := t.next == 0 || b.BaseOffset() < t.next
	if replaces || (b.ProducerID() >= 0 && !b.IsTransactional()) {
		t.ahead.markChanged(b.BaseOffset())
	}

	if base := b.BaseOffset(); base < t.next {
		t.set.truncate(base)
		t.sweptAt = min(t.sweptAt, base)
	}
	if t.next == 0 || b.BaseOffset() < t.first {
		t.first = b.BaseOffset()
	}
	t.next = b.NextOffset()
	if b.ProducerID() < 0 || b.NumRecords() == 0 {
		return
	}
	id := clientID(b.ProducerID())
	p := t.set[id]
	if p == nil {
		t.makeRoom(b.BaseOffset())
		p = &Producer{Batches: make([]Batch, 0, keptBatches)}
		t.set[id] = p
	}
	if len(p.Batches) == keptBatches {
		p.Batches = slices.Delete(p.Batches, 0, 1)
	}
	p.Batches = append(p.Batches, batchOf(b))
}

func (t *Table) makeRoom(offset int64) {
	if t.set == nil {
		t.set = Set{}
	}
	if time.Since(t.swept) >= IdleRetention {
		maps.DeleteFunc(t.set, func(_ int64, p *Producer) bool { return p.last().Offset < t.sweptAt })
		t.swept = time.Now()
		t.sweptAt = offset
	}
	if len(t.set) >= maxProducers {
		t.set.KeepNewest(maxProducers * 3 / 4)
	}
}

// Reset empties the table, because the next batches may come from a different log.
func (t *Table) Reset() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.set = nil
	t.next = 0
	t.sweptAt = 0
	t.ahead.unsent = 0
	t.ahead.publish()
}

// FailoverState returns the producers' last batches in the form that the ledger stores when the partition fails over. end is the first
// source offset that was not mirrored. cluster identifies the cluster that takes the partition over. The result shares no memory with the
// table.
func (t *Table) FailoverState(cluster ClusterTag, end int64) *FailoverState {
	s := &FailoverState{At: time.Now().UTC(), Cluster: cluster, End: end, Producers: t.Save().Producers}
	for id := range s.Producers {
		if cluster.issued(id) {
			s.Returned = append(s.Returned, id)
		}
	}
	slices.Sort(s.Returned)
	return s
}
