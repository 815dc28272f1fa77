package virtual

import (
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// handleInitProducerID marks the ids of producers without transactions as this cluster's, so that they can't collide
// with ids that producers bring from the source (M24). It also lets a transactional producer come back after a
// failback.
func (h *Handlers) handleInitProducerID(x Exchange, version int16, body []byte) {
	q := kmsg.NewPtrInitProducerIDRequest()
	switch err := protocol.DecodeBody(version, body, q); {
	case err != nil:
		badRequest(x, err)
	case q.TransactionalID == nil:
		h.markProducerID(x, q)
	case q.ProducerID >= 0 && h.moves.StoppedWithin(producers.Retention):
		h.initMoved(x, q, func(r *kmsg.InitProducerIDResponse) { ReplyWithUnusedID(x, q, r) })
	default:
		x.Forward()
	}
}

func (h *Handlers) markProducerID(x Exchange, q *kmsg.InitProducerIDRequest) {
	meta := kmsg.NewPtrMetadataRequest()
	meta.Version = 4 // as old as InitProducerId
	meta.Topics = []kmsg.MetadataRequestTopic{}
	if oldest, _, ok := x.UpstreamVersion(protocol.KeyMetadata); ok {
		meta.Version = max(meta.Version, oldest)
	}
	ask(x, meta, func(m *kmsg.MetadataResponse) {
		ask(x, q, func(r *kmsg.InitProducerIDResponse) {
			if r.ErrorCode == 0 && m.ClusterID != nil {
				if h.moves != nil {
					r.ProducerID = producers.Spread(r.ProducerID, h.moves.TopicID())
				}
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
func (h *Handlers) initMoved(x Exchange, q *kmsg.InitProducerIDRequest, done func(*kmsg.InitProducerIDResponse)) {
	d := &kmsg.DescribeTransactionsRequest{TransactionalIDs: []string{*q.TransactionalID}}
	if _, _, describes := x.UpstreamVersion(d.Key()); !describes {
		ask(x, q, done)
		return
	}
	if h.stopsAreDue() {
		done(&kmsg.InitProducerIDResponse{
			Version:       q.Version,
			ErrorCode:     kerr.CoordinatorLoadInProgress.Code,
			ProducerID:    -1,
			ProducerEpoch: -1,
		})
		return
	}
	there := producers.Recall(h.moves.EachFailoverProducers, producers.Txn{
		TransactionalID: *q.TransactionalID,
		ProducerID:      q.ProducerID,
		Epoch:           q.ProducerEpoch,
	})
	take := func() {
		ask(x, q, func(r *kmsg.InitProducerIDResponse) {
			if r.ErrorCode != kerr.ProducerFenced.Code && r.ErrorCode != kerr.InvalidProducerEpoch.Code {
				done(r)
				return
			}
			ask(x, d, func(a *kmsg.DescribeTransactionsResponse) {
				for _, here := range a.TransactionStates {
					if here.ErrorCode == 0 && here.ProducerID != q.ProducerID && there.Succeeds(here.StartTimestamp, here.TimeoutMillis) {
						anew := *q
						anew.ProducerID = -1
						anew.ProducerEpoch = -1
						ask(x, &anew, done)
						return
					}
				}
				done(r)
			})
		})
	}
	if !there.Fenced {
		take()
		return
	}
	// A successor has written to the source (W32). If the coordinator knows the id, the identity may be one of its own.
	ask(x, d, func(a *kmsg.DescribeTransactionsResponse) {
		if len(a.TransactionStates) != 1 || a.TransactionStates[0].ErrorCode != kerr.TransactionalIDNotFound.Code {
			take()
			return
		}
		done(&kmsg.InitProducerIDResponse{Version: q.Version, ErrorCode: kerr.InvalidProducerEpoch.Code, ProducerID: -1, ProducerEpoch: -1})
	})
}

// maxEpochSteps bounds the round trips of ReplyWithUnusedID. librdkafka raises its epoch only after an error.
const maxEpochSteps = 8

// ReplyWithUnusedID answers a moved producer's request q with r, or with a higher epoch if the producer may have had r's
// id and epoch on the other cluster (W5). librdkafka restarts a partition's sequence only if they differ from the ones
// that it last used there (rd_kafka_toppar_producer_serve), and dies of the broker's refusal otherwise.
func ReplyWithUnusedID(x Exchange, q *kmsg.InitProducerIDRequest, r *kmsg.InitProducerIDResponse) {
	// Both clusters count producer ids from 0, so this one may give the id that the producer had on the other. The producer may have
	// used every epoch up to its own there, and each further InitProducerId raises the epoch here by one.
	behind := q.ProducerEpoch - r.ProducerEpoch
	maybeUsed := r.ErrorCode == 0 && r.ProducerID == q.ProducerID && behind >= 0
	if !maybeUsed || behind >= maxEpochSteps {
		// The epoch need not rise, or that would take too many round trips.
		replyKmsg(x, r)
		return
	}

	next := *q
	next.ProducerEpoch = r.ProducerEpoch
	ask(x, &next, func(a *kmsg.InitProducerIDResponse) {
		if a.ErrorCode != 0 || a.ProducerEpoch <= r.ProducerEpoch {
			replyKmsg(x, r)
			return
		}
		ReplyWithUnusedID(x, q, a)
	})
}
