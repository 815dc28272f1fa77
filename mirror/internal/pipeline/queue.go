package pipeline

import (
	"math"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// queueState is one partition's write queue: the batches that are fetched from the source and not yet sent to the destination. It also has
// the state that decides whether small batches are merged.
type queueState struct {
	mergeState
	// queue covers consecutive source offsets. It begins after the batch in flight, or else at the acknowledged end of the log. It ends
	// before the batches that are still being gathered for a merge.
	queue  []*queueItem
	queued int // bytes
	// refillAt is above 0 if the queue was full. A finished write then wakes the fetcher only once the queue is down to this size.
	refillAt int
	walk     chunks.Cursor // where the queue and the gathered batches end
	// awaitsOpenUntil says that transactions of unknown extent may be open. The next Fetch response's high watermark then gives the offset
	// up to which that is assumed.
	awaitsOpenUntil bool
	merging         bool // merging is allowed for the newest response
	mergeFailed     bool // merging has failed for this partition, and stays off
	// refetched says that the queue was once dropped and fetched again, because the destination is slow and batches are merged only as they
	// are fetched.
	refetched       bool
	regathered      bool // the queue was fetched again once, to merge its batches across holes
	releasedBatches int  // about how many batches the transaction buffer is passing to the queue right now
	// sourceBatches is the estimated number of batches from the start of the newest Fetch response to the source's end.
	sourceBatches int
	writeTimes    [2]time.Duration // how long the last two writes took
	takenAt       time.Time        // when the batch in flight was handed to its writer
}

// queueItem is an entry in a partition's queue of writes to the destination. It is a batch to write or, if batch is nil, a range of source
// offsets without records that mirroring only has to skip.
type queueItem struct {
	batch protocol.Batch // once ready is set, the batch's header contains its source offset and epoch
	buf   *kconn.Buffer  // holds batch
	ready bool           // the batch is prepared and can be sent, or there is no batch
	base  int64          // the first source offset
	vEnd  int64          // the source offset after the batch
	// next is the source offset at which mirroring continues after this item. It is above vEnd if markers or aborted records follow the
	// batch.
	next   int64
	count  int64
	epoch  int32
	open   bool // a source transaction is open at vEnd
	openAt bool // a source transaction is open at next, after any skipped markers
	maxTS  int64
	size   int
	// dropped says that the item was removed from the queue. If its batch is still being re-encoded or merged, the result is discarded.
	dropped bool
	err     error // the recodePool's error; fails the partition when the item reaches the head
	alone   bool  // must be the only batch of its request
	logTime bool  // the batch has LogAppendTime
	merged  int   // how many source batches were merged into the batch, or 0
}

func (it *queueItem) free() {
	if it.buf != nil {
		it.buf.Release()
		it.buf = nil
	}
}

// recentTails is a sample of the end offsets that the destination has recently acknowledged for a partition. If the destination loses its
// newest batches, the mirror must find the last batch that has survived. It then reads the log forward from one of these offsets.
type recentTails struct{ l []destlog.Tail }

const (
	recentMax   = 64
	recentEvery = 250 // ms
)

func (r *recentTails) add(t destlog.Tail) {
	if n := len(r.l); n > 0 && t.At-r.l[n-1].At < recentEvery && t.At >= r.l[n-1].At {
		return
	}
	if len(r.l) == recentMax {
		copy(r.l, r.l[1:])
		r.l = r.l[:recentMax-1]
	}
	r.l = append(r.l, t)
}

// dropFrom removes the samples that lie above p, an offset of the destination's broker.
func (r *recentTails) dropFrom(p int64) {
	for len(r.l) > 0 && r.l[len(r.l)-1].P > p {
		r.l = r.l[:len(r.l)-1]
	}
}

func (r *recentTails) list() []destlog.Tail { return append([]destlog.Tail(nil), r.l...) }

// dropQueue empties the queue. The next fetch begins at the acknowledged position, or after the batch in flight. mu is held.
func (p *Pipeline) dropQueue() {
	for _, it := range p.queue {
		it.dropped = true
		it.free()
	}
	clear(p.queue)
	p.dropGathered()
	p.queue = p.queue[:0]
	p.queued = 0
	p.todo.wokenFor = nil
	p.token++
	if it := p.inflight; it == nil {
		p.walk.Position = p.tail.Position
		p.walk.Epoch = p.tail.Epoch
		p.walk.HoleBase = p.tail.ChainEnd
		if p.tail.Gen != p.gen {
			// The mirror writes to a new range of the log, as after a truncation, and that range has no batch yet. So the next hole is
			// measured from the range's first offset.
			p.walk.HoleBase = p.vStart()
		}
		p.walk.Floor = max(p.tail.VEnd, p.vStart())
	} else {
		p.walk.Position = it.next
		p.walk.Epoch = it.epoch
		p.walk.HoleBase = it.base + it.count
		p.walk.Floor = it.vEnd
	}
	// The next fetch shows again which transactions begin in the dropped batches.
	if p.walk.Open.Clear() {
		p.forgetOpen()
	}
}

// forgetOpen is called when it is not known which transactions are open at the next offset to fetch. To be safe, a transaction is assumed
// to be open up to the source's end offset in the next Fetch response.
//
// Any earlier transaction has ended by that offset. If one were still open, the last stable offset would be below the fetch offset, and
// applyFetchResponse rejects such a response.
func (p *Pipeline) forgetOpen() {
	p.walk.Open.Until = math.MaxInt64
	p.awaitsOpenUntil = true
}

func (p *Pipeline) vStart() int64 {
	if p.log == nil || p.log.Open() == nil {
		return 0
	}
	return p.log.Open().VStart
}

// enqueue queues a fetched chunk, and writes the source's offset and leader epoch into the header of its batch. It retains buf, which holds
// the batch. mu is held.
func (p *Pipeline) enqueue(c chunks.Chunk, buf *kconn.Buffer) error {
	it := &queueItem{base: c.Base, vEnd: c.Next, next: c.Next, count: c.Count, epoch: c.Epoch, maxTS: c.MaxTS, ready: true}
	if c.Batch == nil {
		// The chunk has no records to write, so it extends the previous item if that item has the same leader epoch.
		if n := len(p.queue); n > 0 && p.queue[n-1].epoch == c.Epoch {
			p.queue[n-1].next = c.Next
			p.queue[n-1].openAt = c.TxnOpen
			return nil
		}
		it.openAt = c.TxnOpen
		p.queue = append(p.queue, it)
		return nil
	}

	c.Stamp.Gen = p.gen
	c.Stamp.Hole = p.gathered.NextHole(c.Base, c.Count)
	it.batch = c.Batch
	it.size = c.Batch.Size()
	it.open = c.Stamp.Flags&epoch.FlagOpen != 0
	it.openAt = it.open
	it.logTime = c.Stamp.Flags&epoch.FlagLogAppend != 0
	if c.NeedsRecode {
		it.ready = false
	} else if err := c.Batch.WriteStamp(c.Stamp); err != nil {
		return err
	}

	buf.Retain()
	it.buf = buf
	p.queue = append(p.queue, it)
	p.queued += it.size
	if c.NeedsRecode {
		p.met.Slow.Inc()
		p.ws.recoder.submit(recodeJob{p: p, it: it, batch: c.Batch, stamp: c.Stamp, bufs: []*kconn.Buffer{buf}})
	}
	return nil
}

// advance moves the position, the next source offset to mirror, over the queue's first items if they need no write, such as markers. It
// does nothing after an error or during a write, because the position could then skip a batch that is never appended. mu is held.
func (p *Pipeline) advance() {
	moved := false
	for p.todo.err == nil && len(p.queue) > 0 && p.inflight == nil {
		it := p.queue[0]
		if it.batch != nil {
			break // Only the destination's response moves the position over a batch.
		}
		if !p.ensureEpochStored(it) {
			break // A leader epoch must be stored in the ledger before the position moves into that epoch.
		}
		p.tail.Position = it.next
		p.tail.Epoch = it.epoch
		p.tail.OpenAt = it.openAt
		p.pop()
		moved = true
	}
	if moved {
		p.publish()
		if p.replaceDue() {
			p.wake()
		}
	}
	if len(p.queue) == 0 && p.inflight == nil && p.drain {
		p.drain = false
	}
}

func (p *Pipeline) pop() {
	p.queued -= p.queue[0].size
	p.queue[0] = nil
	p.queue = p.queue[1:]
}

// ensureEpochStored reports whether the partition's ledger entry has the leader epoch of head, the queue's first item, as its newest epoch.
// If not, it wakes the partition's goroutine to store the epoch. It does so only once for each item, because repeated wake-ups would cut
// short the goroutine's back-off after a failed write to the ledger.
func (p *Pipeline) ensureEpochStored(head *queueItem) bool {
	if p.log.Chain.Newest() == head.epoch {
		p.todo.wokenFor = nil // the pointer would keep the batch's memory alive
		return true
	}
	if p.todo.wokenFor != head {
		p.todo.wokenFor = head
		p.wake()
	}
	return false
}

// takeBatch hands the next batch to a writer for the given broker. room is the number of bytes that are free in the writer's request.
// takeBatch returns false if no batch may be sent now. It locks mu.
func (p *Pipeline) takeBatch(broker int32, room int, now time.Time) (*queueItem, conns.Leader, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.maySend(broker, now) {
		return nil, conns.Leader{}, false
	}

	p.advance()
	if p.txns.buffer != nil {
		p.queueReleased()
		if !p.running || p.todo.err != nil {
			return nil, conns.Leader{}, false // A batch from the transaction buffer has halted the pipeline, or has made it fail.
		}
		p.advance()
	}

	if len(p.queue) == 0 {
		return nil, conns.Leader{}, false
	}
	it := p.queue[0]
	if it.err != nil {
		p.fail(it.err)
		return nil, conns.Leader{}, false
	}
	it.alone = p.oversized.times > 0 && p.oversized.base == it.base
	if it.alone && room < roomForOne {
		// A connection broke while this large batch was being sent, as happens when a request exceeds socket.request.max.bytes. So the
		// batch waits for a request of its own. Only an empty request offers roomForOne.
		return nil, conns.Leader{}, false
	}
	switch {
	case !it.ready:
		return nil, conns.Leader{}, false // The batch is still being re-encoded or merged.
	case it.size > room:
		return nil, conns.Leader{}, false // The batch doesn't fit into this request.
	case !p.ensureEpochStored(it):
		return nil, conns.Leader{}, false // A leader epoch must be stored in the ledger before its first batch is written.
	case p.producers.MustWait(it.vEnd):
		// A mirrored batch doesn't keep its producer id and sequence. So with zero_loss, the batch waits until they are stored in a
		// separate topic, the journal. Otherwise a crash could lose them, and the producer's retry after a failover would be written twice
		// (W3).
		return nil, conns.Leader{}, false
	}

	p.pop()
	if p.maxVisible >= 0 && it.vEnd > p.maxVisible {
		// Clients may read the batch as soon as the destination has it, even if the Produce response is lost (H12).
		p.raiseMaxVisible(p.epochsEnd(it))
	}
	p.inflight = it
	p.inflightBase = p.expected
	p.takenAt = now
	return it, p.dst, true
}

// maySend reports whether the pipeline may send any batch to a broker now. mu is held.
func (p *Pipeline) maySend(broker int32, now time.Time) bool {
	switch {
	case !p.running:
		return false // The pipeline is halted.
	case p.todo.err != nil:
		return false // The partition is about to fail, and an earlier batch may be missing.
	case p.inflight != nil:
		return false // A second batch could land although the one in flight has failed, and so leave a gap (M21).
	case p.replacingLog:
		return false // The log of a compacted partition is being replaced with its rebuilt copy, whose end must not move meanwhile.
	case p.uninspected != nil:
		// Somebody other than the mirror has written to the log. Compaction could keep those records and delete mirrored ones with the same
		// keys, so that must be checked first (H1).
		return false
	case p.dst.Broker != broker:
		return false // Another broker leads the partition.
	case now.Before(p.writeNotBefore):
		return false // The partition backs off after a refused write.
	case p.replaceDue():
		// The rebuilt copy of a compacted partition is ready to replace the old log. That can happen only while no write is in flight.
		return false
	}
	return true
}

// epochsEnd returns the end offset of the queued batches that follow the given item in the same leader epoch. takeBatch uses it to record,
// once for all of those batches, how far clients may have read. mu is held.
func (p *Pipeline) epochsEnd(it *queueItem) int64 {
	end := it.vEnd
	for _, next := range p.queue {
		if next.epoch != it.epoch {
			break
		}
		if next.batch != nil {
			end = next.vEnd
		}
	}
	return end
}
