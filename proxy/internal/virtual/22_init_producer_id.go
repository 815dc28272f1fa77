package virtual

import (
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// handleInitProducerID serves an InitProducerId. For a producer without transactions, it tags the new id as belonging to this cluster, so
// that the id can't collide with ids that producers bring from the source (M24). It also lets a transactional producer return to this
// cluster after a failback.
func (h *Handlers) handleInitProducerID(x Exchange, version int16, body []byte) {
	q := kmsg.NewPtrInitProducerIDRequest()
	switch err := protocol.DecodeBody(version, body, q); {
	case err != nil:
		badRequest(x, err)
	case q.TransactionalID == nil:
		h.tagProducerID(x, q)
	case q.ProducerID >= 0 && h.moves.ClientsMovedWithin(producers.Retention):
		h.initMoved(x, q, func(r *kmsg.InitProducerIDResponse) { ReplyWithUnusedID(x, q, r) })
	default:
		x.Forward()
	}
}

func (h *Handlers) tagProducerID(x Exchange, q *kmsg.InitProducerIDRequest) {
	meta := kmsg.NewPtrMetadataRequest()
	meta.Version = 4 // Every broker that supports InitProducerId is new enough for this version.
	meta.Topics = []kmsg.MetadataRequestTopic{}
	if oldest, _, ok := x.UpstreamVersion(protocol.KeyMetadata); ok {
		meta.Version = max(meta.Version, oldest)
	}
	sendRequest(x, meta, func(m *kmsg.MetadataResponse) {
		sendRequest(x, q, func(r *kmsg.InitProducerIDResponse) {
			if r.ErrorCode == 0 && m.ClusterID != nil {
				if h.moves != nil {
					r.ProducerID = producers.ShiftID(r.ProducerID, h.moves.TopicID())
				}
				r.ProducerID = producers.TagOf(*m.ClusterID).TagID(r.ProducerID)
			}
			replyKmsg(x, r)
		})
	})
}

// initMoved requests a new producer id to replace the id in q, which the source may have issued.
//
// A coordinator that doesn't know the transactional id issues a new producer id. A coordinator that knows the transactional id under
// another producer id responds "fenced". That error is right if a newer producer has started on this cluster. But the coordinator may only
// remember this same producer, from before it moved away. initMoved detects this case, in which the last transaction on this cluster began
// before the producer wrote to the source. It then requests a fresh id.
func (h *Handlers) initMoved(x Exchange, q *kmsg.InitProducerIDRequest, done func(*kmsg.InitProducerIDResponse)) {
	d := &kmsg.DescribeTransactionsRequest{TransactionalIDs: []string{*q.TransactionalID}}
	if _, _, describes := x.UpstreamVersion(d.Key()); !describes {
		sendRequest(x, q, done)
		return
	}
	if h.failoversPending() {
		done(&kmsg.InitProducerIDResponse{
			Version:       q.Version,
			ErrorCode:     kerr.CoordinatorLoadInProgress.Code,
			ProducerID:    -1,
			ProducerEpoch: -1,
		})
		return
	}
	history := producers.ReconstructTxn(h.moves.EachFailoverProducers, producers.Txn{
		TransactionalID: *q.TransactionalID,
		ProducerID:      q.ProducerID,
		Epoch:           q.ProducerEpoch,
	})
	requestID := func() {
		sendRequest(x, q, func(r *kmsg.InitProducerIDResponse) {
			if r.ErrorCode != kerr.ProducerFenced.Code && r.ErrorCode != kerr.InvalidProducerEpoch.Code {
				done(r)
				return
			}
			sendRequest(x, d, func(a *kmsg.DescribeTransactionsResponse) {
				for _, local := range a.TransactionStates {
					if local.ErrorCode == 0 && local.ProducerID != q.ProducerID && history.IsSuccessorOf(local.StartTimestamp, local.TimeoutMillis) {
						anew := *q
						anew.ProducerID = -1
						anew.ProducerEpoch = -1
						sendRequest(x, &anew, done)
						return
					}
				}
				done(r)
			})
		})
	}
	if !history.Fenced {
		requestID()
		return
	}
	// A newer producer with this transactional id has written to the source (W32). If this cluster's coordinator doesn't know the
	// transactional id, the request is refused. Otherwise the coordinator decides, because it may have issued the producer's id and epoch
	// itself.
	sendRequest(x, d, func(a *kmsg.DescribeTransactionsResponse) {
		if len(a.TransactionStates) != 1 || a.TransactionStates[0].ErrorCode != kerr.TransactionalIDNotFound.Code {
			requestID()
			return
		}
		done(&kmsg.InitProducerIDResponse{Version: q.Version, ErrorCode: kerr.InvalidProducerEpoch.Code, ProducerID: -1, ProducerEpoch: -1})
	})
}

// maxEpochSteps bounds the round trips of ReplyWithUnusedID. librdkafka raises its epoch only after an error.
const maxEpochSteps = 8

// ReplyWithUnusedID sends the response r to a producer that has moved from the other cluster. If the producer may already have used r's id
// and epoch on that cluster, ReplyWithUnusedID first obtains a higher epoch (W5). With an unchanged id and epoch, librdkafka would not
// restart a partition's sequence numbers (rd_kafka_toppar_producer_serve). The broker would then refuse the batch, which is fatal to the
// producer.
func ReplyWithUnusedID(x Exchange, q *kmsg.InitProducerIDRequest, r *kmsg.InitProducerIDResponse) {
	// Both clusters count producer ids from 0, so this cluster may issue the id that the producer had on the other cluster. The producer
	// may have used every epoch up to its current one. Each further InitProducerId raises the epoch on this cluster by one.
	behind := q.ProducerEpoch - r.ProducerEpoch
	maybeUsed := r.ErrorCode == 0 && r.ProducerID == q.ProducerID && behind >= 0
	if !maybeUsed || behind >= maxEpochSteps {
		// The epoch need not rise, or raising it would take too many round trips.
		replyKmsg(x, r)
		return
	}

	next := *q
	next.ProducerEpoch = r.ProducerEpoch
	sendRequest(x, &next, func(a *kmsg.InitProducerIDResponse) {
		if a.ErrorCode != 0 || a.ProducerEpoch <= r.ProducerEpoch {
			replyKmsg(x, r)
			return
		}
		ReplyWithUnusedID(x, q, a)
	})
}
