package seats

import (
	"encoding/binary"
	"slices"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// A failover creates no seats, so it evicts every group member. That is intended: a member that joins again goes back to the copied
// offsets, and rewrites the output that was lost in the failover. But the coordinator's errors would terminate many applications. So the
// front makes the eviction look like a rebalance that revokes all partitions. Until that rebalance, the member's commits are acknowledged
// but not stored.
//
// Each request still goes to the coordinator, and the front replaces only the errors that mean an unknown member. The coordinator returns
// these errors only after it has authorised the client.

// ConnState is what a front remembers about one client connection while it guides an evicted group member through a rebalance, as after a
// failover. The zero value is the state of a new connection.
type ConnState struct {
	// refusedGroup is the name of a group whose coordinator has refused this connection's client as an unknown member. It is cleared when
	// the coordinator accepts the client into that group again.
	refusedGroup string
	// revoking means that the evicted member has been sent an empty assignment in a heartbeat response.
	revoking bool
}

// MarkAccepted is called when a coordinator has accepted this connection's client as a group member. If the client was earlier refused as a
// member of the same group, the connection now forgets that refusal.
func (c *ConnState) MarkAccepted(s *AcceptedMember) {
	if s.Group == c.refusedGroup {
		*c = ConnState{}
	}
}

// EvictedRequest is a request from a consumer that a failover has evicted from its group. A consumer counts as evicted until the new
// cluster's coordinator has accepted it as a member. The front keeps the request until the response arrives, in order to replace errors
// that would terminate the application.
type EvictedRequest struct {
	q          *Request
	library    Library
	connection *ConnState
	// replacement is the response that the client gets if the coordinator refuses its JoinGroup or SyncGroup. If it is nil, the client gets
	// the coordinator's response.
	replacement kmsg.Response
}

// SeatID returns the member id that is sent to the coordinator. [Request.Translate] must have been called.
func (q *Request) SeatID() string { return q.seat.ID }

// Evict handles a request from a consumer that a failover has evicted from its group. It prepares e, with which the front later replaces
// the coordinator's errors in the response. changed is the body to send to the coordinator instead of the original, or nil. ok is false if
// the request needs no such handling. [Request.Translate] must have been called with the same body.
func (q *Request) Evict(library Library, c *ConnState, body []byte) (e EvictedRequest, changed []byte, ok bool) {
	e = EvictedRequest{q: q, library: library, connection: c}
	// A coordinator stores any commit without a generation while the group has no members, because admin tools commit in that way. So an
	// evicted member's commit is given a generation that the coordinator refuses.
	if q.key == protocol.KeyOffsetCommit && q.Client.Generation < 0 {
		if !e.lostItsGeneration() {
			return e, nil, false
		}
		q.seat.Generation = fencedGeneration
		return e, q.rewrite(body), true
	}
	if q.Client.ID == "" {
		return e, nil, false
	}
	if !library.getsRebalance() || len(body) > maxDecodedBytes {
		return e, nil, true
	}
	switch q.key {
	case protocol.KeyJoinGroup:
		e.replacement = e.joinResponse(body)
	case protocol.KeySyncGroup:
		e.replacement = e.syncResponse(body)
	case protocol.KeyOffsetFetch:
		// The coordinator would refuse an OffsetFetch with the evicted member's id, so the id is removed. The request must succeed, because
		// an application that has aborted a transaction fetches its offsets before it joins the group again.
		changed = q.withoutMember(body)
	}
	return e, changed, true
}

// withoutMember returns the body of an OffsetFetch request without the member id and epoch, as an admin tool would send it.
func (q *Request) withoutMember(body []byte) []byte {
	const noEpoch = -1
	out := kbin.AppendCompactNullableString(slices.Clone(body[:q.from]), nil)
	out = kbin.AppendInt32(out, noEpoch)
	return append(out, body[q.to:]...)
}

// lostItsGeneration reports whether a commit without a generation comes from an evicted member, rather than from a consumer that assigns
// its own partitions.
func (e EvictedRequest) lostItsGeneration() bool {
	if e.q.Group == e.connection.refusedGroup { // aiokafka drops its member id along with its generation, and then commits once more.
		return true
	}
	// With the consumer protocol, an evicted Java client keeps its member id. A Java client that assigns its own partitions has no member
	// id. librdkafka always has a member id, so the id proves nothing for that library.
	return e.q.Client.ID != "" && (e.library == Java || e.library == Streams)
}

// revokedID is a member id that no coordinator knows. After a failover, a front makes a member of a classic group give up its partitions by
// faking a rebalance, in which the member gets this id and an empty assignment. So when a request carries this id, any front knows that the
// member has reached the faked rebalance.
const revokedID = madeUpPrefix + "evicted"

func (e EvictedRequest) joinResponse(body []byte) kmsg.Response {
	join := kmsg.NewPtrJoinGroupRequest()
	if protocol.DecodeBody(e.q.version, body, join) != nil {
		return nil
	}
	if join.ProtocolType != "consumer" || len(join.Protocols) == 0 {
		// Other group types, such as Connect's workers, have no positions in partitions.
		return nil
	}
	a := kmsg.NewPtrJoinGroupResponse()
	a.Version = join.Version
	// Cooperative consumers and kafka-python keep their positions while they join. If they merely joined with a new id, they would resume
	// at their old positions in any partitions that they got again. So they first get a faked rebalance that revokes all partitions.
	keepsPositions := e.library == KafkaPython || ownsPartitions(join)
	if keepsPositions && join.MemberID != revokedID {
		a.Generation = 1
		a.ProtocolType = &join.ProtocolType
		a.Protocol = &join.Protocols[0].Name
		a.LeaderID = madeUpPrefix + "leader"
		a.MemberID = revokedID
		return a
	}
	// The client must now join as a new member. The coordinator's UNKNOWN_MEMBER_ID would achieve that, but the Java client would then fail
	// each commit until its next poll. So the Java client gets MEMBER_ID_REQUIRED with an empty member id, which makes it join without
	// failing commits.
	const knowsMemberIDRequired = 4
	if e.library == Java && join.Version >= knowsMemberIDRequired {
		a.ErrorCode = kerr.MemberIDRequired.Code
		a.Protocol = new("")
		return a
	}
	return nil
}

// ownsPartitions reports whether a consumer keeps partitions while it joins, as a cooperative consumer does.
func ownsPartitions(join *kmsg.JoinGroupRequest) bool {
	return slices.ContainsFunc(join.Protocols, func(p kmsg.JoinGroupRequestProtocol) bool {
		var m kmsg.ConsumerMemberMetadata
		return m.ReadFrom(p.Metadata) != nil || len(m.OwnedPartitions) > 0
	})
}

func (e EvictedRequest) syncResponse(body []byte) kmsg.Response {
	sync := kmsg.NewPtrSyncGroupRequest()
	if protocol.DecodeBody(e.q.version, body, sync) != nil {
		return nil
	}
	if sync.MemberID != revokedID {
		return &kmsg.SyncGroupResponse{Version: sync.Version, ErrorCode: kerr.RebalanceInProgress.Code}
	}
	nothing := new(kmsg.ConsumerMemberAssignment).AppendTo(nil)
	return &kmsg.SyncGroupResponse{
		Version:          sync.Version,
		ProtocolType:     sync.ProtocolType,
		Protocol:         sync.Protocol,
		MemberAssignment: nothing,
	}
}

// RewriteResponse replaces the coordinator's "unknown member" errors, which could terminate the application of a consumer that a failover
// has evicted. It takes the result of [Request.TranslateResponse], and returns the response body that the client gets. A refused commit may
// be turned into a success, although no offset was stored. The result dropped is then true.
func (e EvictedRequest) RewriteResponse(body []byte) (_ []byte, dropped bool) {
	if e.q.key == protocol.KeyOffsetCommit {
		return e.commitResponse(body)
	}
	if !ConfirmsMembership(e.q.key) || !isUnknownMember(e.errorCode(body)) {
		return body, false
	}
	e.rememberRefusal()
	switch {
	case !e.library.getsRebalance():
		return body, false
	case e.q.key == protocol.KeyHeartbeat:
		// The client gets REBALANCE_IN_PROGRESS instead of the coordinator's error. After UNKNOWN_MEMBER_ID, its Kafka library would fail
		// each commit without sending it.
		return (&kmsg.HeartbeatResponse{Version: e.q.version, ErrorCode: kerr.RebalanceInProgress.Code}).AppendTo(nil), false
	case e.q.key == protocol.KeyConsumerGroupHeartbeat:
		return e.heartbeatResponse(body), false
	case e.replacement != nil:
		return e.replacement.AppendTo(nil), false
	}
	return body, false
}

func (e EvictedRequest) rememberRefusal() {
	if e.connection.refusedGroup != e.q.Group {
		*e.connection = ConnState{refusedGroup: e.q.Group}
	}
}

// errorCode returns the error code of a response that has a single error code.
func (e EvictedRequest) errorCode(body []byte) int16 {
	if e.q.hasThrottleTime() {
		return codeAt(body, 4)
	}
	return codeAt(body, 0)
}

// codeAt returns the error code at byte position at, or 0 if the body is too short.
func codeAt(body []byte, at int) int16 {
	if len(body) < at+2 {
		return 0
	}
	return int16(binary.BigEndian.Uint16(body[at:]))
}

// isUnknownMember reports whether an error code means that the coordinator refused a request only because it doesn't recognise the member,
// or the member's generation or epoch.
func isUnknownMember(code int16) bool {
	switch code {
	case kerr.UnknownMemberID.Code, kerr.IllegalGeneration.Code, kerr.GroupIDNotFound.Code,
		kerr.StaleMemberEpoch.Code, kerr.FencedMemberEpoch.Code:
		return true
	}
	return false
}

// heartbeatAction says how a front responds to a heartbeat that the coordinator has refused because it doesn't know the member, as after a
// failover. The front first makes the member give up its partitions, and only then passes the coordinator's error on. This applies to the
// consumer and streams protocols.
type heartbeatAction uint8

const (
	requestFullHeartbeat heartbeatAction = iota // respond with NOT_COORDINATOR, after which the client sends a full heartbeat
	revoke                                      // respond with an empty assignment
	refuse                                      // pass the coordinator's error on
)

// revokingHeartbeatMillis is the heartbeat interval that a member is given while it gives up its partitions.
const revokingHeartbeatMillis = 1000

// nextAction decides how the front responds to a heartbeat that the coordinator has refused because it doesn't know the member. owned is
// the length of the heartbeat's list of owned topics, or of owned tasks for Kafka Streams. It is -1 if the heartbeat omits the list.
func (c *ConnState) nextAction(owned int) heartbeatAction {
	switch {
	case owned == 0:
		c.revoking = false
		return refuse
	case owned < 0 && !c.revoking:
		// The front revokes partitions by sending an empty assignment, and then waits for the member to confirm it. A member that owns
		// nothing would never confirm. So the front first needs a full heartbeat, which lists what the member owns.
		return requestFullHeartbeat
	}
	c.revoking = true
	return revoke
}

// heartbeatResponse returns the response to a ConsumerGroupHeartbeat from a member that the coordinator doesn't know after a failover. The
// front first revokes the member's partitions, and passes the coordinator's error on only when the member owns none.
//
// If the Java client got the error at once, it would join again in the background. The application could then commit its position from
// before the failover with the new member epoch, even in a transaction. Revoking prevents that, because the Java client gives partitions up
// only during a poll.
func (e EvictedRequest) heartbeatResponse(refusal []byte) []byte {
	q := e.q
	if q.Client.Generation <= joinEpoch {
		return refusal
	}
	a := kmsg.NewPtrConsumerGroupHeartbeatResponse()
	a.Version = q.version
	switch e.connection.nextAction(int(q.owned)) {
	case refuse:
		return refusal
	case requestFullHeartbeat:
		a.ErrorCode = kerr.NotCoordinator.Code
		a.ErrorMessage = &kerr.NotCoordinator.Description
	case revoke:
		a.MemberID = &q.Client.ID
		a.MemberEpoch = q.Client.Generation
		a.HeartbeatIntervalMillis = revokingHeartbeatMillis
		a.Assignment = &kmsg.ConsumerGroupHeartbeatResponseAssignment{}
	}
	return a.AppendTo(nil)
}

// commitResponse handles the response to an OffsetCommit from a member that the new coordinator doesn't know after a failover. For most
// client libraries, it turns the refusal into a success, because the error would terminate many applications. The offsets are not stored.
// They are lost, just like the last commits on the cluster that has failed.
func (e EvictedRequest) commitResponse(body []byte) (_ []byte, dropped bool) {
	a := kmsg.NewPtrOffsetCommitResponse()
	if protocol.DecodeBody(e.q.version, body, a) != nil {
		return body, false
	}
	refused := false
	for _, t := range a.Topics {
		for i, p := range t.Partitions {
			if isUnknownMember(p.ErrorCode) {
				t.Partitions[i].ErrorCode = 0
				refused = true
			}
		}
	}
	if !refused {
		return body, false
	}
	e.rememberRefusal()
	if !e.library.dropsCommits() {
		return body, false
	}
	return a.AppendTo(nil), true
}
