package moved

import (
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// A static member that comes back to a cluster finds its own earlier member id
// there until that one's session ends, and is fenced by it (W4). The member left
// before the stop, so the session ends within one session timeout of the stop.
const (
	// usualSession is the default of group.consumer.max.session.timeout.ms. It also
	// covers the 45 s that classic members use by default.
	usualSession = time.Minute
	// longestSession is the default of group.max.session.timeout.ms.
	longestSession = 30 * time.Minute
)

// groupErrors makes a member that has moved join anew. r stands behind the group id.
func groupErrors(s Stops, hdr protocol.RequestHeader, r *kbin.Reader) Edit {
	switch hdr.Key {
	case protocol.KeyHeartbeat, protocol.KeySyncGroup:
		return leadingCode(func(code int16) int16 { return classicCode(s, code) })
	case protocol.KeyJoinGroup:
		session := time.Duration(r.Int32()) * time.Millisecond
		return leadingCode(func(code int16) int16 {
			if code == kerr.FencedInstanceID.Code && s.StoppedWithin(session) {
				return kerr.UnknownMemberID.Code
			}
			return code
		})
	case protocol.KeyOffsetCommit:
		member := r.Int32() > 0 // tools and consumers without a subscription commit with the epoch -1
		return decoded(hdr, func(a *kmsg.OffsetCommitResponse) {
			for _, t := range a.Topics {
				for i, p := range t.Partitions {
					t.Partitions[i].ErrorCode = classicCode(s, memberCode(s, member, p.ErrorCode))
				}
			}
		})
	}
	r.CompactBytes() // the member id
	// Only a join has the epoch 0. A member that leaves sends -1, or -2 if it is static, and may well live on: Kafka Streams leaves
	// after a failed commit in order to join again.
	member := r.Int32() != 0
	return leadingCode(func(code int16) int16 { return memberCode(s, member, code) })
}

// retryOffsetFetch is for a member that got partitions just before it moved. Java's poll would throw UNKNOWN_MEMBER_ID
// (CommitRequestManager.handleGroupLevelError). Now it asks again until a heartbeat has made it join here.
func retryOffsetFetch(a *kmsg.OffsetFetchResponse) {
	for i := range a.Groups {
		if g := &a.Groups[i]; g.ErrorCode == kerr.UnknownMemberID.Code {
			g.ErrorCode = kerr.CoordinatorLoadInProgress.Code
		}
	}
}

// classicCode is for the requests of a classic member that don't name its session
// timeout. After the usual one it sends the member to JoinGroup, which names it.
func classicCode(s Stops, code int16) int16 {
	switch {
	case code != kerr.FencedInstanceID.Code:
	case s.StoppedWithin(usualSession):
		return kerr.UnknownMemberID.Code
	case s.StoppedWithin(longestSession):
		return kerr.RebalanceInProgress.Code
	}
	return code
}

// memberCode is for the protocols in which the broker assigns (KIP-848). Java takes
// all three errors for fatal (ConsumerHeartbeatRequestManager and its base class).
// member says that the client has joined, which may have been on the other cluster.
func memberCode(s Stops, member bool, code int16) int16 {
	switch {
	case member && code == kerr.GroupIDNotFound.Code:
		// The group is only committed offsets here. A join makes it a group.
		return kerr.UnknownMemberID.Code
	case member && code == kerr.FencedInstanceID.Code && s.StoppedWithin(usualSession):
		return kerr.UnknownMemberID.Code
	case code == kerr.UnreleasedInstanceID.Code && s.StoppedWithin(usualSession):
		return kerr.CoordinatorLoadInProgress.Code
	}
	return code
}
