package seats

import (
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// A group with group.protocol=streams gets no seats. So even after a planned switch, the new coordinator refuses the members' commits and
// heartbeats, because it doesn't know the members.
//
// The two refusals together can shut the application down. After a refused commit, a thread of Kafka Streams unsubscribes and subscribes
// again. If a heartbeat is refused while the thread is giving up its tasks, the thread ends up without a subscription
// (StreamsMembershipManager.onFenced in 4.3.1). So the front passes the refusal of a heartbeat on only when the member owns no tasks.

// StreamsHeartbeat is a StreamsGroupHeartbeat request from a member that has already joined its group, perhaps on the other cluster. A
// front keeps the request until the response arrives. If the coordinator responds that it doesn't know the member, the front first revokes
// the member's tasks, and only then lets that error through.
type StreamsHeartbeat struct {
	request    *kmsg.StreamsGroupHeartbeatRequest
	connection *ConnState
}

// ReadStreamsHeartbeat decodes a StreamsGroupHeartbeat request. It returns false if the request joins or leaves the group, or can't be
// decoded.
func ReadStreamsHeartbeat(c *ConnState, version int16, body []byte) (StreamsHeartbeat, bool) {
	q := kmsg.NewPtrStreamsGroupHeartbeatRequest()
	if len(body) > maxDecodedBytes || protocol.DecodeBody(version, body, q) != nil {
		return StreamsHeartbeat{}, false
	}
	if q.MemberEpoch <= joinEpoch {
		c.revoking = false
		return StreamsHeartbeat{}, false
	}
	return StreamsHeartbeat{request: q, connection: c}, true
}

// RewriteResponse takes the coordinator's response body, and returns the body that the client gets.
func (h StreamsHeartbeat) RewriteResponse(body []byte) []byte {
	q := h.request
	const throttleTime = 4
	if !isUnknownMember(codeAt(body, throttleTime)) {
		return body
	}
	owned := len(q.ActiveTasks)
	if q.ActiveTasks == nil {
		owned = -1
	}
	a := kmsg.NewPtrStreamsGroupHeartbeatResponse()
	a.Version = q.Version
	switch h.connection.nextAction(owned) {
	case refuse:
		return body
	case requestFullHeartbeat:
		a.ErrorCode = kerr.NotCoordinator.Code
		a.ErrorMessage = &kerr.NotCoordinator.Description
	case revoke:
		a.MemberID = q.MemberID
		a.MemberEpoch = q.MemberEpoch
		a.HeartbeatIntervalMillis = revokingHeartbeatMillis
		a.EndpointInformationEpoch = q.EndpointInformationEpoch
		none := []kmsg.TaskIDs{}
		a.ActiveTasks = none
		a.StandbyTasks = none
		a.WarmupTasks = none
	}
	return a.AppendTo(nil)
}
