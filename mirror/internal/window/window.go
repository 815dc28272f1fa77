// Package window holds the end of a source partition that has been fetched and
// is not on the destination yet, open transactions included.
//
// Where transactions overlap, no offset has only whole transactions below it. A
// mirror that reads committed records alone therefore always shows some
// transaction in part, and can't finish it once the source is gone. The window
// releases a transaction's first record only when it holds the marker too (R2), so
// a stop can append the rest of every transaction that readers have seen (R5).
//
// window.go holds the batches, txns.go knows how each transaction ended, and
// spool.go moves batches out of memory and back. replay.go makes a window from the spool
// alone, and zeroloss_txn.go lets zero_loss decide about transactions. The package does no
// I/O and reads no clock.
// A Window is not safe for concurrent use.
package window

import (
	"iter"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Budget is the memory that the windows of one priority share.
type Budget struct {
	Limit int64
	used  atomic.Int64
}

// Used is the number of bytes that the windows hold in memory.
func (b *Budget) Used() int64 { return b.used.Load() }

const (
	minSegment = 8 << 10
	// maxSegment is small because one held batch pins its whole segment.
	maxSegment = 56 << 10
	maxEntry   = 1 << 20
	// ownShare is what a window may hold back even when the budget is used up, so
	// that one hanging transaction doesn't slow down the short ones elsewhere.
	ownShare = 256 << 10
)

// segment is the batches of the source offsets [from, next), in memory.
type segment struct {
	from, next int64
	before     int32 // the leader epoch of the batch before it
	data       []byte
	buf        *kconn.Buffer
	began      time.Time
	sealed     bool // it is on its way to the spool, and must not grow
}

// Start is a place in the source's log up to which the destination has everything.
type Start struct {
	Offset int64
	// Floor is the end of the last record below Offset. Only markers and aborted
	// records lie between the two, and a recovery may go back to there.
	Floor int64
	Epoch int32 // the leader epoch at Offset-1, or -1
}

// Window is the source's log from a [Start] to [Window.End].
type Window struct {
	pool   *kconn.Pool
	budget *Budget

	start Start
	end   int64
	epoch int32 // the leader epoch at end-1

	spooled  []Stretch                   // the older part
	loaded   loaded                      // the one stretch that was read back
	segments []segment                   // the newer part
	copied   struct{ end, stable int64 } // see [Window.Copied]

	txns    txns
	stable  int64     // the source's last stable offset, or -1
	high    int64     // its high watermark
	grew    time.Time // when the end last moved, or was at the high watermark
	crossed time.Time // when a batch last came behind another producer's open transaction
	check   check
	whole   bool
	settled bool
	lastTxn struct { // the newest transactional batch
		next int64
		at   time.Time
	}
}

// check is a last stable offset and a high watermark from a later answer. Every
// transaction that began below the first has its marker below the second. One
// answer is not enough, because a broker doesn't read the two at the same moment
// (Partition.readRecords).
type check struct {
	stable, high int64
	at           time.Time // when the first had arrived
}

// New begins a window. whole says that no transaction is open at the start.
func New(pool *kconn.Pool, budget *Budget, at Start, whole bool) *Window {
	return &Window{
		pool:   pool,
		budget: budget,
		start:  at,
		end:    at.Offset,
		epoch:  at.Epoch,
		stable: -1,
		check:  check{stable: -1, high: -1},
		whole:  whole,
	}
}

// Close gives the memory back. It accepts nil.
func (w *Window) Close() {
	if w != nil {
		w.free(w.end)
	}
}

// MoveTo counts the window's memory against another budget. It accepts nil.
func (w *Window) MoveTo(b *Budget) {
	if w == nil {
		return
	}
	for i := range w.segments {
		n := int64(w.segments[i].buf.Cap())
		w.budget.used.Add(-n)
		b.used.Add(n)
	}
	w.budget = b
}

// Answer is one partition's part of the answer to a Fetch at [Window.End].
type Answer struct {
	Records      []byte
	End          int64 // the caller has checked the batches below this offset; the rest is ignored
	Committed    bool  // the Fetch was READ_COMMITTED, so Aborted is complete
	Aborted      []kmsg.FetchResponseTopicPartitionAbortedTransaction
	Stable, High int64
	Asked        time.Time // Stable and High were read after this
	Gated        bool      // the transactions that end in it wait for [Window.Release]
}

// Add copies an answer's batches into the window. It returns false if a
// transaction has ended and the window can't learn how. The caller then closes the
// window and fetches its stretch again with READ_COMMITTED.
func (w *Window) Add(a Answer, now time.Time) bool {
	aborted := protocol.NewAbortedTxns(a.Aborted)
	left := len(a.Records)
	w.txns.gated = a.Gated
	for b := range Batches(a.Records) {
		decided := a.Committed && b.BaseOffset() < a.Stable // old brokers may send more (KAFKA-9807)
		dropped := aborted.Pass(b) && decided
		room := left
		left -= len(b)
		if b.NextOffset() > a.End {
			break
		}
		if b.NextOffset() <= w.end {
			continue
		}
		// The cleaner may have removed a marker here. The producer's next marker
		// would then be taken for it.
		if cleaned := b.BaseOffset() > w.end || b.NumRecords() == 0; cleaned && w.end < a.Stable && w.txns.undecidedBelow(w.end) {
			return false
		}
		if b.IsTransactional() {
			w.lastTxn.next = b.NextOffset()
			w.lastTxn.at = now
		}
		if w.txns.othersOpen(b.ProducerID()) {
			w.crossed = now
		}
		w.grew = now
		if dropped {
			b = holeFor(b)
		}
		w.store(b, room, now)
		w.note(b, decided)
	}
	if w.end >= a.High {
		w.grew = now
	}
	w.stable = a.Stable
	w.high = a.High
	if a.Stable < a.High {
		w.lastTxn.at = now
	}
	return w.settle(a, now)
}

// note takes in the header of the batch at the end.
func (w *Window) note(b protocol.Batch, committed bool) {
	w.txns.note(b, committed)
	w.end = b.NextOffset()
	w.epoch = max(w.epoch, b.PartitionLeaderEpoch(), 0)
}

// settle ends the transactions whose markers will never come. A source that is a
// Lockstep itself has such ones before a failback's cut.
func (w *Window) settle(a Answer, now time.Time) bool {
	c := &w.check
	if c.stable >= 0 && c.high < 0 {
		if a.Asked.Before(c.at) { // ranges are asked for at once
			return true
		}
		c.stable = min(c.stable, a.Stable)
		c.high = a.High
	}
	if c.stable >= 0 && w.end < c.high {
		return true
	}
	if c.stable >= 0 {
		if w.txns.undecidedBelow(c.stable) {
			return false
		}
		w.txns.closeBelow(c.stable)
		w.whole = w.whole || c.stable >= w.start.Offset
	}
	*c = check{a.Stable, -1, now}
	return true
}

// store copies a batch. room is how many bytes are about to come, with it.
func (w *Window) store(b protocol.Batch, room int, now time.Time) {
	n := len(w.segments)
	if n == 0 || w.segments[n-1].sealed || len(w.segments[n-1].data)+len(b) > cap(w.segments[n-1].data) {
		buf := w.pool.Get(max(len(b), minSegment, min(room, maxSegment)))
		w.budget.used.Add(int64(buf.Cap()))
		w.segments = append(w.segments, segment{from: w.end, before: w.epoch, data: buf.Empty(), buf: buf, began: now})
		n++
	}
	s := &w.segments[n-1]
	s.data = append(s.data, b...)
	s.next = b.NextOffset()
}

// free releases the segments that end at or below an offset.
func (w *Window) free(below int64) {
	for len(w.segments) > 0 && w.segments[0].next <= below {
		buf := w.segments[0].buf
		w.budget.used.Add(-int64(buf.Cap()))
		buf.Release()
		w.segments[0] = segment{}
		w.segments = w.segments[1:]
	}
}

// Trim forgets what the destination has confirmed.
func (w *Window) Trim(to Start) {
	if to.Offset <= w.start.Offset || to.Offset > w.end {
		return
	}
	to.Floor = max(to.Floor, w.start.Floor)
	w.start = to
	for len(w.spooled) > 0 && w.spooled[0].Next <= to.Offset {
		w.spooled = w.spooled[1:]
	}
	if w.loaded.Next <= to.Offset {
		w.loaded = loaded{}
	}
	w.free(to.Offset)
	w.txns.forgetBelow(to.Offset)
}

// End is the offset to fetch at.
func (w *Window) End() int64 { return w.end }

// Epoch is the leader epoch of the last batch, or -1.
func (w *Window) Epoch() int32 { return w.epoch }

// Covers reports whether the window has all records from an offset to its end.
// It accepts nil.
func (w *Window) Covers(offset int64) bool {
	return w != nil && min(w.start.Floor, w.start.Offset) <= offset && offset <= w.end
}

// Unstable reports whether the end has reached the source's last stable offset,
// so that only READ_UNCOMMITTED brings more (R1).
func (w *Window) Unstable() bool { return w.end >= w.stable }

// Patience is how long records above the last stable offset stay unfetched while
// transactions don't overlap.
const Patience = 250 * time.Millisecond

// overlapLasts is how long transactions count as overlapping after they were seen to.
const overlapLasts = 30 * time.Second

// Urgent reports whether committed records may lie above the last stable offset.
// Otherwise a READ_COMMITTED Fetch will do: it returns once for each commit, with
// the whole transaction, and not once for each batch (T7).
func (w *Window) Urgent(now time.Time) bool {
	if now.Sub(w.crossed) < overlapLasts {
		return true // Lately, a batch has followed another producer's open transaction. It could be committed while that one stays open.
	}
	// Without an overlap, it is urgent only once records below the high watermark have stayed unfetched for too long.
	return w.end < w.high && now.Sub(w.grew) >= Patience
}

// Limit is the offset below which batches may be shown: the first record of a transaction whose marker is missing stays
// hidden, with all that follows (R2).
func (w *Window) Limit() int64 { return w.txns.firstEnded(w.marked()) }

// marked is the offset below which every transaction has its marker in the window.
func (w *Window) marked() int64 { return w.txns.firstHeld(min(w.end, w.stable)) }

// Whole reports whether the window holds the marker of every transaction that
// has a record below [Window.Limit].
func (w *Window) Whole() bool { return w.whole && !w.txns.anyForced() }

// Drained reports whether a stop at an offset would neither append anything from the window nor leave a transaction out.
func (w *Window) Drained(at int64) bool { return w.end == at && len(w.txns.open) == 0 && w.Whole() }

// Open returns the transactions that have no marker in the window, oldest first.
func (w *Window) Open() []epoch.Txn { return w.txns.list() }

// AwaitsAny reports whether one of some producers has an open transaction. It
// accepts nil.
func (w *Window) AwaitsAny(producers map[int64]bool) bool {
	if w != nil {
		for id := range w.txns.open {
			if producers[id] {
				return true
			}
		}
	}
	return false
}

// Idle reports whether the source has had no transaction since a time, and all
// earlier ones are on the destination.
func (w *Window) Idle(since time.Time) bool {
	switch {
	case !w.whole || len(w.txns.open) > 0:
		return false // A transaction is open, or one that began before the window's start may be (whole is false).
	case w.stable < w.end:
		return false // The source's last stable offset is below the window's end, so a transaction may be open there.
	case w.lastTxn.next > w.start.Offset:
		// The window still keeps the last transactional batch. Its copy may not be acknowledged yet, or an election on the destination may
		// make it necessary to write it again (R3).
		return false
	}
	return w.lastTxn.at.Before(since)
}

// Backlogged reports whether most bytes or more at and behind offset wait for
// nothing but the destination. With the budget used up, any byte counts.
func (w *Window) Backlogged(offset int64, most int) bool {
	if w.budget.Used() > w.budget.Limit {
		most = 1
	}
	limit := w.Limit()
	for i := 0; i < len(w.segments) && w.segments[i].next <= limit && most > 0; i++ {
		if w.segments[i].next > offset {
			most -= len(w.segments[i].data)
		}
	}
	return most <= 0
}

// Full reports whether the window holds back more in memory than it may.
func (w *Window) Full() bool {
	if w.budget.Used() <= w.budget.Limit {
		return false
	}
	share := min(ownShare, w.budget.Limit)
	limit := w.Limit()
	for i := len(w.segments) - 1; i >= 0 && w.segments[i].from >= limit && share >= 0; i-- {
		share -= int64(len(w.segments[i].data))
	}
	return share < 0
}

// Force is for a window that is full and has no spool. It releases the
// transactions that the source calls committed without waiting for their markers,
// because the mirror would stand still for ever otherwise. It returns what
// [Window.Add] returns.
func (w *Window) Force() bool {
	w.txns.force()
	return !w.txns.undecidedBelow(w.stable)
}

// Read returns the batches from offset from that begin below to, about most bytes
// of them, and their size. Aborted records, and those of open transactions that
// are held back, come as batches without records. The batches are valid until the
// window changes.
//
// If the first one is in the spool, Read returns its stretch for [Window.Load].
func (w *Window) Read(from, to int64, most int) (out []protocol.Batch, size int, missing *Stretch) {
	if from < w.start.Offset && w.start.Epoch >= 0 && from < to {
		hole := protocol.HoleBatch(from, w.start.Offset, w.start.Epoch)
		return []protocol.Batch{hole}, len(hole), nil
	}
	if from >= to {
		return nil, 0, nil
	}
	take := func(data []byte) (more bool) {
		for b := range Batches(data) {
			if b.NextOffset() <= from {
				continue
			}
			if b.BaseOffset() >= to {
				return false
			}
			if size > 0 && size+len(b) > most {
				return false // The result is full. Only the first batch may exceed the limit, or a large one could never be read.
			}
			if w.txns.hides(b) {
				b = holeFor(b)
			}
			out = append(out, b)
			size += len(b)
		}
		return true
	}
	if s, ok := w.stretchAt(from); ok && (len(w.segments) == 0 || from < w.segments[0].from) {
		if w.loaded.Stretch != s {
			return nil, 0, &s
		}
		take(w.loaded.data)
		return out, size, nil
	}
	for i := range w.segments {
		if s := &w.segments[i]; s.next > from && !take(s.data) {
			break
		}
	}
	return out, size, nil
}

func holeFor(b protocol.Batch) protocol.Batch {
	return protocol.HoleBatch(b.BaseOffset(), b.NextOffset(), b.PartitionLeaderEpoch())
}

// Batches yields the batches in records up to the first that is cut off or garbled.
func Batches(records []byte) iter.Seq[protocol.Batch] {
	return func(yield func(protocol.Batch) bool) {
		for rest := records; ; {
			b, behind, err := protocol.NextBatch(rest)
			if err != nil || !yield(b) {
				return
			}
			rest = behind
		}
	}
}
