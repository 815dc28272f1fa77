package seats

import (
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// A group with group.protocol=streams gets no seats, so a planned switch evicts its members too. When a commit fails, a thread of
// Kafka Streams unsubscribes and subscribes again. If a heartbeat is refused while it gives up its tasks for that, it ends up without
// a subscription, and the application shuts down (StreamsMembershipManager.onFenced in 4.3.1). So such a member, too, hears that it is
// unknown only when it owns nothing.

// StreamsHeartbeat is a heartbeat of a member that has joined, perhaps on the other cluster.
type StreamsHeartbeat struct {
	request    *kmsg.StreamsGroupHeartbeatRequest
	connection *Connection
}

// ReadStreamsHeartbeat returns false for a request that joins or leaves, or can't be read.
func ReadStreamsHeartbeat(c *Connection, version int16, body []byte) (StreamsHeartbeat, bool) {
	q := kmsg.NewPtrStreamsGroupHeartbeatRequest()
	if len(body) > mostDecoded || protocol.DecodeBody(version, body, q) != nil {
		return StreamsHeartbeat{}, false
	}
	if q.MemberEpoch <= joinEpoch {
		c.revoking = false
		return StreamsHeartbeat{}, false
	}
	return StreamsHeartbeat{request: q, connection: c}, true
}

// Answer returns the body that the client gets.
func (h StreamsHeartbeat) Answer(body []byte) []byte {
	q := h.request
	const throttleTime = 4
	if !unknownMember(codeAt(body, throttleTime)) {
		return body
	}
	owned := len(q.ActiveTasks)
	if q.ActiveTasks == nil {
		owned = -1
	}
	a := kmsg.NewPtrStreamsGroupHeartbeatResponse()
	a.Version = q.Version
	switch h.connection.nextStep(owned) {
	case refuse:
		return body
	case askWhatItOwns:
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
