package moved

import (
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// A static member that moves back to a cluster may find that the coordinator still has the member's earlier member id. The coordinator then
// fences the member until the earlier session expires (W4). The member left the cluster before the failover, so that session expires within
// one session timeout after the failover.
const (
	// usualSession is the default of group.consumer.max.session.timeout.ms. It also
	// covers the 45 s that classic members use by default.
	usualSession = time.Minute
	// longestSession is the default of group.max.session.timeout.ms.
	longestSession = 30 * time.Minute
)

// editGroupErrors returns an Edit for the response to a group member's request. A member that has moved to this cluster can get errors that
// are fatal to the client, such as GROUP_ID_NOT_FOUND. The Edit replaces them with errors that make the member join its group again. r must
// be positioned after the request's group id.
func editGroupErrors(s Failovers, hdr protocol.RequestHeader, r *kbin.Reader) Edit {
	switch hdr.Key {
	case protocol.KeyHeartbeat, protocol.KeySyncGroup:
		return editLeadingCode(func(code int16) int16 { return mapClassicError(s, code) })
	case protocol.KeyJoinGroup:
		session := time.Duration(r.Int32()) * time.Millisecond
		return editLeadingCode(func(code int16) int16 {
			if code == kerr.FencedInstanceID.Code && s.ClientsMovedWithin(session) {
				return kerr.UnknownMemberID.Code
			}
			return code
		})
	case protocol.KeyOffsetCommit:
		member := r.Int32() > 0 // tools and consumers without a subscription commit with the epoch -1
		return editDecoded(hdr, func(a *kmsg.OffsetCommitResponse) {
			for _, t := range a.Topics {
				for i, p := range t.Partitions {
					t.Partitions[i].ErrorCode = mapClassicError(s, mapMemberError(s, member, p.ErrorCode))
				}
			}
		})
	}
	r.CompactBytes() // the member id
	// Only a joining member sends the epoch 0. A leaving member sends -1, or -2 if it is static. A leaving member needs a recoverable error
	// too, because it may keep running. For example, Kafka Streams leaves after a failed commit in order to join again.
	member := r.Int32() != 0
	return editLeadingCode(func(code int16) int16 { return mapMemberError(s, member, code) })
}

// retryOffsetFetch replaces UNKNOWN_MEMBER_ID in an OffsetFetch response with a retriable error. A member gets UNKNOWN_MEMBER_ID if it was
// assigned partitions just before it moved, and Java's poll would throw that error (CommitRequestManager.handleGroupLevelError). With the
// retriable error, the member retries until a heartbeat has made it join the group on this cluster.
func retryOffsetFetch(a *kmsg.OffsetFetchResponse) {
	for i := range a.Groups {
		if g := &a.Groups[i]; g.ErrorCode == kerr.UnknownMemberID.Code {
			g.ErrorCode = kerr.CoordinatorLoadInProgress.Code
		}
	}
}

// mapClassicError replaces the fatal error FENCED_INSTANCE_ID for a member of a classic group. A static member that has moved back to this
// cluster can be fenced by its own earlier session, until that session expires. The session timeout is unknown here, because only JoinGroup
// requests contain it.
//
// In the first minute after a failover, the member gets UNKNOWN_MEMBER_ID instead. For the rest of the first 30 minutes, it gets
// REBALANCE_IN_PROGRESS. The member then sends a JoinGroup request, which reveals its session timeout.
func mapClassicError(s Failovers, code int16) int16 {
	switch {
	case code != kerr.FencedInstanceID.Code:
	case s.ClientsMovedWithin(usualSession):
		return kerr.UnknownMemberID.Code
	case s.ClientsMovedWithin(longestSession):
		return kerr.RebalanceInProgress.Code
	}
	return code
}

// mapMemberError replaces three errors of the group protocols in which the broker assigns the partitions (KIP-848). Java treats all three
// as fatal (ConsumerHeartbeatRequestManager and its base class). member is true if the client has already joined the group, on either
// cluster.
func mapMemberError(s Failovers, member bool, code int16) int16 {
	switch {
	case member && code == kerr.GroupIDNotFound.Code:
		// On this cluster, the group has only committed offsets so far. UNKNOWN_MEMBER_ID makes the member join, and the join creates the
		// group.
		return kerr.UnknownMemberID.Code
	case member && code == kerr.FencedInstanceID.Code && s.ClientsMovedWithin(usualSession):
		return kerr.UnknownMemberID.Code
	case code == kerr.UnreleasedInstanceID.Code && s.ClientsMovedWithin(usualSession):
		return kerr.CoordinatorLoadInProgress.Code
	}
	return code
}
