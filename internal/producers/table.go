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
	// keptBatches is how many batches of a producer a broker recognises, and so
	// how many a client leaves unanswered.
	keptBatches = 5
	// maxProducers bounds a table. A full table forgets the quarter that wrote
	// least recently.
	maxProducers = 2048
	// KeptFor is the least time for which a table that is not full keeps a silent
	// producer. Clients give a batch up after 2 to 5 minutes by default.
	KeptFor = 30 * time.Minute
)

// Kind says what a batch is.
type Kind uint8

// The kinds. Their numbers are stored in the ledger.
const (
	Plain Kind = iota
	Transactional
	Commit
	Abort
)

// Batch is what is kept of a source batch's header.
type Batch struct {
	Offset   int64 `json:"o"`
	Time     int64 `json:"t"` // the base timestamp, in ms
	Sequence int32 `json:"s"`
	Count    int32 `json:"n"`
	Epoch    int16 `json:"e,omitempty"`
	Kind     Kind  `json:"k,omitempty"`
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

// Producer is what one producer last wrote to a source partition.
type Producer struct {
	Batches []Batch `json:"batches"` // oldest first, never empty
	// Coordinator is nil if the producer has no transactions or the source did not
	// answer at the stop.
	Coordinator *Coordinator `json:"coordinator,omitempty"`
}

func (p *Producer) last() Batch { return p.Batches[len(p.Batches)-1] }

// InTransactions tells whether the producer is a transactional one.
func (p *Producer) InTransactions() bool { return p.last().Kind != Plain }

// Set holds producers by the id that their clients know.
type Set map[int64]*Producer

// Keep forgets all but the n producers that wrote last.
func (s Set) Keep(n int) {
	ids := slices.SortedFunc(maps.Keys(s), func(a, b int64) int { return cmp.Compare(s[b].last().Offset, s[a].last().Offset) })
	for _, id := range ids[min(n, len(ids)):] {
		delete(s, id)
	}
}

// Add copies in the batches of another set that describes the same log.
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

// cut forgets the batches that do not end below an offset.
func (s Set) cut(end int64) {
	for id, p := range s {
		p.Batches = slices.DeleteFunc(p.Batches, func(b Batch) bool { return b.Offset+int64(b.Count) > end })
		if len(p.Batches) == 0 {
			delete(s, id)
		}
	}
}

// Table follows the producers of one source partition. Its zero value is ready,
// and it is safe for concurrent use.
type Table struct {
	mu      sync.Mutex
	set     Set
	first   int64 // the lowest offset observed
	next    int64 // the offset behind the last batch observed
	swept   time.Time
	sweptAt int64 // next at that time
	ahead   ahead
}

// Observe takes in the next source batch, before it is stamped. It needs markers
// and batches without a producer too. A batch that begins below the end of the
// one before replaces all that was observed from there on.
func (t *Table) Observe(b protocol.Batch) {
	t.mu.Lock()
	defer t.mu.Unlock()

	// t.ahead tracks which batch headers have yet to be saved ahead of a failover, after which they tell a producer's retry from a new
	// batch. They change if an idempotent producer without transactions has written the batch. They also change if the batch replaces
	// what was known from its offset on, as the table's first one does (t.next is 0).
	replaces := t.next == 0 || b.BaseOffset() < t.next
	if replaces || (b.ProducerID() >= 0 && !b.IsTransactional()) {
		t.ahead.changed(b.BaseOffset())
	}

	if base := b.BaseOffset(); base < t.next {
		t.set.cut(base)
		t.sweptAt = min(t.sweptAt, base)
	}
	if t.next == 0 || b.BaseOffset() < t.first {
		t.first = b.BaseOffset()
	}
	t.next = b.NextOffset()
	if b.ProducerID() < 0 || b.NumRecords() == 0 {
		return
	}
	id := ofClient(b.ProducerID())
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
	if time.Since(t.swept) >= KeptFor {
		maps.DeleteFunc(t.set, func(_ int64, p *Producer) bool { return p.last().Offset < t.sweptAt })
		t.swept = time.Now()
		t.sweptAt = offset
	}
	if len(t.set) >= maxProducers {
		t.set.Keep(maxProducers * 3 / 4)
	}
}

// Reset forgets everything. The next source may be another log.
func (t *Table) Reset() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.set = nil
	t.next = 0
	t.sweptAt = 0
	t.ahead.unsent = 0
	t.ahead.publish()
}

// Stop returns what is to be stored for a partition that stops at the source
// offset end, in the cluster home. It shares nothing with the table.
func (t *Table) Stop(home Home, end int64) *Stop {
	s := &Stop{At: time.Now().UTC(), Home: home, End: end, Producers: t.Save().Producers}
	for id := range s.Producers {
		if home.gave(id) {
			s.Returned = append(s.Returned, id)
		}
	}
	slices.Sort(s.Returned)
	return s
}
