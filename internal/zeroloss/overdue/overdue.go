// Package overdue remembers the batches that a broker has appended, and whose producers may take them for failed because of a hold.
//
// kafkajs, and franz-go before 1.20.7, give such a batch's sequence numbers to other records. A broker compares only those numbers,
// so it drops the records and acknowledges them at the first batch's offset. A front must not pass that on.
package overdue

import (
	"cmp"
	"hash/crc32"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/turn"
)

const (
	// After is how long an answer is held before its client may give up on it. Some do so without closing the connection.
	After = 500 * time.Millisecond
	// KeptFor is how long brokers remember a silent producer by default (producer.id.expiration.ms).
	KeptFor = 24 * time.Hour
	// renewAfter spaces the renewals of a batch whose producer goes on trying.
	renewAfter = time.Hour
	// perStream is how many batches a broker remembers (ProducerStateEntry.NUM_BATCHES_TO_RETAIN).
	perStream = 5
	// mostStreams bounds the memory.
	mostStreams = 100_000
)

// Stream is what one producer writes to one partition.
type Stream struct {
	Producer  int64  `json:"id"`
	Topic     uint64 `json:"t"` // a hash of the name or id in the request
	Partition int32  `json:"p"`
}

// Owner is a checksum of a transactional id. Both clusters count producer ids from 0, so a producer that has moved may share
// its id with one that has started here. The zero value is an unknown owner, and matches any.
type Owner uint32

// Anonymous is the owner of batches without a transactional id.
const Anonymous Owner = 1

// With returns the owner whose transactional id is that of o followed by some bytes.
func (o Owner) With(id []byte) Owner { return Owner(crc32.Update(uint32(o), crc32.IEEETable, id)) }

func (o Owner) mayBe(other Owner) bool { return o == other || o == 0 || other == 0 }

// Batch is one that a broker has acknowledged.
type Batch struct {
	Stream
	Owner    Owner  `json:"o,omitempty"`
	Epoch    int16  `json:"epoch"`
	Sequence int32  `json:"seq"`
	Offset   int64  `json:"offset"` // -1 if the broker has not said it
	Sum      uint64 `json:"sum"`    // of its records
	// Ended says that its transaction is over. Even the same records are then no retry, but belong to the next transaction.
	Ended bool  `json:"ended,omitempty"`
	At    int64 `json:"at"` // when it was noted, in seconds

	heard time.Time // when this table first had it
}

// precedes reports whether the batch was sent before a request that came at a time. A later one can't have become overdue yet.
func (b Batch) precedes(came time.Time) bool { return b.heard.Sub(came) <= After || b.At < came.Unix() }

// Expired reports whether the brokers have forgotten the batch's producer, unless that has gone on.
func (b Batch) Expired() bool { return time.Since(time.Unix(b.At, 0)) > KeptFor }

// samePlace reports whether the broker has taken two batches of a stream for one.
func (b Batch) samePlace(o Batch) bool {
	sameSequence := b.Owner.mayBe(o.Owner) && b.Epoch == o.Epoch && b.Sequence == o.Sequence
	// The broker acknowledges a duplicate at the first batch's offset. If its response had no offset (-1), the sequence must suffice.
	return sameSequence && (b.Offset == o.Offset || min(b.Offset, o.Offset) < 0)
}

// Table has the batches of one cluster's fronts. It is safe for concurrent use, and no method blocks.
type Table struct {
	used    atomic.Bool
	changed chan struct{}

	mu          sync.Mutex
	own, others map[Stream][]Batch
}

// New returns an empty table.
func New() *Table { return &Table{changed: make(chan struct{}, 1), own: map[Stream][]Batch{}} }

// Empty takes no lock.
func (t *Table) Empty() bool { return !t.used.Load() }

// Changed signals to one reader that [Table.Own] has changed.
func (t *Table) Changed() <-chan struct{} { return t.changed }

func (t *Table) unlock() {
	t.used.Store(len(t.own)+len(t.others) > 0)
	t.mu.Unlock()
}

// Add notes batches, but none that the broker has taken for a known one.
func (t *Table) Add(batches ...Batch) {
	t.mu.Lock()
	defer t.unlock()
	for _, b := range batches {
		b.At = cmp.Or(b.At, time.Now().Unix())
		b.heard = time.Now()
		if b.Ended || len(t.find(b)) == 0 {
			t.put(b)
		}
	}
}

func (t *Table) put(b Batch) {
	list := append(slices.DeleteFunc(t.own[b.Stream], b.samePlace), b)
	t.own[b.Stream] = list[max(len(list)-perStream, 0):]
	if len(t.own) > mostStreams {
		all := t.sorted()
		for _, old := range all[:len(all)/4] {
			delete(t.own, old.Stream)
		}
	}
	turn.Wake(t.changed)
}

func (t *Table) find(b Batch) []Batch {
	return slices.DeleteFunc(slices.Concat(t.own[b.Stream], t.others[b.Stream]), func(o Batch) bool { return !b.samePlace(o) })
}

// Has reports whether a batch was appended under a sequence number. The broker then appends no other under it.
func (t *Table) Has(s Stream, epoch int16, sequence int32) bool {
	t.mu.Lock()
	defer t.unlock()
	return len(t.find(Batch{Stream: s, Epoch: epoch, Sequence: sequence, Offset: -1})) > 0
}

// Dropped reports whether the broker has acknowledged b, but has another write in its place.
func (t *Table) Dropped(b Batch) bool {
	t.mu.Lock()
	defer t.unlock()
	for _, first := range t.find(b) {
		if first.Ended || first.Sum != b.Sum {
			if time.Since(time.Unix(first.At, 0)) > renewAfter {
				first.At = time.Now().Unix()
				t.put(first)
			}
			return true
		}
	}
	return false
}

// Passed hears of a batch that was acknowledged in time. Its producer has left the earlier ones behind.
func (t *Table) Passed(s Stream, o Owner, epoch int16, sequence int32) {
	t.mu.Lock()
	defer t.unlock()
	t.remove(s, func(b Batch) bool { return b.Owner.mayBe(o) && (b.Epoch != epoch || (sequence-b.Sequence)<<1 > 0) }) // sequences wrap at 2^31
}

func (t *Table) remove(s Stream, over func(Batch) bool) {
	if !slices.ContainsFunc(t.own[s], over) {
		return
	}
	t.own[s] = slices.DeleteFunc(t.own[s], over)
	if len(t.own[s]) == 0 {
		delete(t.own, s)
	}
	turn.Wake(t.changed)
}

// End hears that a producer's transaction has ended, by a request that came at a time. While its answer waited, the producer may have
// sent the request again through another front, and begun the next transaction under the same epoch. That one's batches stay open.
func (t *Table) End(owner Owner, producer int64, epoch int16, came time.Time) {
	t.mu.Lock()
	defer t.unlock()
	var all []Batch
	for _, streams := range [...]map[Stream][]Batch{t.own, t.others} {
		for s, list := range streams {
			if s.Producer == producer {
				all = append(all, list...)
			}
		}
	}
	for _, b := range all {
		concerned := b.Owner.mayBe(owner) && b.Epoch == epoch && b.precedes(came)
		b.Ended = true
		if concerned && !slices.ContainsFunc(t.find(b), func(o Batch) bool { return o.Ended }) {
			t.put(b)
		}
	}
}

// Own returns what this front has noted and has not expired, the oldest first.
func (t *Table) Own() []Batch {
	t.mu.Lock()
	defer t.unlock()
	for s := range t.own {
		t.remove(s, Batch.Expired)
	}
	all := t.sorted()
	for i := range all {
		all[i].heard = time.Time{} // so that they equal the stored ones
	}
	return all
}

func (t *Table) sorted() []Batch {
	all := slices.Concat(slices.Collect(maps.Values(t.own))...)
	slices.SortFunc(all, func(a, b Batch) int {
		return cmp.Or(cmp.Compare(a.At, b.At), cmp.Compare(a.Producer, b.Producer), cmp.Compare(a.Topic, b.Topic),
			cmp.Compare(a.Partition, b.Partition), cmp.Compare(a.Offset, b.Offset))
	})
	return all
}

// SetOthers takes all that the other fronts have noted, because a producer's next connection may lead to any of them.
func (t *Table) SetOthers(batches []Batch) {
	t.mu.Lock()
	was := t.others // which is replaced, but never changed
	t.mu.Unlock()
	others := map[Stream][]Batch{}
	now := time.Now()
	for _, b := range batches {
		b.heard = now
		if i := slices.IndexFunc(was[b.Stream], b.samePlace); i >= 0 {
			b.heard = was[b.Stream][i].heard
		}
		others[b.Stream] = append(others[b.Stream], b)
	}
	t.mu.Lock()
	defer t.unlock()
	t.others = others
}
