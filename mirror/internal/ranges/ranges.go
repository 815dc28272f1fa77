// Package ranges splits a partition's backlog into ranges of offsets that are fetched concurrently, and puts the responses in order. It
// does no I/O.
//
// A Fetch request has a first offset and a number of bytes, but no last offset. So the end of a range is an estimate, made from the sizes
// of recent batches. A range that ends later than estimated overlaps the next range, which only wastes bytes. A range that ends earlier
// leaves a gap, which becomes a range of its own.
//
// The estimates never affect which records are mirrored, because [Plan.Take] returns only ranges that begin at or below the next offset
// that the mirror needs.
package ranges

import (
	"math"
	"slices"

	"github.com/lockstep-kafka/lockstep/mirror/internal/txnbuffer"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Range is the part of a source partition's backlog that one Fetch request reads: the offsets [From, To). Until the response has arrived,
// To and Size are estimates.
type Range struct {
	From, To int64
	MaxBytes int32 // the size limit in the request
	Size     int   // the size of the response
	fetched  bool
}

// Plan schedules the concurrent Fetch requests for one partition's backlog. It holds the offset ranges that have been requested or fetched,
// and proposes the next range. It is not safe for concurrent use.
type Plan struct {
	stats batchStats
	list  []*Range // in the order of their offsets
}

// New returns an empty Plan whose first estimates are based on records, the partition's last Fetch response. It returns nil if records
// contains no complete batch.
func New(records []byte) *Plan {
	p := &Plan{}
	if _, _, size := p.stats.observe(records); size == 0 {
		return nil
	}
	return p
}

// Len returns the number of ranges.
func (p *Plan) Len() int { return len(p.list) }

// Bytes estimates how many bytes the given number of offsets occupy.
func (p *Plan) Bytes(offsets int64) float64 { return float64(offsets) * p.stats.bytesPerOffset() }

// RangeSize estimates how many bytes one of the plan's Fetch requests returns.
func (p *Plan) RangeSize() int {
	r, _ := p.stats.planRange(0, math.MaxInt64)
	return max(int(r.MaxBytes), int(p.stats.bytes/p.stats.batches))
}

// BytesAhead estimates how far the plan has fetched ahead of the offset position. It returns the number of bytes up to the offset at which
// the plan's furthest Fetch begins.
func (p *Plan) BytesAhead(position int64) float64 {
	if len(p.list) == 0 {
		return 0
	}
	return p.Bytes(p.list[len(p.list)-1].From - position)
}

// Next proposes the next range to request, or returns nil. position is the next offset that the mirror needs. Gaps between the existing
// ranges are proposed first. After the last range, Next proposes only a full-sized range that ends at or before end.
func (p *Plan) Next(position, end int64) *Range {
	// The loop advances position to the end of each range. sure is false if that end is only an estimate, because the range has no response
	// yet.
	sure := true
	for _, r := range p.list {
		gap := r.From - position
		certain := sure && r.fetched // Both ends of the gap are known exactly.
		// An estimated gap is fetched only if it is wider than two of the longest recent batches. A response begins with the whole batch
		// that contains the requested offset. So a narrow gap may close by itself, and a Fetch for it would be wasted.
		if gap > 0 && (certain || float64(gap) > 2*p.stats.longest) {
			filler, _ := p.stats.planRange(position, r.From)
			return &filler
		}
		position, sure = max(position, r.To), r.fetched
	}
	if r, whole := p.stats.planRange(position, end); whole {
		return &r
	}
	return nil
}

// Add adds a range that has been requested.
func (p *Plan) Add(r *Range) {
	i := len(p.list)
	for i > 0 && p.list[i-1].From > r.From {
		i--
	}
	p.list = slices.Insert(p.list, i, r)
}

// Remove removes a range, so that Next will propose its offsets again.
func (p *Plan) Remove(r *Range) {
	p.list = slices.DeleteFunc(p.list, func(o *Range) bool { return o == r })
}

// Complete marks r as fetched, given the batches of its Fetch response. It replaces r's estimated offsets and size with the real ones. It
// returns false if the response has no complete batch that ends after r.From.
func (p *Plan) Complete(r *Range, records []byte) bool {
	base, next, size := p.stats.observe(records)
	if size == 0 || next <= r.From {
		return false
	}
	p.stats.offsets += float64(max(base-r.From, 0)) // The log cleaner has removed the offsets before the first batch.
	p.Remove(r)
	r.From = min(r.From, base)
	r.To = next
	r.Size = size
	r.fetched = true
	p.Add(r)
	return true
}

// Take removes and returns a fetched range of offsets that begins at or below position, or returns nil. The caller must expect ranges that
// lie wholly below position, and so contain nothing new.
func (p *Plan) Take(position int64) *Range {
	for _, r := range p.list {
		if r.fetched && r.From <= position {
			p.Remove(r)
			return r
		}
	}
	return nil
}

// After returns the fetched range that begins where r ends, or nil.
func (p *Plan) After(r *Range) *Range {
	if i := slices.IndexFunc(p.list, func(o *Range) bool { return o.fetched && o.From == r.To }); i >= 0 {
		return p.list[i]
	}
	return nil
}

// Adjoins reports whether two Fetch responses for adjacent offsets (see [Plan.After]) belong together. They may not if the source has had
// an unclean leader election between the two requests. The first argument holds the batches with the lower offsets.
func Adjoins(before, records []byte) bool {
	var last protocol.Batch
	for b := range txnbuffer.Batches(before) {
		last = b
	}
	return Continues(records, last.NextOffset(), last.PartitionLeaderEpoch())
}

// Continues reports whether the given batches come from the same log as the batches that were fetched earlier. The earlier batches end at
// position, and epoch is their last leader epoch.
//
// Continues compares epoch with that of the first given batch that ends at or after position. If the two are equal, both logs have the same
// records before position (KIP-101, M33). A broker makes the same check for a Fetch with a LastFetchedEpoch.
func Continues(records []byte, position int64, epoch int32) bool {
	for b := range txnbuffer.Batches(records) {
		if b.NextOffset() >= position {
			return b.PartitionLeaderEpoch() == epoch
		}
	}
	return false
}
