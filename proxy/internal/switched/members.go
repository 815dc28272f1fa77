package switched

import (
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// IsHeartbeat reports whether an API is a heartbeat, which keeps a member in its group.
func IsHeartbeat(key int16) bool {
	switch kmsg.Key(key) {
	case kmsg.Heartbeat, kmsg.ConsumerGroupHeartbeat, kmsg.ShareGroupHeartbeat, kmsg.StreamsGroupHeartbeat:
		return true
	}
	return false
}

// RetryLaterResponse returns a response body with COORDINATOR_LOAD_IN_PROGRESS, which makes the client send the request to its coordinator
// again. It supports OffsetCommit and the requests of transactions except Produce. It returns nil for other requests, and for requests that
// can't be parsed.
func RetryLaterResponse(hdr protocol.RequestHeader, frame []byte) []byte {
	code := kerr.CoordinatorLoadInProgress.Code
	if transactional(hdr) && hdr.Key != protocol.KeyProduce {
		if q, err := readRequest(hdr, frame); err == nil {
			return q.responseBody(code)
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

// NotCoordinatorResponse returns the response body that a member gets when its broker is no longer the coordinator. It returns nil unless
// the API is JoinGroup, SyncGroup or ConsumerGroupHeartbeat. The proxy can't just close the connection instead, because sarama passes the
// EOF to the application.
func NotCoordinatorResponse(key, version int16) []byte {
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

// syncProtocolTypeVersion is the first version of SyncGroup with the group's protocol type (KIP-559).
const syncProtocolTypeVersion = 5

// IsConnectSync reports whether a SyncGroup request comes from a Kafka Connect worker. start may be an incomplete frame.
func IsConnectSync(start []byte) bool {
	hdr, err := protocol.ParseRequestHeader(start)
	if err != nil || hdr.Version < syncProtocolTypeVersion {
		return false
	}
	r := kbin.Reader{Src: start[hdr.HeaderLen:]}
	r.CompactBytes()         // the group
	r.Int32()                // the group generation
	r.CompactBytes()         // the member id
	r.CompactNullableBytes() // the instance id
	return string(r.CompactNullableBytes()) == "connect"
}
