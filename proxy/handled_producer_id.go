package proxy

import (
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/moved"
)

// handleInitProducerID marks the ids of producers without transactions as this
// cluster's (M24), and lets a transactional producer come back after a failback.
func (h *handlers) handleInitProducerID(x exchange, version int16, body []byte) {
	q := kmsg.NewPtrInitProducerIDRequest()
	switch err := protocol.DecodeBody(version, body, q); {
	case err != nil:
		badRequest(x, err)
	case q.TransactionalID == nil:
		markProducerID(x, q)
	case q.ProducerID >= 0 && h.moves.StoppedWithin(producers.Retention):
		h.initMoved(x, q, func(r *kmsg.InitProducerIDResponse) { replyKmsg(x, r) })
	default:
		x.Forward()
	}
}

func markProducerID(x exchange, q *kmsg.InitProducerIDRequest) {
	meta := kmsg.NewPtrMetadataRequest()
	meta.Version, meta.Topics = 4, []kmsg.MetadataRequestTopic{} // as old as InitProducerId
	if oldest, _, ok := x.UpstreamVersion(protocol.KeyMetadata); ok {
		meta.Version = max(meta.Version, oldest)
	}
	ask(x, meta, func(m *kmsg.MetadataResponse) {
		ask(x, q, func(r *kmsg.InitProducerIDResponse) {
			if r.ErrorCode == 0 && m.ClusterID != nil {
				r.ProducerID = producers.HomeOf(*m.ClusterID).Mark(r.ProducerID)
			}
			replyKmsg(x, r)
		})
	})
}

// initMoved asks for an id in place of the one in q, which may be the source's.
//
// A coordinator that doesn't know the transactional id gives one. If it knows it
// under another producer id it answers "fenced", which is right when a successor has
// started here. It is wrong when what it knows is this producer from before it left:
// then the last transaction here began before the producer worked at the source.
func (h *handlers) initMoved(x exchange, q *kmsg.InitProducerIDRequest, done func(*kmsg.InitProducerIDResponse)) {
	ask(x, q, func(r *kmsg.InitProducerIDResponse) {
		d := &kmsg.DescribeTransactionsRequest{TransactionalIDs: []string{*q.TransactionalID}}
		_, _, describes := x.UpstreamVersion(d.Key())
		if !describes || r.ErrorCode != kerr.ProducerFenced.Code && r.ErrorCode != kerr.InvalidProducerEpoch.Code {
			done(r)
			return
		}
		there := producers.Recall(h.moves.Stops, producers.Txn{TransactionalID: *q.TransactionalID, ProducerID: q.ProducerID, Epoch: q.ProducerEpoch})
		ask(x, d, func(a *kmsg.DescribeTransactionsResponse) {
			for _, here := range a.TransactionStates {
				if here.ErrorCode == 0 && here.ProducerID != q.ProducerID && there.Succeeds(here.StartTimestamp, here.TimeoutMillis) {
					anew := *q
					anew.ProducerID, anew.ProducerEpoch = -1, -1
					ask(x, &anew, done)
					return
				}
			}
			done(r)
		})
	})
}

// endTxnWithID is the first version of EndTxn whose answer gives the producer its
// next id and epoch (KIP-890).
const endTxnWithID = 5

// handleEndTxn ends a transaction that began at the source (W5). The coordinator is
// asked first, so it authorises the client and serves its own producers.
func (h *handlers) handleEndTxn(x exchange, version int16, body []byte) {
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
		there := producers.Recall(h.moves.Stops, producers.Txn{
			TransactionalID: q.TransactionalID, ProducerID: q.ProducerID, Epoch: q.ProducerEpoch, OwnEpoch: version >= endTxnWithID,
		})
		switch {
		case q.Commit && there.Outcome == producers.Committed:
			// This is the source's answer. The next transaction is the one to be aborted.
			r.ErrorCode, r.ProducerID, r.ProducerEpoch = 0, q.ProducerID, q.ProducerEpoch+1
		case there.Fenced, moved.ReplacesProducer(x.Header()):
		case q.Commit && there.Outcome == producers.Absent:
			r.ErrorCode = kerr.UnknownProducerID.Code
		case q.Commit:
			x.Log().Warn("a producer commits a transaction that began at the source, and it is not known whether all of its records are here: look for them before it sends them again",
				"transactional_id", q.TransactionalID, "producer_id", q.ProducerID, "producer_epoch", q.ProducerEpoch)
		case version < endTxnWithID:
			r.ErrorCode = 0 // such a client asks for its next id by itself
		case there.Outcome != producers.Committed:
			h.abortMoved(x, q, r, there.TimeoutMillis)
			return
		}
		replyKmsg(x, r)
	})
}

// Bounds of the transaction timeout that abortMoved asks for. The longest is the
// brokers' default transaction.max.timeout.ms.
const (
	longestTxnMillis  = 15 * 60 * 1000
	shortestTxnMillis = 1000
)

// abortMoved answers an abort with an id of this cluster. If the producer's timeout
// is not known it takes a long one, because a short one would abort its work.
func (h *handlers) abortMoved(x exchange, q *kmsg.EndTxnRequest, r *kmsg.EndTxnResponse, timeoutMillis int32) {
	if timeoutMillis <= 0 {
		timeoutMillis = longestTxnMillis
	}
	next := &kmsg.InitProducerIDRequest{
		Version: 4, TransactionalID: &q.TransactionalID, TransactionTimeoutMillis: timeoutMillis,
		ProducerID: q.ProducerID, ProducerEpoch: q.ProducerEpoch,
	}
	h.initMoved(x, next, func(a *kmsg.InitProducerIDResponse) {
		if a.ErrorCode == kerr.InvalidTransactionTimeout.Code && timeoutMillis > shortestTxnMillis {
			h.abortMoved(x, q, r, timeoutMillis*3/4)
			return
		}
		if r.ErrorCode, r.ProducerID, r.ProducerEpoch = a.ErrorCode, a.ProducerID, a.ProducerEpoch; a.ErrorCode == 0 {
			x.Log().Info("a transactional producer has moved here", "transactional_id", q.TransactionalID, "producer_id", a.ProducerID, "timeout_ms", timeoutMillis)
		}
		replyKmsg(x, r)
	})
}
