package moved

import (
	"bytes"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/members/seats"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// NoRetry is a log start offset for Produce responses. Together with UNKNOWN_PRODUCER_ID, it makes the Java producer abort its transaction.
//
// The value must be below -1. The producer resends the batch until its delivery timeout if the log start offset is -1, or is above the last
// acknowledged offset (TransactionManager.canRetry). Before the first acknowledgement, the last acknowledged offset is -1.
const NoRetry = -2

// AbortBatch fills in the response to a transactional batch so that Java, librdkafka and franz-go abort the transaction and keep the
// producer.
func AbortBatch(p *kmsg.ProduceResponseTopicPartition) {
	p.ErrorCode = kerr.UnknownProducerID.Code
	p.BaseOffset = -1
	p.LogAppendTime = -1
	p.LogStartOffset = NoRetry
	p.ErrorMessage = new("the transaction began before a failover: abort it and begin another")
}

// ReplacesProducer reports whether a client can recover only by creating a new producer. Such a client must get the fatal error
// INVALID_PRODUCER_ID_MAPPING. There are two cases:
//
//   - Kafka Streams creates a new producer after the fatal error. An abortable error from a commit would end its thread instead
//     (StreamsProducer.commitTransaction).
//   - kafka-python 3.0 keeps its producer id if the first request of a transaction fails, so it would fail for ever
//     (AddPartitionsToTxnHandler in transaction_manager.py). This case arises only without a front, because a front makes that first
//     request succeed for every client library.
func ReplacesProducer(hdr protocol.RequestHeader) bool {
	beginsTransaction := hdr.Key == protocol.KeyAddPartitionsToTxn || hdr.Key == protocol.KeyAddOffsetsToTxn
	return IsStreams(hdr) || (beginsTransaction && bytes.HasPrefix(hdr.ClientID, []byte("kafka-python")))
}

// IsStreams reports whether a request comes from a Kafka Streams application.
func IsStreams(hdr protocol.RequestHeader) bool {
	return bytes.Contains(hdr.ClientID, []byte(seats.StreamsClient))
}

// TransactionErrors returns a function that edits a response, by replacing INVALID_PRODUCER_ID_MAPPING with an error that only aborts the
// transaction (W5). A producer that has moved here still uses the producer id that the source gave it. This cluster's coordinator refuses
// that id with INVALID_PRODUCER_ID_MAPPING, which is fatal since Kafka 4.0.
//
// Some clients, such as Kafka Streams, recover only if they get the fatal error, because they then create a new producer. For these
// clients, TransactionErrors returns nil.
func TransactionErrors(hdr protocol.RequestHeader) Edit {
	// Kafka Streams normally recovers from INVALID_PRODUCER_ID_MAPPING by creating a new producer. But Java doesn't handle this error in a
	// TxnOffsetCommit response, so there the error must be replaced for Kafka Streams too.
	streamsCommits := IsStreams(hdr) && hdr.Key == protocol.KeyTxnOffsetCommit
	if ReplacesProducer(hdr) && !streamsCommits {
		return nil
	}
	switch hdr.Key {
	case protocol.KeyProduce:
		return editDecoded(hdr, func(a *kmsg.ProduceResponse) {
			for _, t := range a.Topics {
				for i, p := range t.Partitions {
					if p.ErrorCode == kerr.InvalidProducerIDMapping.Code {
						AbortBatch(&t.Partitions[i])
					}
				}
			}
		})
	case protocol.KeyAddPartitionsToTxn:
		return editDecoded(hdr, func(a *kmsg.AddPartitionsToTxnResponse) {
			for _, t := range a.Topics {
				for i, p := range t.Partitions {
					t.Partitions[i].ErrorCode = abortable(p.ErrorCode, kerr.UnknownProducerID)
				}
			}
		})
	case protocol.KeyTxnOffsetCommit:
		// Java treats UNKNOWN_PRODUCER_ID as fatal in a TxnOffsetCommit response.
		with := kerr.TransactionAbortable
		if hdr.Version < 4 || streamsCommits {
			with = kerr.UnknownMemberID
		}
		return editDecoded(hdr, func(a *kmsg.TxnOffsetCommitResponse) {
			for _, t := range a.Topics {
				for i, p := range t.Partitions {
					t.Partitions[i].ErrorCode = abortable(p.ErrorCode, with)
				}
			}
		})
	}
	return editLeadingCode(func(code int16) int16 { return abortable(code, kerr.UnknownProducerID) })
}

func abortable(code int16, with *kerr.Error) int16 {
	if code == kerr.InvalidProducerIDMapping.Code {
		return with.Code
	}
	return code
}
