// Package ranges cuts a partition's backlog into ranges that are fetched at once, and puts their answers in order. It does no I/O.
//
// A Fetch names its first offset and a number of bytes, but no last offset. So where a range ends is a guess, made from the latest
// batches. A range that ends late overlaps the next one, which only wastes bytes. One that ends early leaves a gap, which becomes
// a range of its own. No guess decides what is mirrored: [Plan.Take] hands out only what begins at or below the position.
package ranges

import (
	"math"
	"slices"

	"github.com/lockstep-kafka/lockstep/mirror/internal/window"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Range is the source offsets [From, To). Until it is answered, To and Size are guesses.
type Range struct {
	From, To int64
	MaxBytes int32 // for the request
	Size     int   // of the answer
	answered bool
}

// Plan holds the ranges of one partition that are asked for or answered. It is not safe for concurrent use.
type Plan struct {
	shape shape
	list  []*Range // in the order of their offsets
}

// New takes the records of the partition's last answer. It returns nil if they have no whole batch.
func New(records []byte) *Plan {
	p := &Plan{}
	if _, _, size := p.shape.learn(records); size == 0 {
		return nil
	}
	return p
}

// Len returns the number of ranges.
func (p *Plan) Len() int { return len(p.list) }

// Bytes estimates the size of a number of offsets.
func (p *Plan) Bytes(offsets int64) float64 { return float64(offsets) * p.shape.perOffset() }

// Size estimates the bytes of one range.
func (p *Plan) Size() int {
	r, _ := p.shape.cut(0, math.MaxInt64)
	return max(int(r.MaxBytes), int(p.shape.bytes/p.shape.batches))
}

// Reach estimates the bytes between the position and the last range.
func (p *Plan) Reach(position int64) float64 {
	if len(p.list) == 0 {
		return 0
	}
	return p.Bytes(p.list[len(p.list)-1].From - position)
}

// Next proposes the range to ask for, or returns nil. position is the next offset that the mirror needs. Gaps come first. After the last
// range, it proposes none that reaches past end.
func (p *Plan) Next(position, end int64) *Range {
	sure := true // position is known, and is not the guessed end of a range without a response.
	for _, r := range p.list {
		gap := r.From - position
		certain := sure && r.answered // Neither end of the gap is a guess.
		// A guessed gap gets a Fetch only if it is wider than two of the longest recent batches. A response begins with the whole batch
		// that has its offset, so a narrow gap may close by itself, and the Fetch would be wasted.
		if gap > 0 && (certain || float64(gap) > 2*p.shape.longest) {
			filler, _ := p.shape.cut(position, r.From)
			return &filler
		}
		position, sure = max(position, r.To), r.answered
	}
	if r, whole := p.shape.cut(position, end); whole {
		return &r
	}
	return nil
}

// Add notes that a range is asked for.
func (p *Plan) Add(r *Range) {
	i := len(p.list)
	for i > 0 && p.list[i-1].From > r.From {
		i--
	}
	p.list = slices.Insert(p.list, i, r)
}

// Remove forgets a range, whose offsets will be proposed again.
func (p *Plan) Remove(r *Range) {
	p.list = slices.DeleteFunc(p.list, func(o *Range) bool { return o == r })
}

// Answer takes a range's records. It returns false if they don't reach past its first offset.
func (p *Plan) Answer(r *Range, records []byte) bool {
	base, next, size := p.shape.learn(records)
	if size == 0 || next <= r.From {
		return false
	}
	p.shape.offsets += float64(max(base-r.From, 0)) // the cleaner has removed those
	p.Remove(r)
	r.From = min(r.From, base)
	r.To = next
	r.Size = size
	r.answered = true
	p.Add(r)
	return true
}

// Take removes and returns an answered range that begins at or below the position, or nil. It may also end there.
func (p *Plan) Take(position int64) *Range {
	for _, r := range p.list {
		if r.answered && r.From <= position {
			p.Remove(r)
			return r
		}
	}
	return nil
}

// After returns the answered range that begins where r ends, or nil.
func (p *Plan) After(r *Range) *Range {
	if i := slices.IndexFunc(p.list, func(o *Range) bool { return o.answered && o.From == r.To }); i >= 0 {
		return p.list[i]
	}
	return nil
}

// Adjoins reports whether the records of the range [Plan.After] another are of the same log as those before.
func Adjoins(before, records []byte) bool {
	var last protocol.Batch
	for b := range window.Batches(before) {
		last = b
	}
	return Continues(records, last.NextOffset(), last.PartitionLeaderEpoch())
}

// Continues reports whether records are of the same log as the one that ends at position with a leader epoch. A log that has the epoch
// at or beyond that offset has the same records before it (KIP-101, M33). A broker checks the same if a Fetch names the last epoch.
func Continues(records []byte, position int64, epoch int32) bool {
	for b := range window.Batches(records) {
		if b.NextOffset() >= position {
			return b.PartitionLeaderEpoch() == epoch
		}
	}
	return false
}
