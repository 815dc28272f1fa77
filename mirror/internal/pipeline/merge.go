package pipeline

import (
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kconn"
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
)

// merges reports whether batches may be merged. There are two exceptions apart from KeepBatches. After an unclean
// election on the source, a cut inside a merged batch would hide its earlier records until they are mirrored again. And
// in a shadow, a downstream mirror that stands between two merged batches would have to go back to the first, because a
// batch can only be appended whole (F8). mu is held.
func (p *Pipeline) merges() bool {
	return !p.ws.Tuning.KeepBatches && !p.ws.Unclean(p.topic) && !p.shadowing()
}

// Merges reports whether batches that the owner appends may be merged.
func (p *Pipeline) Merges() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.merges() && !p.unmerged
}

// longQueue is the number of batches whose round trips take longer than fetching them again.
const longQueue = 64

// mergeFor takes in how slow the destination is. Batches are merged as they are fetched, so those of the first answers
// are not. A long queue of them is fetched again. That happens only once, because the source's traffic may cost money.
// mu is held.
func (p *Pipeline) mergeFor(eager chunks.Eagerness) {
	p.gathered.Eager = eager
	if eager < chunks.Compressed || p.refetched || len(p.queue) < longQueue || !p.merging || p.unmerged || p.txns.window != nil {
		return
	}
	if it := p.queue[0]; it.ready && it.merged == 0 && p.gathered.Wants(chunks.Chunk{Batch: it.batch}) {
		p.refetched = true
		p.dropQueue()
	}
}

// gather queues c, or holds it back to merge it with the following chunks. The caller must call flush after the last
// one. mu is held.
func (p *Pipeline) gather(c chunks.Chunk, buf *kconn.Buffer) error {
	if !p.merging || p.unmerged || !p.gathered.Wants(c) {
		if err := p.flush(buf); err != nil {
			return err
		}
		return p.enqueue(c, buf)
	}
	ok, sparse := p.gathered.Joins(c, p.compacted)
	if !ok {
		if err := p.flush(buf); err != nil {
			return err
		}
		sparse = chunks.Holed(c)
	}
	p.gathered.Add(c, sparse)
	return nil
}

// flush queues what is gathered. mu is held.
func (p *Pipeline) flush(buf *kconn.Buffer) error {
	if p.gathered.Size() == 0 {
		return nil
	}
	size := p.gathered.Size()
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
	c.Stamp.Gen, c.Stamp.Hole = p.gen, p.gathered.Hole(it.base, it.count)
	buf.Retain()
	p.queue = append(p.queue, it)
	p.queued += size
	p.met.Merged.Add(float64(len(batches)))
	p.ws.slow.submit(slowJob{p: p, it: it, merge: batches, stamp: c.Stamp, buf: buf})
	return nil
}

// keepBatches turns merging off after an error, which one batch or their combined size may have caused. They are then
// written one by one, so that an error names the right batch. If it was a large merged batch, smaller ones are tried first.
// No queued batch has been appended. mu is held.
func (p *Pipeline) keepBatches(it *item, err error) {
	defer p.dropQueue()
	if it.size > chunks.MergeMax && !p.gathered.Modest {
		p.gathered.Modest = true
		return
	}
	p.unmerged = true
	p.slog.Warn("small batches of this partition are no longer merged", "err", err)
}
