package pipeline

import (
	"math"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/window"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Small batches are gathered, and then queued as one. Normally that happens at the end of each response. But a small response's batches
// linger while an earlier batch is still unwritten, as they do in a producer, and the next answers add to them. A single write
// then makes up for a pause of the destination. Each further write would add its round trip to the tail of the latency.

// gathering holds the batches between the end of the queue and walk.Position.
type gathering struct {
	// gathered outlasts an answer only while [Pipeline.awaitsWrite] holds. So a pipeline with an empty queue and no write in flight
	// has nothing gathered.
	gathered chunks.Run
	answers  []*kconn.Buffer // hold the gathered batches, in their order; each is retained
	skipped  chunks.Chunk    // offsets without a record behind the gathered batches, if its Next is above 0
}

// A lingering batch keeps its whole answer in memory. These limits keep a broker that hangs from taking the memory of the others.
const (
	lingerAnswers = 32
	lingerBytes   = 2 * trickleBytes
)

// tooMuchToLinger reports whether the answers have reached one of those limits.
func tooMuchToLinger(answers []*kconn.Buffer) bool {
	size := 0
	for _, buf := range answers {
		size += buf.Cap()
	}
	return len(answers) >= lingerAnswers || size >= lingerBytes
}

// awaitsWrite reports whether a batch before the gathered ones has yet to be confirmed. mu is held.
func (p *Pipeline) awaitsWrite() bool {
	return p.inflight != nil || slices.ContainsFunc(p.queue, func(it *item) bool { return it.batch != nil })
}

// beginGathering prepares for the batches of an answer. mu is held.
func (p *Pipeline) beginGathering(records []byte) {
	if p.trips[1] == 0 && p.ws.DestPool != nil { // nothing has been written yet
		if way := p.ws.DestPool.Way(); way > slowTrip {
			p.trips = [2]time.Duration{way, way}
			p.gathered.Eager = chunks.Compressed
		}
	}
	p.behind = batchesUpTo(records, p.stats.SourceEnd)
	p.merging = p.merges()
	p.gathered.ChainEnd = p.walk.ChainEnd
	p.gathered.Bound = 0
	if p.shadowing() {
		p.gathered.Bound = p.shown.VEnd // where a downstream mirror mostly stands
	}
	if first, _, err := protocol.NextBatch(records); err == nil && first.LogAppendTime() {
		p.gathered.Times = p.ws.SplitsTimes != nil && p.ws.SplitsTimes()
	}
}

// batchesUpTo estimates how many batches the source has from the first of records up to the offset end. It goes by several of them,
// because the first may be a marker before large batches.
func batchesUpTo(records []byte, end int64) int {
	const sample = 16
	var n, base, next int64
	for b := range window.Batches(records) {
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

// gather queues c, or holds it back to merge it with the following chunks. The caller must call endGathering after the
// last one. mu is held.
func (p *Pipeline) gather(c chunks.Chunk, buf *kconn.Buffer) error {
	p.gathered.Pressed = p.backlogged() && p.mayPress()
	// A chunk without a batch stands for markers or aborted records. While the partition lags, batches are merged across those (Pressed).
	// So the first such chunk after the gathered batches waits in p.skipped, because queueing it would end the merge.
	mergesAcross := p.gathered.Pressed && c.Batch == nil
	if mergesAcross && p.gathered.Size() > 0 && p.skipped.Next == 0 {
		p.skipped = c
		return nil
	}
	if !p.merging || p.unmerged || !p.gathered.Wants(c) {
		// The chunk is queued by itself. The gathered batches go first, because they have lower offsets.
		if err := p.flush(); err != nil {
			return err
		}
		return p.enqueue(c, buf)
	}

	ok, sparse := p.gathered.Joins(c, p.compacted)
	if !ok {
		if err := p.flush(); err != nil {
			return err
		}
		sparse = chunks.Holed(c)
	}
	p.gathered.Add(c, sparse)
	if !slices.Contains(p.answers, buf) {
		buf.Retain()
		p.answers = append(p.answers, buf)
	}
	p.skipped = chunks.Chunk{}
	return nil
}

// flush queues what is gathered. mu is held.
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
	buf := p.answers[0]
	c, batches := p.gathered.Take()
	if batches == nil {
		return p.enqueue(c, buf)
	}
	open := c.Stamp.Flags&epoch.FlagOpen != 0
	it := &item{
		batch: c.Batch, // a placeholder until the merge, because nil would mean offsets to skip
		base:  c.Base, vEnd: c.Next, next: c.Next, count: c.Count, epoch: c.Epoch, maxTS: c.MaxTS,
		open: open, openAt: open, size: size, merged: len(batches), buf: buf,
	}
	c.Stamp.Gen = p.gen
	c.Stamp.Hole = p.gathered.Hole(it.base, it.count)
	buf.Retain()
	p.queue = append(p.queue, it)
	p.queued += size
	p.met.Merged.Add(float64(len(batches)))
	p.ws.slow.submit(slowJob{
		p:       p,
		it:      it,
		merge:   batches,
		stamp:   c.Stamp,
		bufs:    slices.Clone(p.answers),
		trickle: p.trickle.holdFor(p.ws.slow),
	})
	return nil
}

// endGathering follows the last chunk of an answer. mu is held.
func (p *Pipeline) endGathering() error {
	// Only the batches of a small response (trickle) may linger. Those of a source with transactions (txns.window) are queued at once,
	// and so are those that offsets without a record follow (skipped).
	mayLinger := p.trickle != nil && p.txns.window == nil && p.skipped.Next == 0
	if mayLinger && p.awaitsWrite() && !tooMuchToLinger(p.answers) {
		return nil // They have to wait for an earlier write anyway, and the next responses can add to them meanwhile.
	}
	return p.flush()
}

// endLinger queues the batches that have waited for the write which was just confirmed. mu is held.
func (p *Pipeline) endLinger() {
	if p.gathered.Size() == 0 || p.awaitsWrite() {
		return
	}
	if err := p.flush(); err != nil {
		p.unprepared(p.tail.Position, err)
	}
	p.walk.ChainEnd = p.gathered.ChainEnd
}

// unprepared fails the partition for a batch that can't be queued. mu is held.
func (p *Pipeline) unprepared(offset int64, err error) {
	p.fail(fault.ForGood(fault.SourceData, "the source's batch at offset %d can't be prepared for the destination: %w", offset, err))
}

// dropGathered forgets the gathered batches, and releases their answers. mu is held.
func (p *Pipeline) dropGathered() {
	p.gathered.Clear()
	for _, buf := range p.answers {
		buf.Release()
	}
	clear(p.answers)
	p.answers = p.answers[:0]
}
