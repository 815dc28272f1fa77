package seats

import (
	"encoding/binary"
	"slices"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// A failover makes no seats, so it evicts every member. That is wanted: a member that joins again goes back to the copied offsets,
// and writes the output again that the failover has lost. But the coordinator's refusals end many applications. So the eviction is
// made to look like a rebalance that takes all partitions away, and the commits until then are acknowledged and not stored.
//
// Each request still goes to the coordinator, and only its refusals of an unknown member are replaced. It has authorised the client by then.

// Connection is what the rules must remember of a client's connection. Its zero value is that of a new one.
type Connection struct {
	group string // in which the coordinator has refused an evicted member, and accepted none since
	// revoking says that this member has been sent an empty assignment in a heartbeat's answer.
	revoking bool
}

// Accepted takes a sighting on the connection.
func (c *Connection) Accepted(s *Sighting) {
	if s.Group == c.group {
		*c = Connection{}
	}
}

// Evicted is a request of a member that the cluster has not accepted since a failover.
type Evicted struct {
	q          *Request
	library    Library
	connection *Connection
	// replacement is the answer to a JoinGroup or SyncGroup that the coordinator refuses, or nil if its own will do.
	replacement kmsg.Response
}

// SeatID returns the member's id as the coordinator gets it. [Request.Translate] must have been called.
func (q *Request) SeatID() string { return q.seat.ID }

// Evict applies the rules to a request, after [Request.Translate] has seen the same body. It also returns the body that the
// coordinator gets instead, or nil. ok is false if no rule applies.
func (q *Request) Evict(library Library, c *Connection, body []byte) (e Evicted, changed []byte, ok bool) {
	e = Evicted{q: q, library: library, connection: c}
	// A group that has no members yet stores any commit without a generation, as it would that of a tool.
	if q.key == protocol.KeyOffsetCommit && q.Client.Generation < 0 {
		if !e.lostItsGeneration() {
			return e, nil, false
		}
		q.seat.Generation = fenced
		return e, q.rewrite(body), true
	}
	if q.Client.ID == "" {
		return e, nil, false
	}
	if !library.rebalances() || len(body) > mostDecoded {
		return e, nil, true
	}
	switch q.key {
	case protocol.KeyJoinGroup:
		e.replacement = e.joinAnswer(body)
	case protocol.KeySyncGroup:
		e.replacement = e.syncAnswer(body)
	case protocol.KeyOffsetFetch:
		// An application asks for its offsets after it has aborted a transaction, and joins again only when it has got them.
		changed = q.withoutMember(body)
	}
	return e, changed, true
}

// withoutMember returns an OffsetFetch as a tool would send it.
func (q *Request) withoutMember(body []byte) []byte {
	const noEpoch = -1
	out := kbin.AppendCompactNullableString(slices.Clone(body[:q.from]), nil)
	out = kbin.AppendInt32(out, noEpoch)
	return append(out, body[q.to:]...)
}

// lostItsGeneration tells an evicted member's commit without a generation from that of a consumer which assigns its own partitions.
func (e Evicted) lostItsGeneration() bool {
	if e.q.Group == e.connection.group { // aiokafka forgets its id too, and then commits once more
		return true
	}
	// Java keeps its id with the consumer protocol, and has none unless it has subscribed. librdkafka has one in any case.
	return e.q.Client.ID != "" && (e.library == Java || e.library == Streams)
}

// revokedID is the member id of a classic member in the generation that takes its partitions away. No coordinator knows it, so any
// front can tell how far the member has come.
const revokedID = marker + "evicted"

func (e Evicted) joinAnswer(body []byte) kmsg.Response {
	join := kmsg.NewPtrJoinGroupRequest()
	if protocol.DecodeBody(e.q.version, body, join) != nil {
		return nil
	}
	if join.ProtocolType != "consumer" || len(join.Protocols) == 0 { // Connect's workers, for example, have no positions
		return nil
	}
	a := kmsg.NewPtrJoinGroupResponse()
	a.Version = join.Version
	// A member that merely joined with a new id would keep its positions in the partitions that it got again.
	keepsPositions := e.library == KafkaPython || ownsPartitions(join)
	if keepsPositions && join.MemberID != revokedID {
		a.Generation = 1
		a.ProtocolType = &join.ProtocolType
		a.Protocol = &join.Protocols[0].Name
		a.LeaderID = marker + "leader"
		a.MemberID = revokedID
		return a
	}
	// After UNKNOWN_MEMBER_ID, Java would fail each commit until its next poll. This makes it join without an id too.
	const knowsMemberIDRequired = 4
	if e.library == Java && join.Version >= knowsMemberIDRequired {
		a.ErrorCode = kerr.MemberIDRequired.Code
		a.Protocol = new("")
		return a
	}
	return nil
}

// ownsPartitions reports whether a consumer keeps partitions while it joins, as a cooperative one does.
func ownsPartitions(join *kmsg.JoinGroupRequest) bool {
	return slices.ContainsFunc(join.Protocols, func(p kmsg.JoinGroupRequestProtocol) bool {
		var m kmsg.ConsumerMemberMetadata
		return m.ReadFrom(p.Metadata) != nil || len(m.OwnedPartitions) > 0
	})
}

func (e Evicted) syncAnswer(body []byte) kmsg.Response {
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

// Answer takes the result of [Request.Answer], and returns the body that the client gets. dropped says that it acknowledges a commit
// which was not stored.
func (e Evicted) Answer(body []byte) (_ []byte, dropped bool) {
	if e.q.key == protocol.KeyOffsetCommit {
		return e.answerCommit(body)
	}
	if !KeepsMember(e.q.key) || !unknownMember(e.errorCode(body)) {
		return body, false
	}
	e.noteRefusal()
	switch {
	case !e.library.rebalances():
		return body, false
	case e.q.key == protocol.KeyHeartbeat:
		// After UNKNOWN_MEMBER_ID, the library would fail each commit without sending it.
		return (&kmsg.HeartbeatResponse{Version: e.q.version, ErrorCode: kerr.RebalanceInProgress.Code}).AppendTo(nil), false
	case e.q.key == protocol.KeyConsumerGroupHeartbeat:
		return e.answerHeartbeat(body), false
	case e.replacement != nil:
		return e.replacement.AppendTo(nil), false
	}
	return body, false
}

func (e Evicted) noteRefusal() {
	if e.connection.group != e.q.Group {
		*e.connection = Connection{group: e.q.Group}
	}
}

// errorCode returns that of an answer which has only one.
func (e Evicted) errorCode(body []byte) int16 {
	if e.q.hasThrottleTime() {
		return codeAt(body, 4)
	}
	return codeAt(body, 0)
}

// codeAt returns 0 for a body that is cut short.
func codeAt(body []byte, at int) int16 {
	if len(body) < at+2 {
		return 0
	}
	return int16(binary.BigEndian.Uint16(body[at:]))
}

// unknownMember reports whether a coordinator has refused a request only because of the member that has sent it.
func unknownMember(code int16) bool {
	switch code {
	case kerr.UnknownMemberID.Code, kerr.IllegalGeneration.Code, kerr.GroupIDNotFound.Code,
		kerr.StaleMemberEpoch.Code, kerr.FencedMemberEpoch.Code:
		return true
	}
	return false
}

// step is what a refused heartbeat is answered with, in the protocols in which the coordinator assigns.
type step uint8

const (
	askWhatItOwns step = iota // NOT_COORDINATOR, after which a client sends a full heartbeat
	revoke                    // an empty assignment
	refuse                    // the coordinator's error
)

// revokingHeartbeatMillis is the interval that a member is given while it gives up its partitions.
const revokingHeartbeatMillis = 1000

// nextStep takes the length of a heartbeat's list of what the member owns, or -1 if it leaves that list out.
func (c *Connection) nextStep(owned int) step {
	switch {
	case owned == 0:
		c.revoking = false
		return refuse
	case owned < 0 && !c.revoking: // a member that owned nothing would never confirm an empty assignment
		return askWhatItOwns
	}
	c.revoking = true
	return revoke
}

// answerHeartbeat lets a member of the consumer protocol hear that it is unknown only when it owns no partitions. Java would otherwise
// join in the background, and its application could commit its old position with the new epoch, also in a transaction. But it gives
// partitions up only during a poll.
func (e Evicted) answerHeartbeat(refusal []byte) []byte {
	q := e.q
	if q.Client.Generation <= joinEpoch {
		return refusal
	}
	a := kmsg.NewPtrConsumerGroupHeartbeatResponse()
	a.Version = q.version
	switch e.connection.nextStep(int(q.owned)) {
	case refuse:
		return refusal
	case askWhatItOwns:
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

// answerCommit acknowledges a commit that the coordinator has refused. It shares the fate of the lost cluster's last commits.
func (e Evicted) answerCommit(body []byte) (_ []byte, dropped bool) {
	a := kmsg.NewPtrOffsetCommitResponse()
	if protocol.DecodeBody(e.q.version, body, a) != nil {
		return body, false
	}
	refused := false
	for _, t := range a.Topics {
		for i, p := range t.Partitions {
			if unknownMember(p.ErrorCode) {
				t.Partitions[i].ErrorCode = 0
				refused = true
			}
		}
	}
	if !refused {
		return body, false
	}
	e.noteRefusal()
	if !e.library.dropsCommits() {
		return body, false
	}
	return a.AppendTo(nil), true
}
