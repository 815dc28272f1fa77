package ranges

import "github.com/lockstep-kafka/lockstep/mirror/internal/window"

// shape describes the batches of the latest answers.
type shape struct {
	batches, offsets, bytes, squares float64 // sums, the last one over the squares of the sizes
	longest, largest                 float64 // the most offsets and bytes of one batch
}

// Each answer multiplies what is known by these. The extremes fade slowly, because most answers have only one large batch or none.
const (
	fade         = 7.0 / 8
	fadeExtremes = 63.0 / 64
)

// learn returns the offsets that the whole batches of an answer span, and their size.
func (s *shape) learn(records []byte) (base, next int64, size int) {
	*s = shape{s.batches * fade, s.offsets * fade, s.bytes * fade, s.squares * fade, s.longest * fadeExtremes, s.largest * fadeExtremes}
	for b := range window.Batches(records) {
		if size == 0 {
			base = b.BaseOffset()
			next = b.BaseOffset()
		}
		offsets := float64(max(b.NextOffset()-next, 1))
		bytes := float64(len(b))
		*s = shape{
			s.batches + 1, s.offsets + offsets, s.bytes + bytes, s.squares + bytes*bytes, max(s.longest, offsets), max(s.largest, bytes),
		}
		next = b.NextOffset()
		size += len(b)
	}
	return base, next, size
}

func (s *shape) perOffset() float64 { return s.bytes / s.offsets }

const (
	// A broker cuts an answer's last batch off, and that part is wasted. So from singleFrom on, each batch gets a request of its own.
	singleFrom = 80 << 10
	// A range of smaller batches has batchesEach, if its size allows that.
	batchesEach = 16
	leastBytes  = 512 << 10
	mostBytes   = 1 << 20
	// framing is the room for all of an answer but its records.
	framing = 2 << 10
)

// cut returns the range that begins at an offset, and ends at another at the latest. whole says that this has not shortened it.
func (s *shape) cut(from, to int64) (r Range, whole bool) {
	// A broker sends the first batch whole, whatever the limit (KIP-74). So a limit of 1 gets no part of a second one.
	stride, maxBytes := int64(s.longest*1.1)+1, 1.0
	if s.bytes/s.batches < singleFrom {
		usual := s.squares / s.bytes // the size of the batch that a byte lies in
		maxBytes = min(max(batchesEach*usual, leastBytes), mostBytes) - framing
		// An overlap wastes bytes, and a gap takes another round trip. Large batches have wasted enough already.
		overlap := max(min(maxBytes/100+usual*0.75, maxBytes/10-usual), 0)
		stride = int64((maxBytes-overlap)/s.perOffset()) + 1
		if to-from < stride {
			maxBytes = min(maxBytes, float64(to-from)*s.perOffset()*1.1+1)
		}
	}
	return Range{
		From:     from,
		To:       from + min(stride, to-from),
		MaxBytes: int32(maxBytes),
		Size:     int(max(maxBytes, s.largest)) + framing,
	}, stride <= to-from
}
