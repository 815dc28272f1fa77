package ranges

import "github.com/lockstep-kafka/lockstep/mirror/internal/txnbuffer"

// batchStats holds moving statistics of the sizes of the batches in a partition's recent Fetch responses. They are used to estimate how
// many offsets a Fetch of a given size returns.
type batchStats struct {
	batches, offsets, bytes, squares float64 // decaying sums; squares is the sum of the squared batch sizes
	longest, largest                 float64 // the largest number of offsets, and of bytes, in one batch
}

// At each Fetch response, the sums in batchStats are multiplied by decay, so that recent batches count most. The fields longest and largest
// are multiplied by decayMaxima. They decay more slowly, because most responses have only one large batch or none.
const (
	decay       = 7.0 / 8
	decayMaxima = 63.0 / 64
)

// observe adds the complete batches of a response to the statistics. It returns the range of offsets that these batches cover, and their
// total size.
func (s *batchStats) observe(records []byte) (base, next int64, size int) {
	*s = batchStats{
		s.batches * decay, s.offsets * decay, s.bytes * decay, s.squares * decay, s.longest * decayMaxima, s.largest * decayMaxima,
	}
	for b := range txnbuffer.Batches(records) {
		if size == 0 {
			base = b.BaseOffset()
			next = b.BaseOffset()
		}
		offsets := float64(max(b.NextOffset()-next, 1))
		bytes := float64(len(b))
		*s = batchStats{
			s.batches + 1, s.offsets + offsets, s.bytes + bytes, s.squares + bytes*bytes, max(s.longest, offsets), max(s.largest, bytes),
		}
		next = b.NextOffset()
		size += len(b)
	}
	return base, next, size
}

func (s *batchStats) bytesPerOffset() float64 { return s.bytes / s.offsets }

const (
	// singleFrom is the average batch size from which each batch is fetched with a request of its own. A broker cuts off the last batch of
	// a response at the size limit, and the bytes of that partial batch are wasted.
	singleFrom = 80 << 10
	// batchesPerRange is how many batches one Fetch should return if they are smaller than singleFrom. The Fetch's size stays between
	// minRangeBytes and maxRangeBytes.
	batchesPerRange = 16
	minRangeBytes   = 512 << 10
	maxRangeBytes   = 1 << 20
	// framing is the number of bytes allowed for the parts of a response other than its records.
	framing = 2 << 10
)

// planRange returns a range for one Fetch that begins at from, and ends at or before to. whole is true if the limit to has not shortened
// the range.
func (s *batchStats) planRange(from, to int64) (r Range, whole bool) {
	// A broker sends the first batch whole, whatever the limit (KIP-74). So a limit of 1 byte returns exactly one batch, and no part of a
	// second batch.
	stride, maxBytes := int64(s.longest*1.1)+1, 1.0
	if s.bytes/s.batches < singleFrom {
		usual := s.squares / s.bytes // the mean batch size, weighted by bytes
		maxBytes = min(max(batchesPerRange*usual, minRangeBytes), maxRangeBytes) - framing
		// A range's end is only an estimate, so consecutive ranges are planned to overlap a little. An overlap wastes bytes, but a gap
		// costs another round trip. If the batches are large, the overlap is kept smaller, because the partial batch at the end of each
		// response wastes many bytes already.
		overlap := max(min(maxBytes/100+usual*0.75, maxBytes/10-usual), 0)
		stride = int64((maxBytes-overlap)/s.bytesPerOffset()) + 1
		if to-from < stride {
			maxBytes = min(maxBytes, float64(to-from)*s.bytesPerOffset()*1.1+1)
		}
	}
	return Range{
		From:     from,
		To:       from + min(stride, to-from),
		MaxBytes: int32(maxBytes),
		Size:     int(max(maxBytes, s.largest)) + framing,
	}, stride <= to-from
}
