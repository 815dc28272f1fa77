package switched

import (
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/clients/moved"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// epochPerTxnVersion is the first version of EndTxn and TxnOffsetCommit that gives each transaction its own producer epoch (KIP-890).
const epochPerTxnVersion = 5

// maxDecoded limits the size of the requests other than Produce that are decoded, because a decoded request takes more memory than its
// bytes.
const maxDecoded = 4 << 20

// transactional reports whether a request begins with a producer's transactional id.
func transactional(hdr protocol.RequestHeader) bool {
	switch hdr.Key {
	case protocol.KeyProduce:
		return hdr.Version >= 3
	case protocol.KeyAddPartitionsToTxn:
		return hdr.Version < 4 // later versions are for brokers
	case protocol.KeyInitProducerID, protocol.KeyAddOffsetsToTxn, protocol.KeyTxnOffsetCommit, protocol.KeyEndTxn:
		return true
	}
	return false
}

// transactionalID returns the transactional id at the start of a request's body, or "" if the id is null.
func transactionalID(hdr protocol.RequestHeader, body []byte) string {
	return readID(hdr, &kbin.Reader{Src: body})
}

func readID(hdr protocol.RequestHeader, r *kbin.Reader) string {
	if api, _ := protocol.LookupAPI(hdr.Key); api.Flexible(hdr.Version) {
		return string(r.CompactNullableBytes())
	}
	return string(r.Span(max(int(r.Int16()), 0)))
}

// txnRequest is a decoded request of a transactional producer, with its transactional id, producer id and epoch. After a switch, the proxy
// uses it to rewrite the request or to respond to it.
type txnRequest struct {
	producers.Txn
	decoded kmsg.Request // nil for Produce
	produce protocol.ProduceRequest
}

func readRequest(hdr protocol.RequestHeader, frame []byte) (*txnRequest, error) {
	body := frame[hdr.HeaderLen:]
	q := &txnRequest{Txn: producers.Txn{TransactionalID: transactionalID(hdr, body), ProducerID: -1}}
	if hdr.Key == protocol.KeyProduce {
		return q, q.readProduce(hdr.Version, body)
	}
	if len(body) > maxDecoded {
		return nil, protocol.ErrFrameTooLarge
	}
	q.decoded = kmsg.RequestForKey(hdr.Key)
	if err := protocol.DecodeBody(hdr.Version, body, q.decoded); err != nil {
		return nil, err
	}
	switch r := q.decoded.(type) {
	case *kmsg.InitProducerIDRequest:
		q.ProducerID = r.ProducerID
		q.Epoch = r.ProducerEpoch
	case *kmsg.AddPartitionsToTxnRequest:
		q.ProducerID = r.ProducerID
		q.Epoch = r.ProducerEpoch
	case *kmsg.AddOffsetsToTxnRequest:
		q.ProducerID = r.ProducerID
		q.Epoch = r.ProducerEpoch
	case *kmsg.TxnOffsetCommitRequest:
		q.ProducerID = r.ProducerID
		q.Epoch = r.ProducerEpoch
	case *kmsg.EndTxnRequest:
		q.ProducerID = r.ProducerID
		q.Epoch = r.ProducerEpoch
		q.OwnEpoch = r.Version >= epochPerTxnVersion
	}
	return q, nil
}

func (q *txnRequest) readProduce(version int16, body []byte) error {
	if err := q.produce.Decode(version, body); err != nil || q.produce.Acks == 0 { // a transactional producer never uses acks=0
		return err
	}
	for _, t := range q.produce.Topics {
		for _, p := range t.Partitions {
			if b, _, err := protocol.NextBatch(p.Records); err == nil {
				q.ProducerID = b.ProducerID()
				q.Epoch = b.ProducerEpoch()
				return nil
			}
		}
	}
	return nil
}

// respond sends the client a response with one error code for the whole request. INVALID_PRODUCER_ID_MAPPING is fatal to many clients. For
// these clients, respond replaces it with an error that only aborts the transaction. The proxy makes the same replacement in the brokers'
// responses.
func (q *txnRequest) respond(x virtual.Exchange, code int16) {
	body := q.responseBody(code)
	if edit := moved.TransactionErrors(x.Header()); edit != nil {
		var err error
		body, err = edit(body)
		if err != nil {
			x.Close(virtual.FaultBadFrame, err)
			return
		}
	}
	x.Reply([][]byte{body})
}

func (q *txnRequest) responseBody(code int16) []byte {
	switch r := q.decoded.(type) {
	case *kmsg.InitProducerIDRequest:
		return (&kmsg.InitProducerIDResponse{Version: r.Version, ErrorCode: code, ProducerID: -1, ProducerEpoch: -1}).AppendTo(nil)
	case *kmsg.EndTxnRequest:
		return (&kmsg.EndTxnResponse{Version: r.Version, ErrorCode: code, ProducerID: -1, ProducerEpoch: -1}).AppendTo(nil)
	case *kmsg.AddOffsetsToTxnRequest:
		return (&kmsg.AddOffsetsToTxnResponse{Version: r.Version, ErrorCode: code}).AppendTo(nil)
	case *kmsg.AddPartitionsToTxnRequest:
		a := kmsg.AddPartitionsToTxnResponse{Version: r.Version}
		for _, t := range r.Topics {
			at := kmsg.AddPartitionsToTxnResponseTopic{Topic: t.Topic}
			for _, p := range t.Partitions {
				at.Partitions = append(at.Partitions, kmsg.AddPartitionsToTxnResponseTopicPartition{Partition: p, ErrorCode: code})
			}
			a.Topics = append(a.Topics, at)
		}
		return a.AppendTo(nil)
	case *kmsg.TxnOffsetCommitRequest:
		a := kmsg.TxnOffsetCommitResponse{Version: r.Version}
		for _, t := range r.Topics {
			at := kmsg.TxnOffsetCommitResponseTopic{Topic: t.Topic, TopicID: t.TopicID}
			for _, p := range t.Partitions {
				at.Partitions = append(at.Partitions, kmsg.TxnOffsetCommitResponseTopicPartition{Partition: p.Partition, ErrorCode: code})
			}
			a.Topics = append(a.Topics, at)
		}
		return a.AppendTo(nil)
	}
	for _, t := range q.produce.Topics {
		for i := range t.Partitions {
			t.Partitions[i].Refuse(code, "the producer got its id before its clients were switched to this cluster")
		}
	}
	return q.produce.AppendAnswer(nil)
}
