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

// initMoved requests a new producer id for a transactional producer that may have got its present id on the source.
//
// If this cluster's coordinator doesn't know the transactional id, it issues a new producer id. If it knows the transactional id under
// another producer id, it responds "fenced". That error is right if a newer producer has started on this cluster. It is wrong if the same
// producer used this cluster earlier, moved away, and has now come back.
//
// initMoved tells the two cases apart by time. If the last transaction on this cluster began before the producer wrote to the source, the
// producer has come back. initMoved then requests a fresh id.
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
	// On the source, a newer producer with the same transactional id has fenced this client (W32). But this cluster's coordinator may have
	// issued the client's producer id and epoch itself. So the request goes to the coordinator if it knows the transactional id, and is
	// refused otherwise.
	sendRequest(x, d, func(a *kmsg.DescribeTransactionsResponse) {
		if len(a.TransactionStates) != 1 || a.TransactionStates[0].ErrorCode != kerr.TransactionalIDNotFound.Code {
			requestID()
			return
		}
		done(&kmsg.InitProducerIDResponse{Version: q.Version, ErrorCode: kerr.InvalidProducerEpoch.Code, ProducerID: -1, ProducerEpoch: -1})
	})
}

// maxEpochSteps limits how many InitProducerId requests ReplyWithUnusedID sends to catch up with a producer's former epoch. Each request
// raises the epoch by one. A few are normally enough, because librdkafka raises its epoch only after an error.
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
