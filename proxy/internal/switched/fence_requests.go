package switched

import (
	"encoding/binary"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// Kind says what a fence does with a request.
type Kind uint8

// These are the kinds.
const (
	Writing   Kind = iota // it is held at once, and the fence waits for its answer
	Finishing             // it ends a client's work, so it passes a little longer than other writes
	Reading               // it is a Fetch, which is held unless it blocks something else
	Waiting               // it is held, but brokers may keep it for long and nothing that it changes is mirrored
	Asking                // it asks for an offset, and is held because another front may show the other cluster already
	Harmless              // it always passes
)

// Changes reports whether a fence must wait for the answer.
func (k Kind) Changes() bool { return k == Writing || k == Finishing }

// KindOf sorts an API. One that is not listed counts as a write.
func KindOf(key int16) Kind {
	switch kmsg.Key(key) {
	case kmsg.OffsetCommit, kmsg.LeaveGroup, kmsg.EndTxn, kmsg.ShareAcknowledge:
		return Finishing
	case kmsg.ConsumerGroupHeartbeat: // it joins, leaves, and hands partitions over (W45)
		return Finishing
	case kmsg.Fetch:
		return Reading
	case kmsg.JoinGroup, kmsg.SyncGroup, kmsg.ShareFetch:
		return Waiting
	case kmsg.ListOffsets, kmsg.OffsetFetch, kmsg.OffsetForLeaderEpoch:
		return Asking
	case kmsg.ApiVersions, kmsg.SASLHandshake, kmsg.SASLAuthenticate, kmsg.Metadata, kmsg.FindCoordinator,
		kmsg.Heartbeat, kmsg.ShareGroupHeartbeat, kmsg.StreamsGroupHeartbeat,
		kmsg.DescribeCluster, kmsg.DescribeTopicPartitions,
		kmsg.DescribeConfigs, kmsg.ListGroups, kmsg.DescribeGroups, kmsg.ConsumerGroupDescribe:
		return Harmless
	}
	return Writing
}

// fetchWithoutReplica is the first version of Fetch that begins with the time to wait (KIP-903).
const fetchWithoutReplica = 15

// fetchWithSession is the first version of Fetch that can have a session.
const fetchWithSession = 7

// fromWait returns the part of a Fetch that begins with the time to wait, as far as it is there, and its version.
func fromWait(start []byte) ([]byte, int16) {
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

// DontWait changes a whole Fetch request in place, so that the broker answers at once. It reports whether it could.
func DontWait(frame []byte) bool {
	b, _ := fromWait(frame)
	if len(b) < 4 {
		return false
	}
	clear(b[:4])
	return true
}

// Sessionless reports whether the start of a Fetch asks for no fetch session, if it is long enough to tell.
func Sessionless(start []byte) (sessionless, known bool) {
	const epochAt = 4 + 4 + 4 + 1 + 4 // the wait, two sizes, the isolation level and the session's id
	b, version := fromWait(start)
	if version < fetchWithSession || len(b) < epochAt+4 {
		return false, false
	}
	return int32(binary.BigEndian.Uint32(b[epochAt:])) < 0, true
}
