package virtual

import (
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// epochBatch is the parsed header of a record batch in the broker's log. The proxy uses it to decide whether clients see the batch, and at
// which offset. It is an alias of epoch.Batch.
type epochBatch = epoch.Batch

// findRecord returns the client-visible offset and the timestamp of the first record in a batch that want accepts. It ignores records below
// offset least, and returns (-1, -1) if no record matches. want gets the record's stored offset delta and its timestamp in ms. Only worker
// goroutines may call findRecord, because it decompresses the batch.
func findRecord(b protocol.Batch, h visibleBatch, least int64, want func(delta, timestamp int64) bool) (v, timestamp int64, err error) {
	offset, err := virtualOffsets(b, h)
	if err != nil {
		return -1, -1, err
	}
	v, timestamp = -1, -1
	n := 0 // the record's index in the batch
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

// virtualOffsets returns a function that gives the client-visible offset of a record in b. The function takes the record's index and the
// record. If the mirror has re-encoded the batch to close gaps between its offsets, virtualOffsets decodes the batch to recover the
// source's offsets.
func virtualOffsets(b protocol.Batch, h visibleBatch) (func(n int, r protocol.RecordView) int64, error) {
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
