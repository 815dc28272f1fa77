package mirror

import (
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kconn"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Small adjacent batches of one answer are written as one batch (protocol.Recoder.Merge). A partition has only one
// unacknowledged batch (M21), so each small one would cost a round trip. When the mirror has caught up, an answer
// brings one batch, and nothing is merged.
//
// Batches are merged only if one stamp can describe them: they have the same leader epoch and flags, and no hole
// between them. A later cut goes down to the base of the merged batch, and the records from there on are fetched again.
//
// Batches with holes inside must be re-encoded anyway, so they are also merged across the holes between them
// (protocol.Recoder.MergeSparse). On compacted topics, where holes are common, that applies to all small batches.
const (
	// mergeSmall is the size above which copying a batch costs more than its round trip.
	mergeSmall = 64 << 10
	// mergeSmallCompressed is lower, because the records must be compressed again.
	mergeSmallCompressed = 16 << 10
	// mergeMax is how large a merged batch may get, before compression; below
	// the 1 MiB that topics take by default.
	mergeMax = 512 << 10
	// mergeSpan is how many source offsets a merged batch may span. A reader of any one of them has to fetch the whole
	// batch.
	mergeSpan = 1 << 20
)

// roundTrips is the mean time that a writer's requests take beyond moving their bytes.
type roundTrips struct{ mean time.Duration }

const (
	// slowTrip is the mean above which a destination counts as slow, because its brokers are busy or wait for replicas.
	// Round trips then limit a partition's throughput, and copying a batch takes a small part of one.
	slowTrip = 2 * time.Millisecond
	// perByte stands for 500 MB/s. Merging saves none of that time.
	perByte = 2 * time.Nanosecond
	// fewBatches in a request still gain by merging, about a fifth on a busy machine. Each further one makes the round
	// trip count for less: with 100 partitions, merging takes 1.7 times the CPU and gains nothing.
	fewBatches = 4
)

// add takes in a request of size bytes. A single pause, such as for a broker's garbage collection, counts for little.
func (r *roundTrips) add(took time.Duration, size, batches int) {
	trip := max(took-time.Duration(size)*perByte, 0) / time.Duration(1+max(batches-fewBatches, 0))
	r.mean += (min(trip, 5*slowTrip) - r.mean) / 16
}

func (r *roundTrips) slow() bool { return r.mean > slowTrip }

// mergeRun collects the batches of an answer that will be merged into one.
type mergeRun struct {
	on     bool // merging is allowed for this answer
	eager  bool // the destination is slow, so larger batches are merged too
	list   []chunk
	size   int
	sparse bool // some of list have holes inside, or between them
	// chainEnd is the base of the newest queued batch plus its number of records. The next batch's hole counts from
	// there.
	chainEnd int64
}

// joins reports whether c can be merged with the gathered batches, and whether the result has holes. compacted allows
// holes between batches that have none inside.
func (r *mergeRun) joins(c chunk, compacted bool) (ok, sparse bool) {
	n := len(r.list)
	if n == 0 {
		return true, holed(c)
	}
	first, last := r.list[0], r.list[n-1]
	switch {
	case r.size+c.batch.Size() > mergeMax || last.epoch != c.epoch || (last.stamp.Flags^c.stamp.Flags)&^epoch.FlagRenumbered != 0:
		return false, false
	case !r.sparse && last.batch.MergesWith(c.batch):
		return true, false
	}
	return (r.sparse || holed(c) || compacted) && c.next-first.base <= mergeSpan && last.batch.JoinsWith(c.batch), true
}

// add gathers c. sparse is what joins has said.
func (r *mergeRun) add(c chunk, sparse bool) {
	r.list, r.size, r.sparse = append(r.list, c), r.size+c.batch.Size(), sparse
}

// take empties the run and returns it as one chunk. parts are the batches that have
// to be merged for that, or nil if there is only one.
func (r *mergeRun) take() (all chunk, parts []protocol.Batch) {
	if all = r.list[0]; len(r.list) > 1 {
		parts = append(make([]protocol.Batch, 0, len(r.list)), all.batch)
	}
	for _, c := range r.list[1:] {
		parts = append(parts, c.batch)
		all.next, all.count, all.maxTS = c.next, all.count+c.count, max(all.maxTS, c.maxTS)
	}
	if r.sparse {
		all.stamp.Flags |= epoch.FlagRenumbered
	}
	clear(r.list)
	r.list, r.size, r.sparse = r.list[:0], 0, false
	return all, parts
}

// holed reports whether records are missing inside c.
func holed(c chunk) bool { return c.stamp.Flags&epoch.FlagRenumbered != 0 }

// hole returns the stamp's hole field for the next batch, which has count records at base, and advances chainEnd.
func (r *mergeRun) hole(base, count int64) uint8 {
	h := hole(base - r.chainEnd)
	r.chainEnd = base + count
	return h
}

// small reports whether c is worth merging.
func small(c chunk) bool { return mergeable(c, mergeSmall) }

// wants is like small, but considers how slow the destination is.
func (r *mergeRun) wants(c chunk) bool { return small(c) || r.eager && mergeable(c, mergeMax/2) }

// mergeable takes the size limit for an uncompressed batch.
func mergeable(c chunk, most int) bool {
	if c.batch == nil || c.batch.HasDeleteHorizon() || c.batch.LogAppendTime() {
		return false
	}
	if c.batch.Codec() == protocol.CodecNone {
		return c.batch.Size() <= most
	}
	return c.batch.Size() <= mergeSmallCompressed
}

// merges reports whether batches may be merged. There are two exceptions apart from KeepBatches. After an unclean
// election on the source, a cut inside a merged batch would hide its earlier records until they are mirrored again. And
// in a shadow, a downstream mirror that stands between two merged batches would have to go back to the first (F8). mu
// is held.
func (p *pipeline) merges() bool {
	return !p.eng.Tuning.KeepBatches && !p.eng.Unclean(p.topic) && !p.shadowing()
}

// gather queues c, or holds it back to merge it with the following chunks. The caller must call flush after the last
// one. mu is held.
func (p *pipeline) gather(c chunk, buf *kconn.Buffer) error {
	if !p.gathered.on || p.unmerged || !p.gathered.wants(c) {
		if err := p.flush(buf); err != nil {
			return err
		}
		return p.enqueue(c, buf)
	}
	ok, sparse := p.gathered.joins(c, p.compacted)
	if !ok {
		if err := p.flush(buf); err != nil {
			return err
		}
		sparse = holed(c)
	}
	p.gathered.add(c, sparse)
	return nil
}

// flush queues what is gathered. mu is held.
func (p *pipeline) flush(buf *kconn.Buffer) error {
	if len(p.gathered.list) == 0 {
		return nil
	}
	size := p.gathered.size
	c, batches := p.gathered.take()
	if batches == nil {
		return p.enqueue(c, buf)
	}
	open := c.stamp.Flags&epoch.FlagOpen != 0
	it := &item{
		batch: c.batch, // a placeholder until the merge, because nil would mean offsets to skip
		base:  c.base, vEnd: c.next, next: c.next, count: c.count, epoch: c.epoch, maxTS: c.maxTS,
		open: open, openAt: open, size: size, merged: len(batches), buf: buf,
	}
	c.stamp.Gen, c.stamp.Hole = p.gen, p.gathered.hole(it.base, it.count)
	buf.Retain()
	p.queue = append(p.queue, it)
	p.queued += size
	p.met.merged.Add(float64(len(batches)))
	p.eng.slow.submit(slowJob{p: p.of, it: it, merge: batches, stamp: c.stamp, buf: buf})
	return nil
}

// keepBatches turns merging off after an error, which one batch or their combined size may have caused. They are then
// written one by one, so that an error names the right batch. No queued batch has been appended. mu is held.
func (p *pipeline) keepBatches(err error) {
	p.unmerged = true
	p.slog.Warn("small batches of this partition are no longer merged", "err", err)
	p.dropQueue()
}
