package pipeline

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/txnbuffer"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// A partition without transactions queues the batches of a Fetch response without copying them. From the first transaction on, the batches
// go into a transaction buffer (package txnbuffer) instead. The buffer keeps batches until their transactions have ended, and then releases
// the committed batches to the write queue.

// txnState is the part of a partition's mirroring state that deals with the source's transactions: the buffer in which fetched batches wait
// for their commit or abort markers, and the spool that takes the buffer's overflow.
type txnState struct {
	buffer *txnbuffer.Buffer // nil while the source has no transactions
	// parked is used while a compacted partition is written a second time. It is the transaction buffer of the first copy. A failover
	// abandons the second copy, and continues with this buffer.
	parked *txnbuffer.Buffer
	wanted *txnbuffer.SpoolRef // a range that must be read from the spool before the queue can continue
	spool  spoolState
	// written is where the log ended at the last call of [Pipeline.ConfirmSameLeader], and safe is where it ended one call earlier. Only
	// the batches below safe were surely written before the newest metadata was read. An election on the destination may have hidden later
	// batches, so the buffer keeps those. Both fields are zero for a new buffer, and after [Pipeline.Start].
	written, safe txnbuffer.Start
}

// txnBufferIdle is how long after the last transaction a partition drops its transaction buffer.
const txnBufferIdle = 30 * time.Second

// fetchedEnd returns the source offset below which all committed records have been fetched. A failover can append those records from memory
// or from the spool, even if the source is unreachable. mu is held.
func (p *Pipeline) fetchedEnd() int64 {
	if w := p.txns.buffer; w.Covers(p.tail.Position) {
		return w.End()
	}
	return p.tail.Position
}

// setTxnBuffer closes the transaction buffer, and replaces it with w. mu is held.
func (p *Pipeline) setTxnBuffer(w *txnbuffer.Buffer) {
	p.txns.buffer.Close()
	p.txns.buffer = w
	p.txns.wanted = nil
	p.txns.written = txnbuffer.Start{}
	p.txns.safe = txnbuffer.Start{}
	p.token++ // A fetch in flight began at the old buffer's end, so its response must be ignored.
	p.notifyTxnsEnded()
}

// dropTxnBuffers drops the transaction buffer, and also any buffer that [Pipeline.park] has set aside. mu is held.
func (p *Pipeline) dropTxnBuffers() {
	p.unpark()
	p.txns.spool.trimAt = time.Time{}
	p.setTxnBuffer(nil)
}

// park sets aside the buffer of batches that wait for their transactions' markers. It is called when a compacted partition begins to be
// written a second time. A failover would return to the first copy, and then need that buffer. mu is held.
func (p *Pipeline) park() {
	p.txns.buffer, p.txns.parked = p.txns.parked, p.txns.buffer
	p.setTxnBuffer(nil)
}

// unpark undoes [Pipeline.park]: it drops the current transaction buffer, and brings back the buffer that was set aside. mu is held.
func (p *Pipeline) unpark() {
	p.setTxnBuffer(p.txns.parked)
	p.txns.parked = nil
}

// currentTxnBuffer returns the buffer in which batches wait for their transactions' markers, or nil. It first removes the batches that are
// safely in the destination's log, or drops the whole buffer if that has become unusable. mu is held, and the pipeline is running.
func (p *Pipeline) currentTxnBuffer() *txnbuffer.Buffer {
	if p.txns.parked != nil && !p.rebuilding() {
		p.txns.parked.Close()
		p.txns.parked = nil
	}
	switch w := p.txns.buffer; {
	case w == nil:
	case !w.Covers(p.walk.Position), w.TxnsResolved():
		// The buffer is unusable: either the destination has lost records before the buffer's start, or a failover has already decided the
		// buffer's transactions.
		p.setTxnBuffer(nil)
	case p.memory().TxnBuffers.Used() > p.memory().TxnBuffers.Limit/unsafeShare:
		p.trim(w, p.logEnd())
	default:
		p.trim(w, p.txns.safe)
	}
	return p.txns.buffer
}

// An election on the destination can hide a batch that was just acknowledged. So a transaction buffer normally keeps such a batch until
// metadata shows that there was no election. The buffers give up this precaution when together they use more than 1/unsafeShare of their
// memory budget.
const unsafeShare = 8

// logEnd returns where the copy ends, counting only the batches that the destination has acknowledged. mu is held.
func (p *Pipeline) logEnd() txnbuffer.Start {
	return txnbuffer.Start{Offset: p.tail.Position, Floor: p.tail.VEnd, Epoch: p.tail.Epoch}
}

// ConfirmSameLeader tells the pipeline that the destination's newest metadata shows no change of the leader epoch. The transaction buffer
// may then drop batches that were acknowledged before that metadata was requested (R3).
//
// Until then, the batches may still be needed. If the same broker is elected again, it goes on acknowledging writes. But an election can
// lose records, so Lockstep hides batches that were written under a leader epoch that the ledger doesn't have. It rewrites them from the
// log only if provably none is missing (H31). If that fails and the source is lost, only the buffer can complete their transactions.
func (p *Pipeline) ConfirmSameLeader() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.running && p.txns.buffer != nil {
		p.txns.safe = p.txns.written
		p.txns.written = p.logEnd()
	}
}

// hasTxnBuffer reports whether the partition has a transaction buffer.
func (p *Pipeline) hasTxnBuffer() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.txns.buffer != nil
}

// hasTxns reports whether a READ_COMMITTED response contains a transactional batch, or shows that a transaction is open right after its
// last batch.
func hasTxns(a *kmsg.FetchResponseTopicPartition, offset int64) bool {
	for b := range txnbuffer.Batches(a.RecordBatches) {
		if b.IsTransactional() {
			return true
		}
		offset = b.NextOffset()
	}
	return a.LastStableOffset >= 0 && a.LastStableOffset <= offset && a.LastStableOffset < a.HighWatermark
}

// addToTxnBuffer adds a Fetch response to the transaction buffer, and creates the buffer if there is none. If not all of the response's
// batches could be used, the result says why. mu is held.
func (p *Pipeline) addToTxnBuffer(spec fetchSpec, a *kmsg.FetchResponseTopicPartition) chunks.WalkEnd {
	if p.txns.buffer == nil {
		start := txnbuffer.Start{Offset: p.walk.Position, Floor: p.walk.Floor, Epoch: p.walk.Epoch}
		p.setTxnBuffer(txnbuffer.New(p.ws.Source.Pool, &p.memory().TxnBuffers, start, !p.walk.Open.MayBeOpen(start.Offset)))
	}
	w, now := p.txns.buffer, p.stats.LastFetch
	checked := chunks.Cursor{Position: w.End(), Epoch: w.Epoch(), Producers: p.producers}
	stop := chunks.Walk(&checked, spec.current, a.RecordBatches, nil, func(chunks.Chunk) {})
	ok := w.Add(txnbuffer.Response{
		Records: a.RecordBatches, End: checked.Position, Committed: !spec.uncommitted, Aborted: a.AbortedTransactions,
		Stable: p.stats.SourceEnd, High: a.HighWatermark, NeedsRelease: p.txnsNeedRelease(), RequestedAt: spec.requestedAt,
	}, now)
	p.notifyTxnsEnded()
	if err := p.spoolErr(); ok && err != nil && w.Full() {
		ok = w.ForceRelease()
		p.lastErr = "a failover now would lose what was committed behind an open transaction: " + err.Error()
	}
	if !ok {
		p.slog.Info("a transaction has ended and its marker was not fetched: its records are fetched again",
			"from", p.walk.Position, "to", w.End())
		p.setTxnBuffer(nil)
		return chunks.WalkEnd{}
	}
	p.queueReleased()
	if p.walk.Position == w.End() && w.Idle(now.Add(-txnBufferIdle)) {
		p.setTxnBuffer(nil)
	}
	return stop
}

// queueReleased queues the batches that the transaction buffer has released, as far as the queue has room. mu is held, and the pipeline is
// running.
func (p *Pipeline) queueReleased() {
	// room limits the bytes that are queued at once. It is at most the size of one merged batch. With more, the excess would become a small
	// batch that needs its own write.
	room := min(int(p.ws.Tuning.FetchPartitionMaxBytes), chunks.MergeMaxFar)
	w := p.currentTxnBuffer()
	if w == nil {
		return
	}
	for p.takesReleased(room) {
		batches, size, missing := w.Read(p.walk.Position, w.Limit(), room)
		if missing != nil && p.txns.wanted == nil {
			p.txns.wanted = missing
			p.wake()
		}
		if size == 0 {
			return
		}
		// The batches are copied, because queueing a batch overwrites part of its header. The transaction buffer needs the originals until
		// the destination has acknowledged the copies.
		buf := p.memory().getNoWait(p.ws.Source.Pool, size)
		p.releasedBatches = len(batches) / 2 // the other half may be markers
		stop := p.queueRecords(joinBatches(buf.Empty(), batches), nil, -1, nil, buf)
		p.releasedBatches = 0
		buf.Release()
		if stop.Kind != chunks.EndOfRecords {
			p.setTxnBuffer(nil)
			p.handleWalkStop(stop)
			return
		}
	}
}

// takesReleased reports whether the queue accepts more batches from the transaction buffer now. room is the queue's size limit in bytes. mu
// is held.
func (p *Pipeline) takesReleased(room int) bool {
	switch {
	case p.queued >= room || len(p.queue) >= maxQueue:
		return false // The queue is full.
	case p.enoughSmallQueued():
		return false // Enough small batches are queued. Further ones wait, so that they are queued together and can be merged.
	case p.drain || p.todo.endCheck != nil:
		return false // The source may have lost the last mirrored records, and with them the buffered ones.
	case p.todo.err != nil:
		return false // The partition is about to fail.
	case p.rebuilding() && !p.visibleTailKnown():
		// A compacted partition is to be rebuilt, but the end of the old log, which clients see meanwhile, is not known yet.
		return false
	case p.queued > 0 && p.memory().exhausted():
		return false // Queueing a batch copies it. So when no memory is free, only an empty queue accepts batches.
	}
	return true
}

func joinBatches(to []byte, batches []protocol.Batch) []byte {
	for _, b := range batches {
		to = append(to, b...)
	}
	return to
}

// CheckTxnBuffer checks that the source still has the last fetched records that wait for their transactions' markers. If not, it drops all
// of the waiting records. It is needed only below Fetch v12, because later versions report such a loss themselves.
func (p *Pipeline) CheckTxnBuffer(ctx context.Context, c *kconn.Conn, src conns.Leader) error {
	p.mu.Lock()
	w := p.txns.buffer
	if w == nil || w.Epoch() < 0 {
		p.mu.Unlock()
		return nil
	}
	last := w.Epoch()
	end := w.End()
	p.mu.Unlock()
	known, reaches, err := conns.EndOfEpoch(ctx, c, p.topic, p.partition, src.Epoch, last)
	if err == nil && (known != last || reaches < end) {
		p.mu.Lock()
		p.setTxnBuffer(nil)
		p.mu.Unlock()
	}
	return err
}

// Leftover describes the fetched records that remain in a partition's transaction buffer, unwritten, when mirroring has halted. A failover
// appends the committed records among them to the destination's log.
type Leftover struct {
	End  int64       // the source offset after the buffer's last batch
	Open []epoch.Txn // the transactions that have not ended
	// Whole is true if Open lists every open transaction, from its first record on. It is false if a transaction from before the buffer's
	// start may be open, or if records were released without their marker.
	Whole  bool
	Merges bool // small batches may be merged
}

// Leftover describes the fetched records that are not yet in the destination's log, because they were waiting in the transaction buffer. at
// says where that log ends. Leftover returns nil unless a buffer has all records from that offset on. If no such buffer is in memory and
// restore is set, Leftover first tries to restore one from the spool. The pipeline must stay halted for as long as the result is used.
func (p *Pipeline) Leftover(ctx context.Context, at txnbuffer.Start, restore bool) (*Leftover, error) {
	p.mu.Lock()
	if p.txns.parked != nil {
		p.unpark()
	}
	switch {
	case !p.txns.buffer.Covers(at.Offset):
		p.setTxnBuffer(nil) // There is no buffer, or the buffer doesn't have the records that directly follow the log's end.
	case restore && p.lacksSafeRecords(at.Offset):
		// With zero_loss, producers may have got acknowledgements for records beyond this buffer's end. The spool may have the only copy of
		// those records, so the buffer is restored from the spool instead (Z3).
		p.setTxnBuffer(nil)
	}
	restore = restore && p.txns.buffer == nil
	p.mu.Unlock()
	if restore {
		if err := p.RestoreTxnBuffer(ctx, at); err != nil {
			return nil, err
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.txns.buffer
	if w == nil {
		return nil, nil
	}
	return &Leftover{End: w.End(), Open: w.Open(), Whole: w.HasAllMarkers(), Merges: p.merges() && !p.mergeFailed}, nil
}

// ReadLeftover appends to buf batches from [from, to) that were still in the transaction buffer when mirroring halted. It reads a limited
// number of bytes, so the caller may have to call it again. It can fail only when it reads from the spool.
func (p *Pipeline) ReadLeftover(ctx context.Context, buf []byte, from, to int64) ([]byte, error) {
	for {
		p.mu.Lock()
		w := p.txns.buffer
		batches, _, missing := w.Read(from, to, 2*chunks.MergeMax)
		out := joinBatches(buf, batches)
		p.mu.Unlock()
		if missing == nil {
			return out, nil
		}
		if err := p.load(ctx, w, *missing); err != nil {
			return nil, err
		}
	}
}
