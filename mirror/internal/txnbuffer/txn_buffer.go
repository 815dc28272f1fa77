// Package txnbuffer implements the transaction buffer. The buffer holds records that have been fetched from a source partition and are not
// yet on the destination, including those of open transactions.
//
// Fetching with READ_COMMITTED doesn't keep transactions whole. If transactions interleave, the last stable offset can lie in the middle of
// a committed transaction. The mirror would copy only the first part, and couldn't get the rest once the source is lost. So the buffer
// releases a transaction's first record only when it also holds the transaction's marker (R2). A failover can then append the rest of every
// transaction that consumers have seen (R5).
//
// txn_buffer.go holds the batches, and txns.go tracks how each transaction ended. spool.go moves batches to the spool and back. replay.go
// rebuilds a buffer from the spool alone, and zeroloss_txn.go lets zero_loss decide when a transaction is released. The package does no I/O
// and reads no clock. A Buffer is not safe for concurrent use.
package txnbuffer

import (
	"iter"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Budget is a shared memory limit for the buffers in which fetched records wait for open transactions to end ([Buffer]). It also counts the
// bytes in use. All partitions of the same priority share one Budget.
type Budget struct {
	Limit int64
	used  atomic.Int64
}

// Used returns the number of bytes that the buffers hold in memory.
func (b *Budget) Used() int64 { return b.used.Load() }

const (
	minSegment = 8 << 10
	// maxSegment is small, because a single waiting batch keeps its whole segment in memory.
	maxSegment = 56 << 10
	maxEntry   = 1 << 20
	// guaranteedBytes is how much memory each buffer may always use for records that wait for open transactions. It applies even when the
	// memory that all buffers share ([Budget]) is used up. So one hanging transaction doesn't slow down short transactions in other
	// partitions.
	guaranteedBytes = 256 << 10
)

// segment is one block of memory in a [Buffer], where fetched records wait until they are on the destination. It holds the batches for the
// source offsets [from, next), and is freed as a whole.
type segment struct {
	from, next int64
	prevEpoch  int32 // the leader epoch of the batch before the segment
	data       []byte
	buf        *kconn.Buffer
	began      time.Time
	sealed     bool // the segment is being written to the spool, and must not grow
}

// Start is the position in the source's log at which a [Buffer] of fetched records begins. The destination has all records below this
// position.
type Start struct {
	Offset int64
	// Floor is the end of the last record below Offset. Only markers and aborted records lie between Floor and Offset. Those leave no trace
	// in the destination's log, so after an interruption the mirror may resume as early as Floor.
	Floor int64
	Epoch int32 // the leader epoch at Offset-1, or -1
}

// Buffer holds the records of one source partition that have been fetched and are not yet on the destination. It releases a transaction's
// records only after the transaction's marker has been fetched, so that a failover can keep every transaction whole. The records are in
// memory or in the spool.
type Buffer struct {
	pool   *kconn.Pool
	budget *Budget

	start Start
	end   int64
	epoch int32 // the leader epoch at end-1

	spooled       []SpoolRef                  // the older batches, which are in the spool
	loaded        loadedEntry                 // the spool entry that was last read back
	segments      []segment                   // the newer batches, which are in memory
	spoolProgress struct{ end, stable int64 } // the results of [Buffer.SpoolProgress]

	txns         txnTracker
	stable       int64     // the source's last stable offset, or -1
	high         int64     // the source's high watermark
	lastProgress time.Time // when end last advanced, or was last at the high watermark
	lastOverlap  time.Time // when a batch last arrived during another producer's open transaction
	stableCheck  stableCheck
	// whole is true once it is certain that the buffer knows of every open transaction. Until then, a transaction from before the buffer's
	// start may still be open.
	whole        bool
	txnsResolved bool
	lastTxn      struct { // the end and the arrival time of the newest transactional batch
		next int64
		at   time.Time
	}
}

// stableCheck is a pair of source offsets that is used to detect transactions whose marker will never arrive. It holds a last stable
// offset, and a high watermark from a later Fetch response. Every transaction that began below that last stable offset has its marker below
// that high watermark. One response is not enough, because a broker doesn't read the two offsets at the same moment (Kafka's
// Partition.readRecords).
type stableCheck struct {
	stable, high int64
	at           time.Time // when the response with the last stable offset arrived
}

// New returns an empty buffer that begins at the position at. whole is true if no transaction is open at that position.
func New(pool *kconn.Pool, budget *Budget, at Start, whole bool) *Buffer {
	return &Buffer{
		pool:        pool,
		budget:      budget,
		start:       at,
		end:         at.Offset,
		epoch:       at.Epoch,
		stable:      -1,
		stableCheck: stableCheck{stable: -1, high: -1},
		whole:       whole,
	}
}

// Close frees the buffer's memory. w may be nil.
func (w *Buffer) Close() {
	if w != nil {
		w.free(w.end)
	}
}

// SetBudget moves the buffer's memory from its current budget to b. w may be nil.
func (w *Buffer) SetBudget(b *Budget) {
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

// Response is one partition's part of a Fetch response from the source, as it is added to a [Buffer]. The Fetch began at the buffer's
// end.
type Response struct {
	Records      []byte
	End          int64 // the caller has checked the batches below this offset; later batches are ignored
	Committed    bool  // the Fetch was READ_COMMITTED, so Aborted is complete
	Aborted      []kmsg.FetchResponseTopicPartitionAbortedTransaction
	Stable, High int64
	RequestedAt  time.Time // when the request was sent; the broker read Stable and High after this time
	// NeedsRelease is set if zero_loss protects transactions. A transaction that ends in this response is then not shown to consumers until
	// the caller has stored its outcome and called [Buffer.Release].
	NeedsRelease bool
}

// Add copies a response's batches into the buffer. It returns false if a transaction has ended, and the buffer can't find out whether it
// was committed. The caller must then close the buffer, and fetch its records again with READ_COMMITTED.
func (w *Buffer) Add(a Response, now time.Time) bool {
	aborted := protocol.NewAbortedTxns(a.Aborted)
	remaining := len(a.Records)
	w.txns.needsRelease = a.NeedsRelease
	for b := range Batches(a.Records) {
		// A READ_COMMITTED response shows the outcome only of batches below the last stable offset. Old brokers may include batches beyond
		// that offset (KAFKA-9807).
		decided := a.Committed && b.BaseOffset() < a.Stable
		dropped := aborted.Pass(b) && decided
		room := remaining
		remaining -= len(b)
		if b.NextOffset() > a.End {
			break
		}
		if b.NextOffset() <= w.end {
			continue
		}
		// The log cleaner may have removed a marker before this batch. The producer's next marker would then be mistaken for the removed
		// marker.
		if cleaned := b.BaseOffset() > w.end || b.NumRecords() == 0; cleaned && w.end < a.Stable && w.txns.undecidedBelow(w.end) {
			return false
		}
		if b.IsTransactional() {
			w.lastTxn.next = b.NextOffset()
			w.lastTxn.at = now
		}
		if w.txns.othersOpen(b.ProducerID()) {
			w.lastOverlap = now
		}
		w.lastProgress = now
		if dropped {
			b = holeFor(b)
		}
		w.store(b, room, now)
		w.observe(b, decided)
	}
	if w.end >= a.High {
		w.lastProgress = now
	}
	w.stable = a.Stable
	w.high = a.High
	if a.Stable < a.High {
		w.lastTxn.at = now
	}
	return w.closeMarkerless(a, now)
}

// observe advances the buffer's end past the batch b, and updates the transactions' states.
func (w *Buffer) observe(b protocol.Batch, committed bool) {
	w.txns.observe(b, committed)
	w.end = b.NextOffset()
	w.epoch = max(w.epoch, b.PartitionLeaderEpoch(), 0)
}

// closeMarkerless ends the open transactions whose markers will never arrive. That can happen if the source is itself served by Lockstep: a
// failback can truncate its log between a transaction's records and its marker. closeMarkerless returns false if the buffer can't find out
// whether such a transaction was committed.
func (w *Buffer) closeMarkerless(a Response, now time.Time) bool {
	c := &w.stableCheck
	if c.stable >= 0 && c.high < 0 {
		if a.RequestedAt.Before(c.at) {
			// The high watermark must be read after the last stable offset in c.stable. Several Fetch requests can be in flight at once, so
			// this response may be too old for that.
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
	*c = stableCheck{a.Stable, -1, now}
	return true
}

// store copies a batch into the buffer's memory. room is the number of bytes that are about to be stored, including b.
func (w *Buffer) store(b protocol.Batch, room int, now time.Time) {
	n := len(w.segments)
	if n == 0 || w.segments[n-1].sealed || len(w.segments[n-1].data)+len(b) > cap(w.segments[n-1].data) {
		buf := w.pool.Get(max(len(b), minSegment, min(room, maxSegment)))
		w.budget.used.Add(int64(buf.Cap()))
		w.segments = append(w.segments, segment{from: w.end, prevEpoch: w.epoch, data: buf.Empty(), buf: buf, began: now})
		n++
	}
	s := &w.segments[n-1]
	s.data = append(s.data, b...)
	s.next = b.NextOffset()
}

// free releases the segments that end at or below an offset.
func (w *Buffer) free(below int64) {
	for len(w.segments) > 0 && w.segments[0].next <= below {
		buf := w.segments[0].buf
		w.budget.used.Add(-int64(buf.Cap()))
		buf.Release()
		w.segments[0] = segment{}
		w.segments = w.segments[1:]
	}
}

// Trim discards the batches below the given position. The caller passes the position up to which the destination has acknowledged the
// batches.
func (w *Buffer) Trim(to Start) {
	if to.Offset <= w.start.Offset || to.Offset > w.end {
		return
	}
	to.Floor = max(to.Floor, w.start.Floor)
	w.start = to
	for len(w.spooled) > 0 && w.spooled[0].Next <= to.Offset {
		w.spooled = w.spooled[1:]
	}
	if w.loaded.Next <= to.Offset {
		w.loaded = loadedEntry{}
	}
	w.free(to.Offset)
	w.txns.forgetBelow(to.Offset)
}

// End returns the offset at which the buffer ends, and at which the next Fetch must begin.
func (w *Buffer) End() int64 { return w.end }

// Epoch returns the leader epoch of the last batch, or -1.
func (w *Buffer) Epoch() int32 { return w.epoch }

// Covers reports whether the buffer has all records from offset to the buffer's end. w may be nil.
func (w *Buffer) Covers(offset int64) bool {
	return w != nil && min(w.start.Floor, w.start.Offset) <= offset && offset <= w.end
}

// ReachedStable reports whether the buffer's end has reached the source's last stable offset. If so, a Fetch must be READ_UNCOMMITTED to
// get more records (R1).
func (w *Buffer) ReachedStable() bool { return w.end >= w.stable }

// MaxUnfetchedTime is how long the mirror leaves records above the source's last stable offset unfetched, before it fetches them with
// READ_UNCOMMITTED. The mirror doesn't wait if batches have recently arrived during another producer's open transaction.
const MaxUnfetchedTime = 250 * time.Millisecond

// overlapMemory is how long a partition is assumed to have overlapping transactions after an overlap was last seen.
const overlapMemory = 30 * time.Second

// NeedsUncommitted reports whether the mirror should fetch with READ_UNCOMMITTED, because committed records may lie above the last stable
// offset. Otherwise a READ_COMMITTED Fetch is enough. Such a Fetch returns once for each commit, with the whole transaction, instead of
// once for each batch (T7).
func (w *Buffer) NeedsUncommitted(now time.Time) bool {
	if now.Sub(w.lastOverlap) < overlapMemory {
		// A batch has recently arrived during another producer's open transaction. Such a batch can be committed while the other
		// transaction stays open.
		return true
	}
	// No batch has recently arrived during another producer's open transaction. So READ_UNCOMMITTED is needed only when records below the
	// high watermark have stayed unfetched for too long.
	return w.end < w.high && now.Sub(w.lastProgress) >= MaxUnfetchedTime
}

// Limit returns the source offset below which the buffer's batches may become visible to the destination's clients. If a transaction's
// marker has not been fetched, the transaction's first record and all later records must wait (R2). With zero_loss, they also wait for
// [Buffer.Release].
func (w *Buffer) Limit() int64 { return w.txns.firstUnreleased(w.markersEnd()) }

// markersEnd returns the offset below which every transaction has its marker in the buffer.
func (w *Buffer) markersEnd() int64 { return w.txns.firstWithheld(min(w.end, w.stable)) }

// HasAllMarkers reports whether the buffer holds the marker of every transaction that has a record below [Buffer.Limit].
func (w *Buffer) HasAllMarkers() bool { return w.whole && !w.txns.anyForced() }

// Drained reports whether a failover at the offset at would need nothing from the buffer. There are then no records to append, and no open
// transaction to leave out.
func (w *Buffer) Drained(at int64) bool {
	return w.end == at && len(w.txns.open) == 0 && w.HasAllMarkers()
}

// Open returns the transactions that a failover would leave out of the copy, oldest first. These are the transactions whose marker is not
// in the buffer. After [Buffer.ResolveTxns], they include the ended transactions that the failover has decided to discard.
func (w *Buffer) Open() []epoch.Txn { return w.txns.list() }

// AwaitsAny reports whether any of the given producers has an open transaction. w may be nil.
func (w *Buffer) AwaitsAny(producers map[int64]bool) bool {
	if w != nil {
		for id := range w.txns.open {
			if producers[id] {
				return true
			}
		}
	}
	return false
}

// Idle reports whether the source has had no transaction since the given time, and all earlier transactions are on the destination.
func (w *Buffer) Idle(since time.Time) bool {
	switch {
	case !w.whole || len(w.txns.open) > 0:
		return false // A transaction is open, or one that began before the buffer's start may still be open.
	case w.stable < w.end:
		return false // The source's last stable offset is below the buffer's end, so a transaction may be open on the source.
	case w.lastTxn.next > w.start.Offset:
		// The buffer still contains the last transactional batch. The destination may not have acknowledged that batch yet, or a leader
		// election on the destination may make it necessary to write the batch again (R3).
		return false
	}
	return w.lastTxn.at.Before(since)
}

// Backlogged reports whether the destination is falling behind. It counts the bytes from offset on that are ready to be written, and
// returns true if they reach the given number. If the memory that all buffers share is used up, it returns true as soon as any byte is
// ready.
func (w *Buffer) Backlogged(offset int64, most int) bool {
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

// Full reports whether the batches that wait for transactions use more memory than the buffer is allowed.
func (w *Buffer) Full() bool {
	if w.budget.Used() <= w.budget.Limit {
		return false
	}
	share := min(guaranteedBytes, w.budget.Limit)
	limit := w.Limit()
	for i := len(w.segments) - 1; i >= 0 && w.segments[i].from >= limit && share >= 0; i-- {
		share -= int64(len(w.segments[i].data))
	}
	return share < 0
}

// ForceRelease lets records be copied without waiting for their transaction's marker, if a READ_COMMITTED response has shown that they are
// committed. It is for a buffer that is full and has no spool, because the mirror would otherwise be stuck for ever. Like [Buffer.Add], it
// returns false if the buffer can't find out whether an ended transaction was committed.
func (w *Buffer) ForceRelease() bool {
	w.txns.force()
	return !w.txns.undecidedBelow(w.stable)
}

// Read returns the batches in the offset range [from, to), and their total size. The third argument is an approximate limit for that size.
// Aborted records, and the records of open transactions that must still wait, are replaced by batches without records. The batches are
// valid until the buffer changes.
//
// If the first batch is in the spool and not in memory, Read returns no batches, but a reference to the spool entry. The caller must read
// that entry, and pass it to [Buffer.Load].
func (w *Buffer) Read(from, to int64, most int) (out []protocol.Batch, size int, missing *SpoolRef) {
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
				// The result is full. Only the first batch may exceed the limit, because a large batch could otherwise never be read.
				return false
			}
			if w.txns.hides(b) {
				b = holeFor(b)
			}
			out = append(out, b)
			size += len(b)
		}
		return true
	}
	if s, ok := w.spoolRefAt(from); ok && (len(w.segments) == 0 || from < w.segments[0].from) {
		if w.loaded.SpoolRef != s {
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

// Batches yields the batches in records. It stops at the first batch that is incomplete or malformed.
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
