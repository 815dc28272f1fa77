package switched

import (
	"encoding/binary"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// RequestKind classifies a Kafka request by how a front treats it during the switch's fence, the time in which fronts make requests wait.
// The kind says whether the request must wait, and whether the switch must wait for its response.
type RequestKind uint8

// These are the kinds of requests.
const (
	// Writing is the kind of requests that change something, such as Produce. A switch blocks them first, and waits for the responses to
	// those that were already forwarded.
	Writing RequestKind = iota
	// Finishing is the kind of writes with which a client completes its work, such as OffsetCommit and EndTxn. A switch blocks them a
	// little later than other writes.
	Finishing
	// Reading is the kind of Fetch requests. A Fetch waits during a switch, unless the next request on the same connection may pass and
	// would be delayed by the Fetch.
	Reading
	// LongPolling requests wait during a switch. The switch doesn't wait for the responses to those already forwarded. Brokers may delay
	// these responses for a long time, and nothing that the requests change is mirrored.
	LongPolling
	// QueryingOffsets requests look offsets up. They wait during a switch, because another front may already lead to the other cluster.
	QueryingOffsets
	Harmless // Harmless requests are always forwarded.
)

// IsWrite reports whether a switch must wait for the responses to requests of this kind.
func (k RequestKind) IsWrite() bool { return k == Writing || k == Finishing }

// KindOf returns the kind of an API's requests. An API that is not listed is treated as a write.
func KindOf(key int16) RequestKind {
	switch kmsg.Key(key) {
	case kmsg.OffsetCommit, kmsg.LeaveGroup, kmsg.EndTxn, kmsg.ShareAcknowledge:
		return Finishing
	case kmsg.ConsumerGroupHeartbeat: // members use this heartbeat to join, leave and hand partitions over (W45)
		return Finishing
	case kmsg.Fetch:
		return Reading
	case kmsg.JoinGroup, kmsg.SyncGroup, kmsg.ShareFetch:
		return LongPolling
	case kmsg.ListOffsets, kmsg.OffsetFetch, kmsg.OffsetForLeaderEpoch:
		return QueryingOffsets
	case kmsg.ApiVersions, kmsg.SASLHandshake, kmsg.SASLAuthenticate, kmsg.Metadata, kmsg.FindCoordinator,
		kmsg.Heartbeat, kmsg.ShareGroupHeartbeat, kmsg.StreamsGroupHeartbeat,
		kmsg.DescribeCluster, kmsg.DescribeTopicPartitions,
		kmsg.DescribeConfigs, kmsg.ListGroups, kmsg.DescribeGroups, kmsg.ConsumerGroupDescribe:
		return Harmless
	}
	return Writing
}

// fetchWithoutReplica is the first version of Fetch whose body begins with MaxWaitMillis instead of a replica id (KIP-903).
const fetchWithoutReplica = 15

// fetchWithSession is the first version of Fetch that can have a session.
const fetchWithSession = 7

// fetchFromMaxWait returns the bytes of a Fetch request from the field MaxWaitMillis on, and the request's version. start may be an
// incomplete frame.
func fetchFromMaxWait(start []byte) ([]byte, int16) {
	hdr, err := protocol.ParseRequestHeader(start)
	at := hdr.HeaderLen
	if hdr.Version < fetchWithoutReplica {
		at += 4
	}
	if err != nil || len(start) < at {
		return nil, 0
	}
	return start[at:], hdr.Version
}

// ClearMaxWait sets MaxWaitMillis to 0 in a complete Fetch request, so that the broker responds at once. It changes frame in place, and
// reports whether it succeeded.
func ClearMaxWait(frame []byte) bool {
	b, _ := fetchFromMaxWait(frame)
	if len(b) < 4 {
		return false
	}
	clear(b[:4])
	return true
}

// Sessionless reports whether a Fetch request uses no fetch session. known is false if start is too short to decide, or if the request's
// version has no sessions.
func Sessionless(start []byte) (sessionless, known bool) {
	const epochAt = 4 + 4 + 4 + 1 + 4 // The session epoch follows MaxWaitMillis, MinBytes, MaxBytes, IsolationLevel and SessionID.
	b, version := fetchFromMaxWait(start)
	if version < fetchWithSession || len(b) < epochAt+4 {
		return false, false
	}
	return int32(binary.BigEndian.Uint32(b[epochAt:])) < 0, true
}
