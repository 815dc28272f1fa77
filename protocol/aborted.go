package protocol

import (
	"encoding/binary"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// AbortedTxns is a filter that finds the batches of aborted transactions in one partition of a Fetch response, as a read_committed consumer
// does (Kafka's CompletedFetch).
type AbortedTxns struct {
	// the aborted transactions that have not begun yet, sorted by first offset
	list []kmsg.FetchResponseTopicPartitionAbortedTransaction
	open map[int64]struct{} // producers with an aborted transaction open at the current batch
}

// NewAbortedTxns returns a filter for a Fetch response's list of aborted transactions. It sorts the list in place.
func NewAbortedTxns(list []kmsg.FetchResponseTopicPartitionAbortedTransaction) *AbortedTxns {
	a := &AbortedTxns{list: list}
	if len(list) > 0 {
		a.open = make(map[int64]struct{}, len(list))
		slices.SortStableFunc(list, func(x, y kmsg.FetchResponseTopicPartitionAbortedTransaction) int {
			return int(min(max(x.FirstOffset-y.FirstOffset, -1), 1))
		})
	}
	return a
}

// Pass processes the response's next batch, and reports whether the batch was aborted. It returns false for control batches, which the
// caller must drop itself.
func (a *AbortedTxns) Pass(b Batch) bool {
	if len(a.list) == 0 && len(a.open) == 0 {
		// No aborted transaction is open, and none is still to come.
		return false
	}
	if b.ProducerID() < 0 {
		// A batch without a producer id belongs to no transaction.
		return false
	}

	last := b.NextOffset() - 1
	for len(a.list) > 0 && a.list[0].FirstOffset <= last {
		a.open[a.list[0].ProducerID] = struct{}{}
		a.list = a.list[1:]
	}
	if b.IsControl() {
		if isAbortMarker(b) {
			delete(a.open, b.ProducerID())
		}
		return false
	}
	if !b.IsTransactional() {
		return false
	}
	_, is := a.open[b.ProducerID()]
	return is
}

// isAbortMarker reports whether a control batch aborts a transaction. The key of its first record holds a version and a type, and type 0
// means abort. The result is false for a batch that the cleaner has emptied.
func isAbortMarker(b Batch) bool {
	abort := false
	_ = Records(b, func(r RecordView) bool {
		abort = len(r.Key) >= 4 && binary.BigEndian.Uint16(r.Key[2:]) == 0
		return false
	})
	return abort
}
