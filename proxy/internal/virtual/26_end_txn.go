package virtual

import (
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/clients/moved"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// endTxnWithID is the first version of EndTxn whose response gives the producer its next id and epoch (KIP-890).
const endTxnWithID = 5

// handleEndTxn serves an EndTxn, so that a moved producer can end a transaction that began at the source (W5). The request goes to the
// coordinator first, which authorises the client and serves the producers that it knows.
func (h *Handlers) handleEndTxn(x Exchange, version int16, body []byte) {
	q := kmsg.NewPtrEndTxnRequest()
	if err := protocol.DecodeBody(version, body, q); err != nil {
		badRequest(x, err)
		return
	}
	sendRequest(x, q, func(r *kmsg.EndTxnResponse) {
		if r.ErrorCode != kerr.InvalidProducerIDMapping.Code {
			replyKmsg(x, r)
			return
		}
		// The coordinator doesn't know the producer. history is what the mirror saw of the transaction on the source. outcome is the result
		// that zero_loss has stored for the transaction, if it protects transactions.
		history, outcome := h.txnHistory(producers.Txn{
			TransactionalID: q.TransactionalID, ProducerID: q.ProducerID, Epoch: q.ProducerEpoch, OwnEpoch: version >= endTxnWithID,
		})
		_, sink := producers.ParseFlinkID(q.TransactionalID) // sink is set if the transactional id has the form that a Flink sink uses.
		sinkCommits := q.Commit && sink
		// onlyMirrored means that the transaction's records are on this cluster, but zero_loss doesn't confirm that the transaction is
		// complete.
		onlyMirrored := history.Outcome == producers.Committed && outcome != zeroloss.TxnKept
		switch {
		case outcome == zeroloss.TxnJournalUnread:
			r.ErrorCode = kerr.CoordinatorLoadInProgress.Code
		case sinkCommits && onlyMirrored && h.mayHaveReadLostInput(x, q.TransactionalID, history):
			// The Flink job may have read input that was never mirrored. After a successful commit, the job would continue after that
			// input, and skip the new records at those offsets. So the client gets the coordinator's error (W5).
		case q.Commit && history.Outcome == producers.Committed:
			// The source committed the transaction, so the client gets the response that the source would have sent. This cluster's
			// coordinator still doesn't know the producer, so the producer's next transaction will be aborted.
			r.ErrorCode = 0
			r.ProducerID = producers.UndisguiseID(q.ProducerID)
			r.ProducerEpoch = q.ProducerEpoch + 1
		case history.Fenced, moved.ReplacesProducer(x.Header()):
		case q.Commit && sink:
			// A Flink sink gets the coordinator's fatal error. After an abortable error, Flink would drop the transaction's records and go
			// on (KafkaCommitter.commit).
			x.Log().Warn("a sink commits a transaction whose records may not be here, and is refused so that it skips no input: "+
				"restore its job from a checkpoint before the loss of the source",
				"transactional_id", q.TransactionalID)
		case q.Commit && history.Outcome == producers.Absent:
			r.ErrorCode = kerr.UnknownProducerID.Code
		case q.Commit && history.CommitMissing:
			x.Log().Warn("a producer must repeat a transaction that began at the source; its records may be here already in some partitions",
				"transactional_id", q.TransactionalID)
			r.ErrorCode = kerr.UnknownProducerID.Code
		case q.Commit:
			x.Log().Warn("a producer commits a transaction that began at the source, "+
				"and it is not known whether all of its records are here: look for them before it sends them again",
				"transactional_id", q.TransactionalID, "producer_id", q.ProducerID, "producer_epoch", q.ProducerEpoch)
		case version < endTxnWithID:
			r.ErrorCode = 0 // Below EndTxn version 5, the client itself sends InitProducerId to get its next id.
		case history.Outcome != producers.Committed:
			AbortWithNewID(x, q, history.TimeoutMillis, func(next *kmsg.InitProducerIDRequest, done func(*kmsg.InitProducerIDResponse)) {
				h.initMoved(x, next, done)
			})
			return
		}
		replyKmsg(x, r)
	})
}

// These constants limit the transaction timeout that AbortWithNewID requests. The longest timeout is the brokers' default
// transaction.max.timeout.ms.
const (
	longestTxnMillis  = 15 * 60 * 1000
	shortestTxnMillis = 1000
)

// AbortWithNewID responds to the abort of a producer that has moved, and that this cluster's coordinator doesn't know. From EndTxn version
// 5 on, the response must contain the producer's next id and epoch. AbortWithNewID gets them by passing an InitProducerId request to
// requestID.
//
// That request needs a transaction timeout. If the producer's timeout is unknown, a long one is used, because a short one would abort the
// producer's transactions.
func AbortWithNewID(
	x Exchange,
	q *kmsg.EndTxnRequest,
	timeoutMillis int32,
	requestID func(*kmsg.InitProducerIDRequest, func(*kmsg.InitProducerIDResponse)),
) {
	if timeoutMillis <= 0 {
		timeoutMillis = longestTxnMillis
	}
	next := &kmsg.InitProducerIDRequest{
		Version: 4, TransactionalID: &q.TransactionalID, TransactionTimeoutMillis: timeoutMillis,
		ProducerID: q.ProducerID, ProducerEpoch: q.ProducerEpoch,
	}
	requestID(next, func(a *kmsg.InitProducerIDResponse) {
		if a.ErrorCode == kerr.InvalidTransactionTimeout.Code && timeoutMillis > shortestTxnMillis {
			AbortWithNewID(x, q, timeoutMillis*3/4, requestID)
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
