package pipeline

import (
	"math"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/txnbuffer"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Small fetched batches are gathered, and then queued for writing as one merged batch. Normally that happens at the end of each Fetch
// response. But while an earlier batch is still unwritten, the batches of a small response linger, as in a Kafka producer, and are merged
// with those of the next responses. So if the destination stalls, one write is enough to catch up afterwards. Several writes would each add
// a round trip to the tail latency.

// mergeState holds a partition's small fetched batches while they are being gathered to be merged into one batch. They come after the last
// batch in the write queue, and end at walk.Position.
type mergeState struct {
	// gathered holds the batches that are to be merged into one. It keeps them beyond the end of a Fetch response only while an earlier
	// batch is queued or in flight.
	gathered chunks.Merger
	// sizes is nil until a merged batch of the partition has been too large without compression. That is rare, and measuring costs CPU.
	sizes        *chunks.Sizer
	responseBufs []*kconn.Buffer // the retained buffers that contain the gathered batches, in order
	// skipped is a range of offsets without records that follows the gathered batches. It is unset if its Next is 0.
	skipped chunks.Chunk
}

// A batch that waits to be merged keeps its whole Fetch response in memory. These constants limit the number and the total size of such
// responses for one partition. Otherwise the partitions of a hanging destination broker could use up the other partitions' memory.
const (
	lingerResponses = 32
	lingerBytes     = 2 * smallResponseBytes
)

// tooMuchToLinger reports whether the responses have reached lingerResponses or lingerBytes.
func tooMuchToLinger(responses []*kconn.Buffer) bool {
	size := 0
	for _, buf := range responses {
		size += buf.Cap()
	}
	return len(responses) >= lingerResponses || size >= lingerBytes
}

// awaitsWrite reports whether any batch is in the write queue or in flight. Batches that still wait to be merged don't count. mu is held.
func (p *Pipeline) awaitsWrite() bool {
	return p.inflight != nil || slices.ContainsFunc(p.queue, func(it *queueItem) bool { return it.batch != nil })
}

// beginGathering prepares for merging the batches of a response. mu is held.
func (p *Pipeline) beginGathering(records []byte) {
	if p.writeTimes[1] == 0 && p.ws.DestPool != nil { // nothing has been written yet
		if rtt := p.ws.DestPool.RoundTrip(); rtt > slowTrip {
			p.writeTimes = [2]time.Duration{rtt, rtt}
			p.gathered.Eager = chunks.Compressed
		}
	}
	p.sourceBatches = batchesUpTo(records, p.stats.SourceEnd)
	p.merging = p.merges()
	p.gathered.HoleBase = p.walk.HoleBase
	p.gathered.Boundary = 0
	if p.rebuilding() {
		// The compacted partition is being written a second time. Another mirror may copy from this cluster, and has most likely reached
		// the end of the first copy. No batches are merged across that offset, because a mirror can't resume in the middle of a batch.
		p.gathered.Boundary = p.visibleTail.VEnd
	}
	if first, _, err := protocol.NextBatch(records); err == nil && first.LogAppendTime() {
		p.gathered.MergeAppendTimes = p.ws.SplitsTimes != nil && p.ws.SplitsTimes()
	}
}

// batchesUpTo estimates how many batches the source has between the first batch in records and the offset end. The estimate uses several
// batches, because the first may be a marker that precedes large batches.
func batchesUpTo(records []byte, end int64) int {
	const sample = 16
	var n, base, next int64
	for b := range txnbuffer.Batches(records) {
		if n == 0 {
			base = b.BaseOffset()
		}
		n++
		next = b.NextOffset()
		if n == sample {
			break
		}
	}
	return int(min(float64(max(end-base, 0))*float64(n)/float64(max(next-base, 1)), math.MaxInt16))
}

// gather queues c, or keeps c to merge it with the following chunks. The caller must call endGathering after the last chunk. mu is held.
func (p *Pipeline) gather(c chunks.Chunk, buf *kconn.Buffer) error {
	p.gathered.Backlogged = p.backlogged() && p.mayMergeAcrossHoles()
	// If c has no batch, it stands for markers or aborted records. Queueing c would end the current merge, but a lagging partition should
	// merge across such offsets. So c is set aside in p.skipped, which has room for one.
	mergesAcross := p.gathered.Backlogged && c.Batch == nil
	if mergesAcross && p.gathered.Size() > 0 && p.skipped.Next == 0 {
		p.skipped = c
		return nil
	}
	if !p.merging || p.mergeFailed || !p.gathered.WorthMerging(c) {
		// The chunk is queued by itself. The gathered batches go first, because they have lower offsets.
		if err := p.flush(); err != nil {
			return err
		}
		return p.enqueue(c, buf)
	}

	ok, sparse := p.gathered.CanAdd(&c, p.compacted, p.sizes)
	if !ok {
		if err := p.flush(); err != nil {
			return err
		}
		sparse = chunks.HasHoles(c)
	}
	p.gathered.Add(c, sparse)
	if !slices.Contains(p.responseBufs, buf) {
		buf.Retain()
		p.responseBufs = append(p.responseBufs, buf)
	}
	p.skipped = chunks.Chunk{}
	return nil
}

// flush merges the batches that were collected for merging, and adds the result to the write queue. If markers or aborted records follow
// those batches, flush also queues their offsets, so that mirroring moves past them. mu is held.
func (p *Pipeline) flush() error {
	skipped := p.skipped
	p.skipped = chunks.Chunk{}
	if err := p.flushBatches(); err != nil || skipped.Next == 0 {
		return err
	}
	return p.enqueue(skipped, nil)
}

func (p *Pipeline) flushBatches() error {
	if p.gathered.Size() == 0 {
		return nil
	}
	defer p.dropGathered()
	size := p.gathered.Size()
	buf := p.responseBufs[0]
	c, batches := p.gathered.Take()
	if batches == nil {
		return p.enqueue(c, buf)
	}
	open := c.Stamp.Flags&epoch.FlagOpen != 0
	it := &queueItem{
		// This is a placeholder until the merged batch is built. It can't be nil, which marks an item without records.
		batch: c.Batch,
		base:  c.Base, vEnd: c.Next, next: c.Next, count: c.Count, epoch: c.Epoch, maxTS: c.MaxTS,
		open: open, openAt: open, size: size, merged: len(batches), buf: buf,
	}
	c.Stamp.Gen = p.gen
	c.Stamp.Hole = p.gathered.NextHole(it.base, it.count)
	buf.Retain()
	p.queue = append(p.queue, it)
	p.queued += size
	p.met.Merged.Add(float64(len(batches)))
	p.ws.recoder.submit(recodeJob{
		p:             p,
		it:            it,
		merge:         batches,
		stamp:         c.Stamp,
		bufs:          slices.Clone(p.responseBufs),
		smallResponse: p.smallResponse.retainForMerge(p.ws.recoder),
	})
	return nil
}

// endGathering is called at the end of a partition's part of a Fetch response. It merges the small batches that were collected, and queues
// the result for writing. If the batches may wait for the next response, it does nothing. mu is held.
func (p *Pipeline) endGathering() error {
	// The batches may wait for the next response, to be merged with its batches, only if this response is small. They never wait if the
	// source has transactions, or if markers or aborted records follow them.
	mayLinger := p.smallResponse != nil && p.txns.buffer == nil && p.skipped.Next == 0
	if mayLinger && p.awaitsWrite() && !tooMuchToLinger(p.responseBufs) {
		return nil // The batches must wait for an earlier write anyway, and the next responses can add to them meanwhile.
	}
	return p.flush()
}

// endLinger is called when a write was acknowledged. Small batches may have been collected for merging during that write. If no earlier
// batch is left to write, endLinger merges them and adds the result to the write queue. mu is held.
func (p *Pipeline) endLinger() {
	if p.gathered.Size() == 0 || p.awaitsWrite() {
		return
	}
	if err := p.flush(); err != nil {
		p.failUnqueueable(p.tail.Position, err)
	}
	p.walk.HoleBase = p.gathered.HoleBase
}

// failUnqueueable fails the partition because of a batch that can't be queued. mu is held.
func (p *Pipeline) failUnqueueable(offset int64, err error) {
	p.fail(fault.NewPermanent(fault.SourceData, "the source's batch at offset %d can't be prepared for the destination: %w", offset, err))
}

// dropGathered forgets the gathered batches, and releases their buffers. mu is held.
func (p *Pipeline) dropGathered() {
	p.gathered.Clear()
	for _, buf := range p.responseBufs {
		buf.Release()
	}
	clear(p.responseBufs)
	p.responseBufs = p.responseBufs[:0]
}
