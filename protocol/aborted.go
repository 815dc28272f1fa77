package protocol

import (
	"encoding/binary"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// AbortedTxns finds the aborted batches in one Fetch answer, as a read_committed consumer does (Kafka's
// CompletedFetch).
type AbortedTxns struct {
	list []kmsg.FetchResponseTopicPartitionAbortedTransaction // by first offset
	now  map[int64]struct{}                                   // producers with an aborted transaction open at the current batch
}

// NewAbortedTxns takes an answer's list, which it sorts.
func NewAbortedTxns(list []kmsg.FetchResponseTopicPartitionAbortedTransaction) *AbortedTxns {
	a := &AbortedTxns{list: list}
	if len(list) > 0 {
		a.now = make(map[int64]struct{}, len(list))
		slices.SortStableFunc(list, func(x, y kmsg.FetchResponseTopicPartitionAbortedTransaction) int {
			return int(min(max(x.FirstOffset-y.FirstOffset, -1), 1))
		})
	}
	return a
}

// Pass takes the answer's next batch and reports whether it was aborted. It returns false for control batches, which
// the caller must drop itself.
func (a *AbortedTxns) Pass(b Batch) bool {
	if len(a.list) == 0 && len(a.now) == 0 {
		// No aborted transaction is open, and none is still to come.
		return false
	}
	if b.ProducerID() < 0 {
		// A batch without a producer id belongs to no transaction.
		return false
	}

	last := b.NextOffset() - 1
	for len(a.list) > 0 && a.list[0].FirstOffset <= last {
		a.now[a.list[0].ProducerID] = struct{}{}
		a.list = a.list[1:]
	}
	if b.IsControl() {
		if isAbortMarker(b) {
			delete(a.now, b.ProducerID())
		}
		return false
	}
	if !b.IsTransactional() {
		return false
	}
	_, is := a.now[b.ProducerID()]
	return is
}

// isAbortMarker reports whether a control batch aborts a transaction. Its first record's key holds a version and a
// type, and type 0 means abort. A batch that the cleaner has emptied doesn't count.
func isAbortMarker(b Batch) bool {
	abort := false
	_ = Records(b, func(r RecordView) bool {
		abort = len(r.Key) >= 4 && binary.BigEndian.Uint16(r.Key[2:]) == 0
		return false
	})
	return abort
}
