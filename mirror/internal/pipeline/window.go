package pipeline

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/window"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// A partition without transactions queues an answer's batches without copying them. From the first transaction on,
// answers go into a [window.Window] instead. That holds batches until their transactions have ended, and then releases the committed
// ones to the queue of batches that are to be written.

// txnState is what a partition keeps for the source's transactions.
type txnState struct {
	window *window.Window // nil while the source has no transactions
	// parked is the window at the end of the log that is shown while a shadow is
	// built. A stop gives the shadow up and goes on there.
	parked *window.Window
	wanted *window.Stretch // the queue waits for it to be read from the spool
	spool  spoolState
	// written is where the log ended at the last [Pipeline.LeaderStays], and safe where it ended at the one before. The
	// window keeps what lies above safe. Both are zero in a new window and after a Start.
	written, safe window.Start
}

// windowIdle is how long after the last transaction a partition does without its
// window again.
const windowIdle = 30 * time.Second

// inHand is the source offset below which a stop would keep everything that has
// committed, without asking the source. mu is held.
func (p *Pipeline) inHand() int64 {
	if w := p.txns.window; w.Covers(p.tail.Position) {
		return w.End()
	}
	return p.tail.Position
}

// setWindow replaces the window. mu is held.
func (p *Pipeline) setWindow(w *window.Window) {
	p.txns.window.Close()
	p.txns.window = w
	p.txns.wanted = nil
	p.txns.written = window.Start{}
	p.txns.safe = window.Start{}
	p.token++ // a fetch that is under way asked at the old one's end
	p.tellEnded()
}

// dropWindows forgets all that was fetched beyond the queue. mu is held.
func (p *Pipeline) dropWindows() {
	p.unpark()
	p.txns.spool.trimAt = time.Time{}
	p.setWindow(nil)
}

// park sets the window aside when a shadow begins. mu is held.
func (p *Pipeline) park() {
	p.txns.window, p.txns.parked = p.txns.parked, p.txns.window
	p.setWindow(nil)
}

// unpark drops a shadow's window and takes up the parked one. mu is held.
func (p *Pipeline) unpark() {
	p.setWindow(p.txns.parked)
	p.txns.parked = nil
}

// runningWindow is the window that the queue goes on with, or nil. mu is held, and
// the pipeline flows.
func (p *Pipeline) runningWindow() *window.Window {
	if p.txns.parked != nil && !p.shadowing() {
		p.txns.parked.Close()
		p.txns.parked = nil
	}
	switch w := p.txns.window; {
	case w == nil:
	case !w.Covers(p.walk.Position), w.Settled(): // the destination lost records before it, or a stop has used it up
		p.setWindow(nil)
	case p.memory().Windows.Used() > p.memory().Windows.Limit/unsafeShare:
		p.trim(w, p.logEnd())
	default:
		p.trim(w, p.txns.safe)
	}
	return p.txns.window
}

// Windows keep confirmed batches only while they use less than one in unsafeShare of their memory.
const unsafeShare = 8

// logEnd is the confirmed end of the log. mu is held.
func (p *Pipeline) logEnd() window.Start {
	return window.Start{Offset: p.tail.Position, Floor: p.tail.VEnd, Epoch: p.tail.Epoch}
}

// LeaderStays says that the destination's newest metadata has the same leader epoch as the one before.
//
// A Produce names no leader epoch, so a broker that was elected again confirms batches which turn out to be dead. They
// are written again only if they provably continue the log (H31). Otherwise, if the source is lost just then, only the
// window can complete their transactions. So it keeps a confirmed batch until metadata that was requested afterwards
// shows no election (R3).
func (p *Pipeline) LeaderStays() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.flowing && p.txns.window != nil {
		p.txns.safe = p.txns.written
		p.txns.written = p.logEnd()
	}
}

// windowed reports whether the partition has a window.
func (p *Pipeline) windowed() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.txns.window != nil
}

// hasTxns reports whether a READ_COMMITTED answer shows a transaction: among its
// batches, or open right behind them.
func hasTxns(a *kmsg.FetchResponseTopicPartition, offset int64) bool {
	for b := range window.Batches(a.RecordBatches) {
		if b.IsTransactional() {
			return true
		}
		offset = b.NextOffset()
	}
	return a.LastStableOffset >= 0 && a.LastStableOffset <= offset && a.LastStableOffset < a.HighWatermark
}

// intoWindow takes an answer into the window, which it begins if there is none. It
// returns why the answer's batches ended early. mu is held.
func (p *Pipeline) intoWindow(spec fetchSpec, a *kmsg.FetchResponseTopicPartition) chunks.Stop {
	if p.txns.window == nil {
		start := window.Start{Offset: p.walk.Position, Floor: p.walk.Floor, Epoch: p.walk.Epoch}
		p.setWindow(window.New(p.ws.Source.Pool, &p.memory().Windows, start, !p.walk.Open.Any(start.Offset)))
	}
	w, now := p.txns.window, p.stats.LastFetch
	checked := chunks.Cursor{Position: w.End(), Epoch: w.Epoch(), Producers: p.producers}
	stop := chunks.Walk(&checked, spec.current, a.RecordBatches, nil, func(chunks.Chunk) {})
	ok := w.Add(window.Answer{
		Records: a.RecordBatches, End: checked.Position, Committed: !spec.uncommitted, Aborted: a.AbortedTransactions,
		Stable: p.stats.SourceEnd, High: a.HighWatermark, Gated: p.decides(), Asked: spec.asked,
	}, now)
	p.tellEnded()
	if err := p.spoolErr(); ok && err != nil && w.Full() {
		ok = w.Force()
		p.lastErr = "a failover now would lose what was committed behind an open transaction: " + err.Error()
	}
	if !ok {
		p.slog.Info("a transaction has ended and its marker was not fetched: its records are fetched again",
			"from", p.walk.Position, "to", w.End())
		p.setWindow(nil)
		return chunks.Stop{}
	}
	p.queueReleased()
	if p.walk.Position == w.End() && w.Idle(now.Add(-windowIdle)) {
		p.setWindow(nil)
	}
	return stop
}

// queueReleased queues what the window has released, as far as the queue has room. mu is
// held, and the pipeline flows.
func (p *Pipeline) queueReleased() {
	room := min(int(p.ws.Tuning.FetchPartitionMaxBytes), chunks.MergeMaxFar) // more would leave a small batch over each time
	w := p.runningWindow()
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
		// The queue stamps batches in place, and the window needs them as they were
		// until their copies are confirmed.
		buf := p.memory().take(p.ws.Source.Pool, size)
		p.coming = len(batches) / 2 // the rest may be markers
		stop := p.queueRecords(joinBatches(buf.Empty(), batches), nil, -1, nil, buf)
		p.coming = 0
		buf.Release()
		if stop.Kind != chunks.StopNone {
			p.setWindow(nil)
			p.walkEnded(stop)
			return
		}
	}
}

// takesReleased reports whether the queue, which has room for so many bytes, takes more from the window now. mu is held.
func (p *Pipeline) takesReleased(room int) bool {
	switch {
	case p.queued >= room || len(p.queue) >= maxQueue:
		return false // The queue is full.
	case p.crowded():
		return false // Enough small batches are queued. Further ones wait, so that they are queued together and can be merged.
	case p.drain || p.todo.question != nil:
		return false // The source may lack the end of the copy, so these records may have to be cut.
	case p.todo.err != nil:
		return false // The partition is about to fail.
	case p.shadowing() && !p.prepared():
		return false // A compacted partition is to be rebuilt, but the end of the old log, which readers see meanwhile, is not known yet.
	case p.queued > 0 && p.memory().exhausted():
		return false // Queued batches are copies, so without free memory only an empty queue gets any.
	}
	return true
}

func joinBatches(to []byte, batches []protocol.Batch) []byte {
	for _, b := range batches {
		to = append(to, b...)
	}
	return to
}

// CheckWindow drops the window if the source no longer has its end. Fetch tells
// that by itself from version 12 on.
func (p *Pipeline) CheckWindow(ctx context.Context, c *kconn.Conn, src conns.Leader) error {
	p.mu.Lock()
	w := p.txns.window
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
		p.setWindow(nil)
		p.mu.Unlock()
	}
	return err
}

// Leftover is the window of a halted pipeline. A failover appends what has committed in it.
type Leftover struct {
	End    int64       // the source offset after it
	Open   []epoch.Txn // the transactions that have not ended
	Whole  bool        // Open names every such transaction, from its first record on
	Merges bool        // small batches may be merged
}

// Leftover returns the window that goes on at the end of the log, or nil. If memory has none and restore is set, it
// looks in the spool. The pipeline must stay halted for as long as the window is used.
func (p *Pipeline) Leftover(ctx context.Context, at window.Start, restore bool) (*Leftover, error) {
	p.mu.Lock()
	if p.txns.parked != nil {
		p.unpark()
	}
	switch {
	case !p.txns.window.Covers(at.Offset):
		p.setWindow(nil) // There is no window, or it doesn't continue the log, which ends at at.Offset.
	case restore && p.owes(at.Offset):
		// With zero_loss, producers may have got acknowledgements for records beyond this window's end. The spool may have the only copy,
		// so the window is read from there instead (Z3).
		p.setWindow(nil)
	}
	restore = restore && p.txns.window == nil
	p.mu.Unlock()
	if restore {
		if err := p.RestoreWindow(ctx, at); err != nil {
			return nil, err
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.txns.window
	if w == nil {
		return nil, nil
	}
	return &Leftover{End: w.End(), Open: w.Open(), Whole: w.Whole(), Merges: p.merges() && !p.unmerged}, nil
}

// ReadLeftover appends to buf the first batches of the [Leftover] that lie in [from, to). Its errors come from the spool.
func (p *Pipeline) ReadLeftover(ctx context.Context, buf []byte, from, to int64) ([]byte, error) {
	for {
		p.mu.Lock()
		w := p.txns.window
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
