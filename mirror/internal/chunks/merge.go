package chunks

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Small adjacent batches are written as one batch (protocol.Recoder.MergeAs). A partition has only one
// unacknowledged batch (M21), so each small one would cost a round trip. When the mirror has caught up, an answer
// brings one batch, and nothing is merged.
//
// Batches are merged only if one stamp can describe them: they have the same leader epoch and flags, and no hole
// between them. A later cut goes down to the base of the merged batch, and the records from there on are fetched again.
//
// Batches with holes inside must be re-encoded anyway, so they are also merged across the holes between them
// (protocol.Recoder.MergeSparseAs). On compacted topics, where holes are common, that applies to all small batches. Elsewhere
// it does only in a pressed run, because each record then gets a header, which the proxy must take off again.
//
// Neighbours may have different codecs, since librdkafka doesn't compress a batch that would not shrink.
const (
	// mergeSmall is the size above which copying a batch costs more than its round trip.
	mergeSmall = 64 << 10
	// mergeSmallCompressed is lower, because the records must be compressed again.
	mergeSmallCompressed = 16 << 10
	// MergeMax is the size of the source's batches that are merged into one. Topics take 1 MiB by default.
	MergeMax = 512 << 10
	// MergeMaxFar replaces it where round trips limit a partition. It leaves an eighth for the merged batch to grow.
	MergeMaxFar = 896 << 10
	// MergeOffsets is how many source offsets a merged batch may cover. A reader of any one of them has to fetch the whole
	// batch.
	MergeOffsets = 1 << 20
)

// Eagerness says which batches are worth merging. It rises with the time that the destination takes for a request.
type Eagerness uint8

// Each level includes those before it.
const (
	OnlySmall    Eagerness = iota
	Uncompressed           // up to half of MergeMax, and into larger ones
	Compressed             // the same, unless the codec is gzip, which takes longer than a round trip
)

// Run collects the batches that will be merged into one.
type Run struct {
	Eager Eagerness
	// Modest keeps to MergeMax however eager the run is.
	Modest bool
	// Pressed merges across holes and across the ends of transactions.
	Pressed bool
	// Times lets a pressed run merge batches with LogAppendTime. Proxies of 0.4 and older would show one time for all.
	Times bool
	// Bound is an offset across which nothing is merged.
	Bound   int64
	list    []Chunk
	codec   protocol.Codec // of the result
	largest int            // the size of the largest in list
	size    int
	sparse  bool // some of list have holes inside, or between them
	// ChainEnd is the base of the newest queued batch plus its number of records. The next batch's hole counts from
	// there.
	ChainEnd int64
}

// Joins reports whether c can be merged with the gathered batches (ok), and whether the result has holes (sparse). compacted allows holes
// between batches that have none inside.
func (r *Run) Joins(c Chunk, compacted bool) (ok, sparse bool) {
	n := len(r.list)
	if n == 0 {
		return true, Holed(c)
	}
	first, last := r.list[0], r.list[n-1]
	differ := (last.Stamp.Flags ^ c.Stamp.Flags) &^ epoch.FlagRenumbered
	if r.Pressed {
		differ &^= epoch.FlagOpen
	}
	switch codec := c.Batch.Codec(); {
	case r.size+c.Batch.Size() > r.most():
		return false, false // The merged batch would be too large.
	case last.Epoch != c.Epoch || differ != 0:
		// The merged batch's header has room for only one of the source's leader epochs, and one set of flags (its stamp).
		return false, false
	case first.Base < r.Bound && c.Base >= r.Bound:
		return false, false // The caller needs a batch to end at Bound.
	case codec != r.codec && !worthMerging(stronger(r.codec, codec), max(r.largest, c.Batch.Size()), r.Eager):
		return false, false // The batches are too large to be worth compressing with the stronger of the two codecs.
	case !r.sparse && last.Batch.Adjoins(c.Batch):
		return true, false // The offsets of c follow without a gap, so the merged batch has no holes.
	}

	// The merged batch would have holes. Its records must then be renumbered, and each gets a header with its source offset. That costs
	// nothing more if some of the batches have holes already.
	renumberedAnyway := r.sparse || Holed(c)
	if !renumberedAnyway && !compacted && !r.Pressed {
		return false, true // Those headers are worth it only on a compacted topic, or when the mirror has a backlog (Pressed).
	}
	if c.Next-first.Base > MergeOffsets {
		return false, true // It would cover too many offsets, and a reader of any of them must fetch the whole batch.
	}
	// The two batches must also be in order and fit to be rewritten. Either both have LogAppendTime, or neither.
	return last.Batch.Precedes(c.Batch) || last.Batch.PrecedesAppended(c.Batch), true
}

// stronger returns the codec that compresses better. With the other one, a merged batch could outgrow its parts, and so
// the topic's limit.
func stronger(a, b protocol.Codec) protocol.Codec {
	order := [...]protocol.Codec{protocol.CodecNone, protocol.CodecSnappy, protocol.CodecLZ4, protocol.CodecGzip, protocol.CodecZstd}
	if a != b && slices.Index(order[:], a) < slices.Index(order[:], b) {
		return b
	}
	return a
}

func (r *Run) most() int {
	if r.Eager >= Uncompressed && !r.Modest {
		return MergeMaxFar
	}
	return MergeMax
}

// Size returns the bytes that are gathered. It is 0 only if the run is empty.
func (r *Run) Size() int { return r.size }

// Add gathers c. sparse is what Joins has said.
func (r *Run) Add(c Chunk, sparse bool) {
	r.list = append(r.list, c)
	r.size += c.Batch.Size()
	r.sparse = sparse
	r.codec = stronger(r.codec, c.Batch.Codec())
	r.largest = max(r.largest, c.Batch.Size())
}

// Take empties the run and returns it as one chunk. parts are the batches that have
// to be merged for that, or nil if there is only one.
func (r *Run) Take() (all Chunk, parts []protocol.Batch) {
	all = r.list[0]
	if len(r.list) > 1 {
		parts = append(make([]protocol.Batch, 0, len(r.list)), all.Batch)
	}
	for _, c := range r.list[1:] {
		parts = append(parts, c.Batch)
		all.Next = c.Next
		all.Count += c.Count
		all.MaxTS = max(all.MaxTS, c.MaxTS)
		all.Stamp.Flags = all.Stamp.Flags&^epoch.FlagOpen | c.Stamp.Flags&epoch.FlagOpen // it speaks of the batch's end
	}
	if r.sparse {
		all.Stamp.Flags |= epoch.FlagRenumbered
	}
	r.Clear()
	return all, parts
}

// Clear empties the run.
func (r *Run) Clear() {
	clear(r.list)
	r.list = r.list[:0]
	r.size = 0
	r.sparse = false
	r.codec = protocol.CodecNone
	r.largest = 0
}

// Holed reports whether records are missing inside c.
func Holed(c Chunk) bool { return c.Stamp.Flags&epoch.FlagRenumbered != 0 }

// Hole returns the stamp's hole field for the next batch, which has count records at base, and advances ChainEnd.
func (r *Run) Hole(base, count int64) uint8 {
	h := hole(base - r.ChainEnd)
	r.ChainEnd = base + count
	return h
}

// Small reports whether c is worth merging.
func Small(c Chunk) bool { return (&Run{}).Wants(c) }

// Wants is like Small, but considers how slow the destination is.
func (r *Run) Wants(c Chunk) bool {
	switch {
	case c.Batch == nil:
		return false // The chunk has no records. It only skips offsets, such as those of a transaction marker.
	case c.Batch.HasDeleteHorizon():
		return false // Its header says when the cleaner may remove its tombstones, and a merged batch would lose that.
	case c.Batch.LogAppendTime() && (!r.Pressed || !r.Times):
		// Its append time would have to move into its records. That is done only when the mirror has a backlog (Pressed), and if all
		// proxies can restore the times (Times).
		return false
	}
	return worthMerging(c.Batch.Codec(), c.Batch.Size(), r.Eager)
}

func worthMerging(codec protocol.Codec, size int, e Eagerness) bool {
	switch {
	case codec == protocol.CodecNone && e >= Uncompressed, codec != protocol.CodecGzip && e >= Compressed:
		return size <= MergeMax/2
	case codec == protocol.CodecNone:
		return size <= mergeSmall
	default:
		return size <= mergeSmallCompressed
	}
}

// Recode makes one stamped batch of parts, or of single if there are none.
func Recode(rec *protocol.Recoder, single protocol.Batch, parts []protocol.Batch, stamp protocol.Stamp) (out protocol.Batch, err error) {
	codec := protocol.CodecNone
	for _, b := range parts {
		codec = stronger(codec, b.Codec())
	}
	switch {
	case parts == nil:
		out, err = rec.Densify(single, single.LogAppendTime())
	case stamp.Flags&epoch.FlagRenumbered != 0:
		out, err = rec.MergeSparseAs(codec, parts)
	default:
		out, err = rec.MergeAs(codec, parts)
	}
	if err == nil {
		err = out.WriteStamp(stamp)
	}
	return out, err
}
