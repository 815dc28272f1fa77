package moved

import (
	"bytes"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/members/seats"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// NoRetry is the log start offset that makes Java abort a transaction on
// UNKNOWN_PRODUCER_ID. With -1, or with a start above its last acknowledged offset
// (-1 if there is none), it sends the batch again until its delivery timeout
// (TransactionManager.canRetry).
const NoRetry = -2

// AbortBatch answers a transactional batch so that Java, librdkafka and franz-go
// abort the transaction and keep the producer.
func AbortBatch(p *kmsg.ProduceResponseTopicPartition) {
	p.ErrorCode = kerr.UnknownProducerID.Code
	p.BaseOffset = -1
	p.LogAppendTime = -1
	p.LogStartOffset = NoRetry
	p.ErrorMessage = new("the transaction began before a failover: abort it and begin another")
}

// ReplacesProducer tells whether a client can go on only with a new producer, and so
// needs the fatal INVALID_PRODUCER_ID_MAPPING. Kafka Streams then makes one, while an
// abortable error from a commit ends its thread (StreamsProducer.commitTransaction).
// kafka-python 3.0 keeps its id if a transaction fails at its first request, so it would
// fail for ever (AddPartitionsToTxnHandler in transaction_manager.py). A front lets
// that request succeed instead, whoever sends it.
func ReplacesProducer(hdr protocol.RequestHeader) bool {
	beginsTransaction := hdr.Key == protocol.KeyAddPartitionsToTxn || hdr.Key == protocol.KeyAddOffsetsToTxn
	return IsStreams(hdr) || (beginsTransaction && bytes.HasPrefix(hdr.ClientID, []byte("kafka-python")))
}

// IsStreams tells whether a client belongs to Kafka Streams.
func IsStreams(hdr protocol.RequestHeader) bool {
	return bytes.Contains(hdr.ClientID, []byte(seats.StreamsClient))
}

// TransactionErrors replaces INVALID_PRODUCER_ID_MAPPING, which the coordinator
// here answers to a producer of the source and which is fatal since Kafka 4.0, by
// an error that only ends the transaction (W5).
func TransactionErrors(hdr protocol.RequestHeader) Edit {
	// Java has no case for the code in the answer to TxnOffsetCommit, so even Streams would die of it.
	streamsCommits := IsStreams(hdr) && hdr.Key == protocol.KeyTxnOffsetCommit
	if ReplacesProducer(hdr) && !streamsCommits {
		return nil
	}
	switch hdr.Key {
	case protocol.KeyProduce:
		return decoded(hdr, func(a *kmsg.ProduceResponse) {
			for _, t := range a.Topics {
				for i, p := range t.Partitions {
					if p.ErrorCode == kerr.InvalidProducerIDMapping.Code {
						AbortBatch(&t.Partitions[i])
					}
				}
			}
		})
	case protocol.KeyAddPartitionsToTxn:
		return decoded(hdr, func(a *kmsg.AddPartitionsToTxnResponse) {
			for _, t := range a.Topics {
				for i, p := range t.Partitions {
					t.Partitions[i].ErrorCode = abortable(p.ErrorCode, kerr.UnknownProducerID)
				}
			}
		})
	case protocol.KeyTxnOffsetCommit:
		// Java takes UNKNOWN_PRODUCER_ID for fatal in this answer.
		with := kerr.TransactionAbortable
		if hdr.Version < 4 || streamsCommits {
			with = kerr.UnknownMemberID
		}
		return decoded(hdr, func(a *kmsg.TxnOffsetCommitResponse) {
			for _, t := range a.Topics {
				for i, p := range t.Partitions {
					t.Partitions[i].ErrorCode = abortable(p.ErrorCode, with)
				}
			}
		})
	}
	return leadingCode(func(code int16) int16 { return abortable(code, kerr.UnknownProducerID) })
}

func abortable(code int16, with *kerr.Error) int16 {
	if code == kerr.InvalidProducerIDMapping.Code {
		return with.Code
	}
	return code
}
