package chunks

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Small adjacent batches are merged and written as one batch (protocol.Recoder.MergeAs). A partition has only one unacknowledged batch at a
// time (M21), so each small batch would otherwise cost a round trip. When the mirror has caught up, a Fetch response contains one batch,
// and nothing is merged.
//
// A mirrored batch's header stores only one source offset, one leader epoch and one set of flags. So merged batches must have the same
// leader epoch and flags, and normally no hole between them. A later truncation inside a merged batch hides the whole batch, and its
// records are fetched again.
//
// Batches with holes inside must be re-encoded anyway, so they are also merged across the holes between them
// (protocol.Recoder.MergeSparseAs). On compacted topics, where holes are common, all small batches are merged across holes. On other
// topics, that is done only while the mirror has a backlog, because each record then gets a header that the proxy must remove again.
//
// Adjacent batches may have different codecs, because librdkafka doesn't compress a batch that would not shrink.
const (
	// mergeSmall is the size above which an uncompressed batch is normally not merged, because copying its bytes costs more than a round
	// trip.
	mergeSmall = 64 << 10
	// mergeSmallCompressed is the same limit for compressed batches. It is lower, because their records must be compressed again.
	mergeSmallCompressed = 16 << 10
	// MergeMax is the maximum total size of the source batches that are merged into one batch. By default, a topic accepts batches of up to
	// 1 MiB.
	MergeMax = 512 << 10
	// MergeMaxFar replaces MergeMax when the round trips to the destination limit a partition's throughput. It is an eighth below 1 MiB,
	// because the merged batch may be larger than its parts.
	MergeMaxFar = 896 << 10
	// MergeOffsets is the maximum number of source offsets that a merged batch may cover. A consumer that reads any of these offsets has to
	// fetch the whole batch.
	MergeOffsets = 1 << 20
	// MergeRecords is the maximum number of records in a merged batch. The Java producer can fit twice as many into a request.
	MergeRecords = 50_000
	// mergeWire is the size that a merged batch is planned to stay within. It leaves room for records that compression makes larger.
	mergeWire = protocol.MaxMergedBytes - protocol.MaxMergedBytes/64

	// deltaGrowth is the most by which a record grows in a merge, because its offset and timestamp count from an earlier record.
	// headerGrowth is the most by which it grows further if it gets the header with its source offset.
	deltaGrowth  = 12
	headerGrowth = len(protocol.DeltaHeader) + 10
	// growthShrinks is the least factor by which compression shrinks that growth, which is much alike in all records.
	growthShrinks = 4
)

// Eagerness is a level that limits the size of the source batches that the mirror merges into one. Merging costs CPU time, and saves round
// trips to the destination. So the slower the destination responds, the higher the level, and the larger the batches that are merged.
type Eagerness uint8

// These are the values of Eagerness, in rising order. A higher value permits merging larger batches.
const (
	OnlySmall Eagerness = iota
	// Uncompressed is the level at which an uncompressed batch may be merged if its size is at most half of MergeMax. The limit for the
	// merged batch rises from MergeMax to MergeMaxFar.
	Uncompressed
	// Compressed is the level at which a compressed batch may be merged too, if its size is at most half of MergeMax. Gzip batches keep
	// their lower limit, because compressing them again takes longer than the round trip that merging saves.
	Compressed
)

// Merger collects consecutive small batches of the source, so that the mirror can write them to the destination as one batch.
type Merger struct {
	Eager Eagerness
	// Limit, if above 0, lowers the maximum total size of the merged batches, because the destination has refused a larger batch.
	Limit int
	// Backlogged is set while the mirror has a backlog. Batches are then also merged across holes and across the ends of transactions.
	Backlogged bool
	// MergeAppendTimes allows batches with LogAppendTime to be merged while Backlogged is set. Proxies of release 0.4 and older would show
	// one timestamp for all records of such a merged batch.
	MergeAppendTimes bool
	// Boundary is an offset across which no batches are merged.
	Boundary int64
	list     []Chunk
	codec    protocol.Codec // the codec of the merged batch
	largest  int            // the size of the largest batch in list
	size     int
	plain    int // the size of the batches in list without compression; 0 until a second batch is offered
	records  int
	sparse   bool // true if there are holes inside or between the batches in list
	// HoleBase is the base offset of the newest queued batch plus its number of records. The next batch's header stores its distance from
	// HoleBase, so that readers can detect a missing batch. The queued batch's true end isn't used, because its header doesn't show that
	// end once its records are renumbered.
	HoleBase int64
}

// CanAdd reports whether c can be merged with the collected batches (ok), and whether the merged batch would have holes (sparse). A hole
// between c and the collected batches normally prevents merging. It doesn't if the topic is compacted, if the mirror has a backlog, or if
// the batches have holes already.
//
// If sizes is nil, the merged batch may exceed protocol.MaxMergedPlainBytes, and the caller must deal with that. Otherwise CanAdd stores the
// size that it has measured in c, for [Merger.Add].
func (r *Merger) CanAdd(c *Chunk, compacted bool, sizes *Sizer) (ok, sparse bool) {
	if len(r.list) == 0 {
		return true, HasHoles(*c)
	}
	ok, sparse = r.canFollow(*c, compacted)
	return ok && r.hasRoom(c, sparse, sizes), sparse
}

// hasRoom reports whether the merged batch would still be one that a producer could have sent. Consumers and brokers are set up for such
// batches.
func (r *Merger) hasRoom(c *Chunk, sparse bool, sizes *Sizer) bool {
	records := r.records + int(c.Count)
	growth := records * deltaGrowth
	if sparse {
		growth += records * headerGrowth
	}
	sentGrowth := growth
	if strongerCodec(r.codec, c.Batch.Codec()) != protocol.CodecNone {
		sentGrowth /= growthShrinks
	}
	if records > MergeRecords || r.size+c.Batch.Size()+sentGrowth > mergeWire {
		return false
	}
	if sizes == nil {
		return true
	}
	if r.plain == 0 {
		r.plain = sizes.plainSize(r.list[0].Batch)
	}
	c.plain = sizes.plainSize(c.Batch)
	return r.plain+c.plain+growth <= protocol.MaxMergedPlainBytes
}

// canFollow is the part of [Merger.CanAdd] that needs only the batches' headers.
func (r *Merger) canFollow(c Chunk, compacted bool) (ok, sparse bool) {
	first, last := r.list[0], r.list[len(r.list)-1]
	differ := (last.Stamp.Flags ^ c.Stamp.Flags) &^ epoch.FlagRenumbered
	if r.Backlogged {
		differ &^= epoch.FlagOpen
	}
	switch codec := c.Batch.Codec(); {
	case r.size+c.Batch.Size() > r.maxSize():
		return false, false // The merged batch would be too large.
	case last.Epoch != c.Epoch || differ != 0:
		// The merged batch's header has room for only one source leader epoch, and one set of flags.
		return false, false
	case first.Base < r.Boundary && c.Base >= r.Boundary:
		return false, false // The caller needs a batch to end at Boundary.
	case codec != r.codec && !worthMerging(strongerCodec(r.codec, codec), max(r.largest, c.Batch.Size()), r.Eager):
		return false, false // The batches are too large to be worth compressing with the stronger of the two codecs.
	case !r.sparse && last.Batch.Adjoins(c.Batch):
		return true, false // The offsets of c follow without a gap, so the merged batch has no holes.
	}

	// The merged batch would have holes. Its records must then be renumbered, and each record gets a header with its source offset. That
	// adds no cost if some of the batches have holes already.
	renumberedAnyway := r.sparse || HasHoles(c)
	if !renumberedAnyway && !compacted && !r.Backlogged {
		return false, true // The record headers are worth their cost only on a compacted topic, or when the mirror has a backlog.
	}
	if c.Next-first.Base > MergeOffsets {
		return false, true // The merged batch would cover too many offsets, and a consumer of any offset must fetch the whole batch.
	}
	// The two batches must also be in offset order, and it must be possible to re-encode them. Either both have LogAppendTime, or neither
	// has.
	return last.Batch.Precedes(c.Batch) || last.Batch.PrecedesAppended(c.Batch), true
}

// strongerCodec returns the codec that compresses better. With the weaker codec, a merged batch could be larger than its parts, and exceed
// the topic's size limit.
func strongerCodec(a, b protocol.Codec) protocol.Codec {
	order := [...]protocol.Codec{protocol.CodecNone, protocol.CodecSnappy, protocol.CodecLZ4, protocol.CodecGzip, protocol.CodecZstd}
	if a != b && slices.Index(order[:], a) < slices.Index(order[:], b) {
		return b
	}
	return a
}

func (r *Merger) maxSize() int {
	most := MergeMax
	if r.Eager >= Uncompressed {
		most = MergeMaxFar
	}
	if r.Limit > 0 {
		return min(most, r.Limit)
	}
	return most
}

// Size returns the total size of the collected batches in bytes. It is 0 only if the Merger is empty.
func (r *Merger) Size() int { return r.size }

// Add adds c to the collected batches. sparse must be the value that CanAdd has returned for c.
func (r *Merger) Add(c Chunk, sparse bool) {
	r.list = append(r.list, c)
	r.size += c.Batch.Size()
	r.plain += c.plain
	r.records += int(c.Count)
	r.sparse = sparse
	r.codec = strongerCodec(r.codec, c.Batch.Codec())
	r.largest = max(r.largest, c.Batch.Size())
}

// Take empties the Merger, and hands the collected batches to the caller, who merges them with [Recode]. The result all describes the
// merged batch: its offsets, its number of records and its header. The result parts lists the batches to merge, or is nil if there is only
// one batch.
func (r *Merger) Take() (all Chunk, parts []protocol.Batch) {
	all = r.list[0]
	if len(r.list) > 1 {
		parts = append(make([]protocol.Batch, 0, len(r.list)), all.Batch)
	}
	for _, c := range r.list[1:] {
		parts = append(parts, c.Batch)
		all.Next = c.Next
		all.Count += c.Count
		all.MaxTS = max(all.MaxTS, c.MaxTS)
		// FlagOpen says whether a transaction is open at the end of the batch, so the merged batch takes the flag from its last part.
		all.Stamp.Flags = all.Stamp.Flags&^epoch.FlagOpen | c.Stamp.Flags&epoch.FlagOpen
	}
	if r.sparse {
		all.Stamp.Flags |= epoch.FlagRenumbered
	}
	r.Clear()
	return all, parts
}

// Clear discards the collected batches.
func (r *Merger) Clear() {
	clear(r.list)
	r.list = r.list[:0]
	r.size = 0
	r.plain = 0
	r.records = 0
	r.sparse = false
	r.codec = protocol.CodecNone
	r.largest = 0
}

// HasHoles reports whether some offsets inside the batch of c have no record.
func HasHoles(c Chunk) bool { return c.Stamp.Flags&epoch.FlagRenumbered != 0 }

// NextHole returns how many offsets without records precede the next batch to write, encoded for that batch's header. The arguments are the
// batch's base offset and its number of records. NextHole stores their sum in r.HoleBase, from which the following hole is measured.
func (r *Merger) NextHole(base, count int64) uint8 {
	h := holeField(base - r.HoleBase)
	r.HoleBase = base + count
	return h
}

// IsSmall reports whether the batch of c is so small that merging it with adjacent batches always pays. Merging saves a round trip to the
// destination, so larger batches are worth merging only if the destination is slow.
func IsSmall(c Chunk) bool { return (&Merger{}).WorthMerging(c) }

// WorthMerging reports whether the batch of c should be merged with adjacent batches, to save a round trip to the destination. The size
// limit depends on r.Eager: the longer a round trip takes, the larger the batches for which merging pays.
func (r *Merger) WorthMerging(c Chunk) bool {
	switch {
	case c.Batch == nil:
		return false // The chunk has no records. It only skips offsets, such as those of a transaction marker.
	case c.Batch.HasDeleteHorizon():
		// The batch's header says when the log cleaner may remove its tombstones, and a merged batch would lose that time.
		return false
	case c.Batch.LogAppendTime() && (!r.Backlogged || !r.MergeAppendTimes):
		// A merged batch has only one LogAppendTime, so each part's time would have to be stored in its records. That is done only if two
		// conditions hold: the mirror has a backlog, and every proxy is new enough to show clients those stored times.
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

// Recode merges parts into one batch, or re-encodes single if parts is nil. It writes stamp, with the source offset and epoch, into the new
// batch's header.
func Recode(rec *protocol.Recoder, single protocol.Batch, parts []protocol.Batch, stamp protocol.Stamp) (out protocol.Batch, err error) {
	codec := protocol.CodecNone
	for _, b := range parts {
		codec = strongerCodec(codec, b.Codec())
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
