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

// queuing holds the batches between the fetch and the write.
type queuing struct {
	gathering
	// queue covers the source offsets from the end of the batch in flight, or else from the tail, up to the gathered batches.
	queue      []*item
	queued     int              // bytes
	refillAt   int              // if above 0, the queue was full, and writes wake the fetcher only once it is down to this size
	walk       chunks.Cursor    // where the queue and the gathered batches end
	setOpen    bool             // walk.Open.Until waits for a first high watermark
	merging    bool             // merging is allowed for the newest answer
	unmerged   bool             // merging has failed here, and stays off
	refetched  bool             // see mergeFor
	regathered bool             // the same
	coming     int              // how many batches a window has released into the answer that is taken in
	behind     int              // about how many the source has from that answer on
	trips      [2]time.Duration // what the last two writes took
	takenAt    time.Time        // when the batch in flight was handed to its writer
}

// item is an entry of a partition's queue. It is a batch to write or, if batch is nil, a range of source offsets that
// only moves the position.
type item struct {
	batch   protocol.Batch // stamped when ready
	buf     *kconn.Buffer  // holds batch
	ready   bool           // stamped, or nothing to stamp
	base    int64          // the first source offset
	vEnd    int64          // the source offset after the batch
	next    int64          // vEnd, or the end of the skipped offsets that follow
	count   int64
	epoch   int32
	open    bool // a source transaction is open at vEnd
	openAt  bool // the same at next, after any skipped markers
	maxTS   int64
	size    int
	dropped bool  // no longer in the queue: the slow path's result isn't wanted
	err     error // from the slow path; fails the partition when the item reaches the head
	alone   bool  // must be the only batch of its request
	logTime bool  // it has LogAppendTime
	merged  int   // how many source batches were merged into it, or 0
}

func (it *item) free() {
	if it.buf != nil {
		it.buf.Release()
		it.buf = nil
	}
}

// recents is a sample of the most recently confirmed tails. If the destination loses the newest batches, recovery reads
// forward from one of them.
type recents struct{ l []destlog.Tail }

const (
	recentMax   = 64
	recentEvery = 250 // ms
)

func (r *recents) add(t destlog.Tail) {
	if n := len(r.l); n > 0 && t.At-r.l[n-1].At < recentEvery && t.At >= r.l[n-1].At {
		return
	}
	if len(r.l) == recentMax {
		copy(r.l, r.l[1:])
		r.l = r.l[:recentMax-1]
	}
	r.l = append(r.l, t)
}

// dropFrom forgets the tails above physical offset p.
func (r *recents) dropFrom(p int64) {
	for len(r.l) > 0 && r.l[len(r.l)-1].P > p {
		r.l = r.l[:len(r.l)-1]
	}
}

func (r *recents) list() []destlog.Tail { return append([]destlog.Tail(nil), r.l...) }

// dropQueue empties the queue. The next fetch begins at the confirmed position, or after the batch in flight. mu is
// held.
func (p *Pipeline) dropQueue() {
	for _, it := range p.queue {
		it.dropped = true
		it.free()
	}
	clear(p.queue)
	p.dropGathered()
	p.queue = p.queue[:0]
	p.queued = 0
	p.todo.told = nil
	p.token++
	if it := p.inflight; it == nil {
		p.walk.Position = p.tail.Position
		p.walk.Epoch = p.tail.Epoch
		p.walk.ChainEnd = p.tail.ChainEnd
		if p.tail.Gen != p.gen { // this generation has no live batch yet
			p.walk.ChainEnd = p.vStart()
		}
		p.walk.Floor = max(p.tail.VEnd, p.vStart())
	} else {
		p.walk.Position = it.next
		p.walk.Epoch = it.epoch
		p.walk.ChainEnd = it.base + it.count
		p.walk.Floor = it.vEnd
	}
	// The next fetch shows again which transactions begin in the dropped batches.
	if p.walk.Open.Clear() {
		p.forgetOpen()
	}
}

// forgetOpen treats the transactions before the walk's position as unknown. Every batch then counts as inside a
// transaction, up to the source's end in the next answer. That is enough, because took accepts no answer whose last
// stable offset is below the position. All earlier transactions thus have their markers below that end.
func (p *Pipeline) forgetOpen() {
	p.walk.Open.Until = math.MaxInt64
	p.setOpen = true
}

func (p *Pipeline) vStart() int64 {
	if p.log == nil || p.log.Open() == nil {
		return 0
	}
	return p.log.Open().VStart
}

// enqueue stamps and queues a fetched chunk, and retains buf for its batch. mu is held.
func (p *Pipeline) enqueue(c chunks.Chunk, buf *kconn.Buffer) error {
	it := &item{base: c.Base, vEnd: c.Next, next: c.Next, count: c.Count, epoch: c.Epoch, maxTS: c.MaxTS, ready: true}
	if c.Batch == nil {
		// The chunk only moves the position, so it extends the previous item of the same epoch.
		if n := len(p.queue); n > 0 && p.queue[n-1].epoch == c.Epoch {
			p.queue[n-1].next = c.Next
			p.queue[n-1].openAt = c.Open
			return nil
		}
		it.openAt = c.Open
		p.queue = append(p.queue, it)
		return nil
	}

	c.Stamp.Gen = p.gen
	c.Stamp.Hole = p.gathered.Hole(c.Base, c.Count)
	it.batch = c.Batch
	it.size = c.Batch.Size()
	it.open = c.Stamp.Flags&epoch.FlagOpen != 0
	it.openAt = it.open
	it.logTime = c.Stamp.Flags&epoch.FlagLogAppend != 0
	if c.Slow {
		it.ready = false
	} else if err := c.Batch.WriteStamp(c.Stamp); err != nil {
		return err
	}

	buf.Retain()
	it.buf = buf
	p.queue = append(p.queue, it)
	p.queued += it.size
	if c.Slow {
		p.met.Slow.Inc()
		p.ws.slow.submit(slowJob{p: p, it: it, batch: c.Batch, stamp: c.Stamp, bufs: []*kconn.Buffer{buf}})
	}
	return nil
}

// advance moves the position, the next source offset to mirror, over the items at the head of the queue that need no write, such as
// markers. It does nothing after an error or during a write, because it could pass a batch that never arrives. mu is held.
func (p *Pipeline) advance() {
	moved := false
	for p.todo.err == nil && len(p.queue) > 0 && p.inflight == nil {
		it := p.queue[0]
		if it.batch != nil {
			break // Only the destination's response moves the position over a batch.
		}
		if !p.knownEpoch(it) {
			break // The ledger must name a leader epoch before the position moves into it.
		}
		p.tail.Position = it.next
		p.tail.Epoch = it.epoch
		p.tail.OpenAt = it.openAt
		p.pop()
		moved = true
	}
	if moved {
		p.publish()
		if p.switchDue() {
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

// knownEpoch reports whether head's epoch is the newest in the ledger's chain. If not, it wakes the owner to add
// it. It does so only once for each head, so that the owner can pause after a failed ledger write.
func (p *Pipeline) knownEpoch(head *item) bool {
	if p.log.Chain.Newest() == head.epoch {
		p.todo.told = nil // the pointer would keep the batch's memory alive
		return true
	}
	if p.todo.told != head {
		p.todo.told = head
		p.wake()
	}
	return false
}

// take hands the next batch to the writer for broker, whose request has room for so many bytes. It returns false if none may be sent
// now. It locks mu.
func (p *Pipeline) take(broker int32, room int, now time.Time) (*item, conns.Leader, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.maySend(broker, now) {
		return nil, conns.Leader{}, false
	}

	p.advance()
	if p.txns.window != nil {
		p.queueReleased()
		if !p.flowing || p.todo.err != nil {
			return nil, conns.Leader{}, false // A batch from the window has halted the pipeline, or has made it fail.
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
	it.alone = p.cutOff.times > 0 && p.cutOff.base == it.base
	if it.alone && room < roomForOne {
		// A connection has broken while this large batch was sent (cutOff), as happens when a request exceeds socket.request.max.bytes.
		// So it waits for a request of its own. Only an empty request offers roomForOne.
		return nil, conns.Leader{}, false
	}
	switch {
	case !it.ready:
		return nil, conns.Leader{}, false // The batch is still being re-encoded or merged.
	case it.size > room:
		return nil, conns.Leader{}, false // It doesn't fit into this request.
	case !p.knownEpoch(it):
		return nil, conns.Leader{}, false // The ledger must name a leader epoch before its first batch is written.
	case p.producers.Holds(it.vEnd):
		// With zero_loss, the batch's producer id and sequence are stored on the destination first. Otherwise a crash could lose them,
		// and the producer's retry after a failover would be written twice (W3).
		return nil, conns.Leader{}, false
	}

	p.pop()
	if p.mayShow >= 0 && it.vEnd > p.mayShow {
		// Readers may see the batch as soon as the destination has it, even if its response is lost (H12).
		p.mayHaveShown(p.epochsEnd(it))
	}
	p.inflight = it
	p.sentAt = p.expected
	p.takenAt = now
	return it, p.dst, true
}

// maySend reports whether the pipeline may send any batch to a broker now. mu is held.
func (p *Pipeline) maySend(broker int32, now time.Time) bool {
	switch {
	case !p.flowing:
		return false // The pipeline is halted.
	case p.todo.err != nil:
		return false // The partition is about to fail, and an earlier batch may be missing.
	case p.inflight != nil:
		return false // A second batch could land although the one in flight has failed, and so leave a gap (M21).
	case p.switches:
		return false // The log of a compacted partition is being replaced with its rebuilt copy, whose end must stand still.
	case p.suspect != nil:
		return false // Another writer's records must be inspected first, because compaction may keep them in place of mirrored ones (H1).
	case p.dst.Broker != broker:
		return false // Another broker leads the partition.
	case now.Before(p.writeWait):
		return false // The partition backs off after a refused write.
	case p.switchDue():
		return false // The rebuilt copy is ready to replace the log, which it can only while no write is in flight.
	}
	return true
}

// epochsEnd returns the end of the queued batches that follow the item in the same epoch, so that take publishes once
// for all of them. mu is held.
func (p *Pipeline) epochsEnd(it *item) int64 {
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
