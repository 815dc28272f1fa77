// Package overdue remembers overdue batches. A batch is overdue if a broker has appended it, but its producer may believe that it has
// failed, because a front has held the response.
//
// kafkajs, and franz-go before 1.20.7, reuse such a batch's sequence numbers for other records. A broker compares only the sequence
// numbers, so it drops the new records and acknowledges them with the first batch's offset. A front must not forward that acknowledgement.
package overdue

import (
	"cmp"
	"hash/crc32"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
)

const (
	// After is how long a response can be held before its client may stop waiting for it. Some clients do so without closing the
	// connection.
	After = 500 * time.Millisecond
	// KeptFor is how long a batch is remembered. It equals the time for which brokers remember an idle producer by default
	// (producer.id.expiration.ms).
	KeptFor = 24 * time.Hour
	// renewAfter is the least time between two updates of [Batch].At. That time is updated when a producer reuses the batch's sequence
	// number, so that the batch doesn't expire while it is still needed to detect the reuse.
	renewAfter = time.Hour
	// batchesPerStream is how many batches are remembered for each producer and partition. A broker remembers as many
	// (ProducerStateEntry.NUM_BATCHES_TO_RETAIN).
	batchesPerStream = 5
	// maxStreams limits the table's memory use.
	maxStreams = 100_000
)

// Stream identifies one producer's writes to one partition, which is the scope in which Kafka counts sequence numbers. It is the key under
// which a [Table] remembers batches.
type Stream struct {
	Producer  int64  `json:"id"`
	Topic     uint64 `json:"t"` // a hash of the topic name or id in the request
	Partition int32  `json:"p"`
}

// TxnIDHash is a checksum of a transactional id, which distinguishes two producers that have the same producer id. Both clusters count
// producer ids from 0. So a producer that has moved may share its id with one that has started on the new cluster. The zero value stands
// for an unknown transactional id, and matches any.
type TxnIDHash uint32

// Anonymous is the TxnIDHash of batches without a transactional id.
const Anonymous TxnIDHash = 1

// With extends the hash o by the bytes of id, and returns the result. To hash a whole transactional id, start from [Anonymous].
func (o TxnIDHash) With(id []byte) TxnIDHash {
	return TxnIDHash(crc32.Update(uint32(o), crc32.IEEETable, id))
}

func (o TxnIDHash) matches(other TxnIDHash) bool { return o == other || o == 0 || other == 0 }

// Batch describes one batch that a broker has acknowledged: its sequence number, its offset, and a checksum of its records. If a front
// holds the acknowledgement for long, the producer may time out and reuse the sequence number for different records. The front remembers
// the Batch to detect that.
type Batch struct {
	Stream
	Owner    TxnIDHash `json:"o,omitempty"`
	Epoch    int16     `json:"epoch"`
	Sequence int32     `json:"seq"`
	Offset   int64     `json:"offset"` // -1 if the broker's response had no offset
	Sum      uint64    `json:"sum"`    // the size and a checksum of the batch's records
	// Ended says that the batch's transaction has ended. A later batch with the same sequence number is then not a retry, even if it has
	// the same records, but belongs to the next transaction.
	Ended bool  `json:"ended,omitempty"`
	At    int64 `json:"at"` // when a front stored the batch, or refreshed it because its sequence number was reused, in Unix seconds

	addedAt time.Time // when the batch was first added to this table
}

// precedes reports whether the batch was sent before a request that arrived at the given time. A batch is normally added to the table only
// once its response has been held for the constant After. So a batch that was added no later than that duration after the request's arrival
// counts as sent before the request.
func (b Batch) precedes(arrivedAt time.Time) bool {
	return b.addedAt.Sub(arrivedAt) <= After || b.At < arrivedAt.Unix()
}

// Expired reports whether the batch is older than KeptFor. By then the brokers have forgotten its producer, unless the producer has written
// again.
func (b Batch) Expired() bool { return time.Since(time.Unix(b.At, 0)) > KeptFor }

// sameSequence reports whether the broker has treated one batch as a duplicate of the other. Both batches must have the same producer id
// and partition.
func (b Batch) sameSequence(o Batch) bool {
	sameSequence := b.Owner.matches(o.Owner) && b.Epoch == o.Epoch && b.Sequence == o.Sequence
	// The broker acknowledges a duplicate with the first batch's offset. If a response had no offset (-1), the sequence numbers alone
	// decide.
	return sameSequence && (b.Offset == o.Offset || min(b.Offset, o.Offset) < 0)
}

// Table is the set of batches on one cluster whose acknowledgements a front has held for a long time, or has replaced with an error. The
// brokers have appended these batches, but their producers may believe that the writes have failed. A front uses the Table to detect a
// producer that then reuses a sequence number for different records. It is safe for concurrent use, and no method blocks.
type Table struct {
	nonEmpty atomic.Bool
	changed  chan struct{}

	mu          sync.Mutex
	own, others map[Stream][]Batch
}

// New returns an empty table.
func New() *Table { return &Table{changed: make(chan struct{}, 1), own: map[Stream][]Batch{}} }

// Empty reports whether the table has no batches. It takes no lock.
func (t *Table) Empty() bool { return !t.nonEmpty.Load() }

// Changed returns a channel that receives a value when the result of [Table.Own] has changed. Only one goroutine may read the channel.
func (t *Table) Changed() <-chan struct{} { return t.changed }

func (t *Table) unlock() {
	t.nonEmpty.Store(len(t.own)+len(t.others) > 0)
	t.mu.Unlock()
}

// Add remembers batches whose acknowledgements were late, so that a reuse of their sequence numbers can be detected. It skips a batch that
// the broker has treated as a duplicate of a remembered one. The exception is a batch whose transaction is marked as ended, which is always
// stored.
func (t *Table) Add(batches ...Batch) {
	t.mu.Lock()
	defer t.unlock()
	for _, b := range batches {
		b.At = cmp.Or(b.At, time.Now().Unix())
		b.addedAt = time.Now()
		if b.Ended || len(t.find(b)) == 0 {
			t.put(b)
		}
	}
}

func (t *Table) put(b Batch) {
	list := append(slices.DeleteFunc(t.own[b.Stream], b.sameSequence), b)
	t.own[b.Stream] = list[max(len(list)-batchesPerStream, 0):]
	if len(t.own) > maxStreams {
		all := t.sorted()
		for _, old := range all[:len(all)/4] {
			delete(t.own, old.Stream)
		}
	}
	ctxsync.Wake(t.changed)
}

func (t *Table) find(b Batch) []Batch {
	return slices.DeleteFunc(slices.Concat(t.own[b.Stream], t.others[b.Stream]), func(o Batch) bool { return !b.sameSequence(o) })
}

// Has reports whether the table has a batch with the given epoch and sequence number. If so, the broker will append no other batch under
// that number.
func (t *Table) Has(s Stream, epoch int16, sequence int32) bool {
	t.mu.Lock()
	defer t.unlock()
	return len(t.find(Batch{Stream: s, Epoch: epoch, Sequence: sequence, Offset: -1})) > 0
}

// Dropped reports whether b, which the broker has just acknowledged, was in fact not appended. That is so if b has the sequence number of a
// remembered batch, but has different records or belongs to a later transaction. The broker has then mistaken b for a retry.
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

// Passed is called when a producer has got an acknowledgement in time. It makes the table forget the producer's earlier batches in that
// partition, because the producer has moved past their sequence numbers.
func (t *Table) Passed(s Stream, o TxnIDHash, epoch int16, sequence int32) {
	t.mu.Lock()
	defer t.unlock()
	// Sequence numbers wrap around at 2^31.
	t.remove(s, func(b Batch) bool { return b.Owner.matches(o) && (b.Epoch != epoch || (sequence-b.Sequence)<<1 > 0) })
}

func (t *Table) remove(s Stream, over func(Batch) bool) {
	if !slices.ContainsFunc(t.own[s], over) {
		return
	}
	t.own[s] = slices.DeleteFunc(t.own[s], over)
	if len(t.own[s]) == 0 {
		delete(t.own, s)
	}
	ctxsync.Wake(t.changed)
}

// End marks the batches of a producer's transaction as ended. arrivedAt is when the EndTxn request arrived, and batches that were sent
// later are not marked. Such batches can exist: while the response was held, the producer may have repeated the request through another
// front, and begun its next transaction with the same epoch.
func (t *Table) End(owner TxnIDHash, producer int64, epoch int16, arrivedAt time.Time) {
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
		concerned := b.Owner.matches(owner) && b.Epoch == epoch && b.precedes(arrivedAt)
		b.Ended = true
		if concerned && !slices.ContainsFunc(t.find(b), func(o Batch) bool { return o.Ended }) {
			t.put(b)
		}
	}
}

// Own returns the unexpired batches that this front has added, the oldest first.
func (t *Table) Own() []Batch {
	t.mu.Lock()
	defer t.unlock()
	for s := range t.own {
		t.remove(s, Batch.Expired)
	}
	all := t.sorted()
	for i := range all {
		all[i].addedAt = time.Time{} // Clear the field, so that the batches equal those that are stored in the ledger.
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

// SetOthers replaces this table's copy of the batches whose acknowledgements were late at other fronts. A producer may reconnect to this
// front, and reuse the sequence number of such a batch here.
func (t *Table) SetOthers(batches []Batch) {
	t.mu.Lock()
	was := t.others // This map is only ever replaced, never modified, so it can be read without the lock.
	t.mu.Unlock()
	others := map[Stream][]Batch{}
	now := time.Now()
	for _, b := range batches {
		b.addedAt = now
		if i := slices.IndexFunc(was[b.Stream], b.sameSequence); i >= 0 {
			b.addedAt = was[b.Stream][i].addedAt
		}
		others[b.Stream] = append(others[b.Stream], b)
	}
	t.mu.Lock()
	defer t.unlock()
	t.others = others
}
