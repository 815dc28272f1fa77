package virtual

import (
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/clients/moved"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// endTxnWithID is the first version of EndTxn whose answer gives the producer its
// next id and epoch (KIP-890).
const endTxnWithID = 5

// handleEndTxn ends a transaction that began at the source (W5). The coordinator is
// asked first, so it authorises the client and serves its own producers.
func (h *Handlers) handleEndTxn(x Exchange, version int16, body []byte) {
	q := kmsg.NewPtrEndTxnRequest()
	if err := protocol.DecodeBody(version, body, q); err != nil {
		badRequest(x, err)
		return
	}
	ask(x, q, func(r *kmsg.EndTxnResponse) {
		if r.ErrorCode != kerr.InvalidProducerIDMapping.Code {
			replyKmsg(x, r)
			return
		}
		// The coordinator doesn't know the producer. there is what the mirror has seen of its transaction on the source. fate is what
		// zero_loss has recorded of it, if that protects transactions.
		there, fate := h.recall(producers.Txn{
			TransactionalID: q.TransactionalID, ProducerID: q.ProducerID, Epoch: q.ProducerEpoch, OwnEpoch: version >= endTxnWithID,
		})
		_, sink := producers.SinkOf(q.TransactionalID) // the id has the form of a Flink sink's
		sinkCommits := q.Commit && sink
		// The transaction's records are here, but zero_loss doesn't confirm the transaction as whole.
		onlyMirrored := there.Outcome == producers.Committed && fate != zeroloss.FateWhole
		switch {
		case fate == zeroloss.FateUnread:
			r.ErrorCode = kerr.CoordinatorLoadInProgress.Code
		case sinkCommits && onlyMirrored && h.outranMirror(x, q.TransactionalID, there):
			// The Flink job may have read input that was never mirrored. After a successful commit, it would read on from there, and
			// skip the new records at those offsets. So the coordinator's refusal stands (W5).
		case q.Commit && there.Outcome == producers.Committed:
			// This is the source's answer. The next transaction is the one to be aborted.
			r.ErrorCode = 0
			r.ProducerID = producers.Owned(q.ProducerID)
			r.ProducerEpoch = q.ProducerEpoch + 1
		case there.Fenced, moved.ReplacesProducer(x.Header()):
		case q.Commit && sink:
			// After an abortable error, Flink would drop the transaction and go on (KafkaCommitter.commit).
			x.Log().Warn("a sink commits a transaction whose records may not be here, and is refused so that it skips no input: "+
				"restore its job from a checkpoint before the loss of the source",
				"transactional_id", q.TransactionalID)
		case q.Commit && there.Outcome == producers.Absent:
			r.ErrorCode = kerr.UnknownProducerID.Code
		case q.Commit && there.Lacking:
			x.Log().Warn("a producer must repeat a transaction that began at the source; its records may be here already in some partitions",
				"transactional_id", q.TransactionalID)
			r.ErrorCode = kerr.UnknownProducerID.Code
		case q.Commit:
			x.Log().Warn("a producer commits a transaction that began at the source, "+
				"and it is not known whether all of its records are here: look for them before it sends them again",
				"transactional_id", q.TransactionalID, "producer_id", q.ProducerID, "producer_epoch", q.ProducerEpoch)
		case version < endTxnWithID:
			r.ErrorCode = 0 // such a client asks for its next id by itself
		case there.Outcome != producers.Committed:
			AbortWithNewID(x, q, there.TimeoutMillis, func(next *kmsg.InitProducerIDRequest, done func(*kmsg.InitProducerIDResponse)) {
				h.initMoved(x, next, done)
			})
			return
		}
		replyKmsg(x, r)
	})
}

// Bounds of the transaction timeout that AbortWithNewID asks for. The longest is the
// brokers' default transaction.max.timeout.ms.
const (
	longestTxnMillis  = 15 * 60 * 1000
	shortestTxnMillis = 1000
)

// AbortWithNewID answers an abort with the id that take gets. If the producer's timeout
// is not known it takes a long one, because a short one would abort its work.
func AbortWithNewID(
	x Exchange,
	q *kmsg.EndTxnRequest,
	timeoutMillis int32,
	take func(*kmsg.InitProducerIDRequest, func(*kmsg.InitProducerIDResponse)),
) {
	if timeoutMillis <= 0 {
		timeoutMillis = longestTxnMillis
	}
	next := &kmsg.InitProducerIDRequest{
		Version: 4, TransactionalID: &q.TransactionalID, TransactionTimeoutMillis: timeoutMillis,
		ProducerID: q.ProducerID, ProducerEpoch: q.ProducerEpoch,
	}
	take(next, func(a *kmsg.InitProducerIDResponse) {
		if a.ErrorCode == kerr.InvalidTransactionTimeout.Code && timeoutMillis > shortestTxnMillis {
			AbortWithNewID(x, q, timeoutMillis*3/4, take)
			return
		}
		r := &kmsg.EndTxnResponse{Version: q.Version, ErrorCode: a.ErrorCode, ProducerID: a.ProducerID, ProducerEpoch: a.ProducerEpoch}
		if a.ErrorCode == 0 {
			x.Log().Info("a transactional producer has moved here",
				"transactional_id", q.TransactionalID, "producer_id", a.ProducerID, "timeout_ms", timeoutMillis)
		}
		replyKmsg(x, r)
	})
}
