package switched

import (
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// IsHeartbeat reports whether an API keeps a client in its group.
func IsHeartbeat(key int16) bool {
	switch kmsg.Key(key) {
	case kmsg.Heartbeat, kmsg.ConsumerGroupHeartbeat, kmsg.ShareGroupHeartbeat, kmsg.StreamsGroupHeartbeat:
		return true
	}
	return false
}

// Later returns the body of an answer on which a client sends a request to its coordinator again. It is nil for other
// requests, and for those that can't be read.
func Later(hdr protocol.RequestHeader, frame []byte) []byte {
	code := kerr.CoordinatorLoadInProgress.Code
	if transactional(hdr) && hdr.Key != protocol.KeyProduce {
		if q, err := readRequest(hdr, frame); err == nil {
			return q.answerBody(code)
		}
	}
	q := kmsg.NewPtrOffsetCommitRequest()
	a := kmsg.OffsetCommitResponse{Version: hdr.Version}
	if hdr.Key != protocol.KeyOffsetCommit || protocol.DecodeBody(hdr.Version, frame[hdr.HeaderLen:], q) != nil {
		return nil
	}
	for _, t := range q.Topics {
		at := kmsg.OffsetCommitResponseTopic{Topic: t.Topic, TopicID: t.TopicID}
		for _, p := range t.Partitions {
			at.Partitions = append(at.Partitions, kmsg.OffsetCommitResponseTopicPartition{Partition: p.Partition, ErrorCode: code})
		}
		a.Topics = append(a.Topics, at)
	}
	return a.AppendTo(nil)
}

// Resigned returns the body of the answer that a member gets when its broker ceases to be the coordinator. It is
// nil for other requests. A closed connection is no substitute, because sarama hands its EOF to the application.
func Resigned(key, version int16) []byte {
	code := kerr.NotCoordinator.Code
	switch key {
	case protocol.KeyJoinGroup:
		return (&kmsg.JoinGroupResponse{Version: version, ErrorCode: code, Generation: -1}).AppendTo(nil)
	case protocol.KeySyncGroup:
		return (&kmsg.SyncGroupResponse{Version: version, ErrorCode: code}).AppendTo(nil)
	case protocol.KeyConsumerGroupHeartbeat:
		return (&kmsg.ConsumerGroupHeartbeatResponse{Version: version, ErrorCode: code}).AppendTo(nil)
	}
	return nil
}

// namesItsProtocol is the first version of SyncGroup with the group's protocol type (KIP-559).
const namesItsProtocol = 5

// SyncsWorkers reports whether the start of a SyncGroup request is that of a Connect worker.
func SyncsWorkers(start []byte) bool {
	hdr, err := protocol.ParseRequestHeader(start)
	if err != nil || hdr.Version < namesItsProtocol {
		return false
	}
	r := kbin.Reader{Src: start[hdr.HeaderLen:]}
	r.CompactBytes()         // the group
	r.Int32()                // the generation
	r.CompactBytes()         // the member id
	r.CompactNullableBytes() // the instance id
	return string(r.CompactNullableBytes()) == "connect"
}
