package virtual

import (
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// epochBatch is a batch's header as package epoch wants it.
type epochBatch = epoch.Batch

// findRecord returns the virtual offset and timestamp of the first record at or above virtual offset least that want
// accepts, or (-1, -1). want gets the physical offset delta and the timestamp in ms. Only workers may call findRecord,
// because it decompresses.
func findRecord(b protocol.Batch, h hit, least int64, want func(delta, timestamp int64) bool) (v, timestamp int64, err error) {
	offset, err := virtualOffsets(b, h)
	if err != nil {
		return -1, -1, err
	}
	v, timestamp = -1, -1
	n := 0 // place of the record among those of the batch
	err = protocol.NewRecoder(protocol.DefaultMaxOut).Records(b, func(r protocol.RecordView) bool {
		at := offset(n, r)
		t := b.Timestamp(r)
		n++
		if at < least || !want(int64(r.OffsetDelta), t) {
			return true
		}
		v, timestamp = at, t
		return false
	})
	return v, timestamp, err
}

// virtualOffsets returns a function that gives the virtual offset of r, the n-th record of a live batch. A renumbered
// record carries its true offset inside.
func virtualOffsets(b protocol.Batch, h hit) (func(n int, r protocol.RecordView) int64, error) {
	if h.head.Flags&epoch.FlagRenumbered == 0 {
		return func(_ int, r protocol.RecordView) int64 { return h.at.V + int64(r.OffsetDelta) }, nil
	}
	rec := protocol.NewRecoder(protocol.DefaultMaxOut)
	whole, err := rec.Undensify(b, h.at.V, h.at.Epoch, h.head.Flags&epoch.FlagLogAppend != 0)
	if err != nil {
		return nil, err
	}
	var at []int64
	err = protocol.NewRecoder(protocol.DefaultMaxOut).Records(whole, func(r protocol.RecordView) bool {
		at = append(at, whole.BaseOffset()+int64(r.OffsetDelta))
		return true
	})
	return func(n int, _ protocol.RecordView) int64 {
		if n >= len(at) {
			return -1
		}
		return at[n]
	}, err
}
