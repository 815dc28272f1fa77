package seats

import (
	"encoding/binary"
	"slices"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// HasMemberID reports whether requests of this API and version contain the id of a member of a classic group or a consumer protocol group.
func HasMemberID(key, version int16) bool {
	switch kmsg.Key(key) {
	case kmsg.OffsetCommit:
		return version >= 1
	case kmsg.TxnOffsetCommit:
		return version >= 3
	case kmsg.OffsetFetch:
		return version >= 9
	}
	return ConfirmsMembership(key) || kmsg.Key(key) == kmsg.LeaveGroup
}

// ConfirmsMembership reports whether the responses of an API confirm to a member that it is in its group. A front reads these responses to
// learn which members its clients are, so that a switch can create seats for them.
func ConfirmsMembership(key int16) bool {
	switch key {
	case protocol.KeyHeartbeat, protocol.KeyJoinGroup, protocol.KeySyncGroup, protocol.KeyConsumerGroupHeartbeat:
		return true
	}
	return false
}

const (
	// maxProtocols limits how many protocols are remembered for a member. Real clients list up to three.
	maxProtocols = 16
	// maxDecodedBytes limits the size of a request that is fully decoded, because the decoded form takes more memory.
	maxDecodedBytes = 1 << 20
)

// Request is a group member's request, such as a Heartbeat or an OffsetCommit, parsed just far enough to find its member id and generation.
// The proxy uses it to replace these with the id and generation of the member's seat, and to translate the response back.
type Request struct {
	Group  string
	Client Name // the member id and generation that the client sent

	key, version       int16
	flexible           bool
	from, to           int // the range of bytes in the body that holds Client
	terms              Terms
	static             bool
	partial            bool // the request is a ConsumerGroupHeartbeat that omits unchanged fields
	needsFullHeartbeat bool // the client must send a full heartbeat instead of this partial one
	// owned is the number of topics in a ConsumerGroupHeartbeat's list of owned partitions, or -1 if the list is omitted.
	owned int32
	// epochBase is added to the member epoch in the response, so that the client never sees an epoch that it has already had on the old
	// cluster.
	epochBase  int32
	seat       Name              // the member id and generation that are sent to the coordinator
	mustRejoin bool              // the client must join again instead of getting its seat's assignment
	leaving    map[string]string // for a LeaveGroup: the member ids that the client sent, by their seats' ids
}

// reader decodes the fields of a Kafka request or response body one by one. It reads strings in the compact encoding if the message has a
// flexible version.
type reader struct {
	kbin.Reader
	flexible bool
}

// text reads a nullable string. It returns "" for null.
func (r *reader) text() string {
	if r.flexible {
		return string(r.CompactNullableBytes())
	}
	return string(r.Span(max(int(r.Int16()), 0)))
}

// ParseRequest reads the first fields of a request's body. It returns nil if this kind of request has no member id, or if the body is
// malformed.
func ParseRequest(key, version int16, body []byte) *Request {
	if !HasMemberID(key, version) {
		return nil
	}
	api, _ := protocol.LookupAPI(key)
	q := &Request{key: key, version: version, flexible: api.Flexible(version)}
	r := &reader{kbin.Reader{Src: body}, q.flexible}
	if key == protocol.KeyOffsetFetch && r.CompactArrayLen() != 1 { // a member fetches only its own group's offsets
		return nil
	}
	q.Group = r.text()
	switch kmsg.Key(key) {
	case kmsg.TxnOffsetCommit: // the first string was the transactional id
		q.Group = r.text()
		r.Span(8 + 2) // the producer's id and epoch
	case kmsg.JoinGroup:
		q.terms.SessionMillis = r.Int32()
		q.terms.RebalanceMillis = q.terms.SessionMillis
		if version >= 1 {
			q.terms.RebalanceMillis = r.Int32()
		}
	}
	q.from = len(body) - len(r.Src)
	if q.generationFirst() {
		q.Client.Generation = r.Int32()
	}
	if !q.listsMembers() {
		q.Client.ID = r.text()
	}
	if q.generationLast() {
		q.Client.Generation = r.Int32()
	}
	q.to = len(body) - len(r.Src)
	q.seat = q.Client
	switch key {
	case protocol.KeyJoinGroup:
		q.readProtocols(r)
	case protocol.KeyConsumerGroupHeartbeat:
		q.readHeartbeat(r)
	}
	if !r.Ok() {
		return nil
	}
	return q
}

func (q *Request) generationFirst() bool {
	return q.key != protocol.KeyJoinGroup && kmsg.Key(q.key) != kmsg.LeaveGroup && !q.generationLast()
}

func (q *Request) generationLast() bool {
	return q.key == protocol.KeyConsumerGroupHeartbeat || q.key == protocol.KeyOffsetFetch
}

func (q *Request) listsMembers() bool { return kmsg.Key(q.key) == kmsg.LeaveGroup && q.version >= 3 }

func (q *Request) readProtocols(r *reader) {
	q.static = q.version >= 5 && r.text() != ""
	r.text() // the protocol type
	count := r.ArrayLen
	skip := func() { r.Bytes() }
	if q.flexible {
		count = r.CompactArrayLen
		skip = func() {
			r.CompactBytes()
			for tags := r.Uvarint(); tags > 0 && r.Ok(); tags-- {
				r.Uvarint()
				r.Span(int(r.Uvarint()))
			}
		}
	}
	for range min(count(), maxProtocols) {
		q.terms.Protocols = append(q.terms.Protocols, r.text())
		skip()
	}
}

// Translate returns the body to send to the coordinator, in which the client's member id and generation are replaced by those of its seat.
// It returns nil if the body needs no change. c holds the group's seats, or is nil.
func (q *Request) Translate(c *Mapping, body []byte) []byte {
	if c == nil {
		return nil
	}
	if q.listsMembers() {
		return q.translateLeaving(c, body)
	}
	var at generationOrder
	q.seat, at = c.translate(q.Client)
	if q.seat == q.Client {
		return q.rebalanceIfLeaderless(c, body)
	}
	q.mustRejoin = at == aheadOfSeat
	q.epochBase = c.EpochBase
	// The client may send an older epoch than it had when its seat was created. In a classic group, such a client is a zombie. But with the
	// consumer protocol (c.EpochBase > 0), only one client ever uses a member id, so the client has merely missed a response. Coordinators
	// tolerate that, so the request gets the seat's epoch.
	//
	// A TxnOffsetCommit with an older epoch is still refused, because it may be for a partition that the client has given up since.
	missedResponse := at == behindSeat && c.EpochBase > 0 && q.key != protocol.KeyTxnOffsetCommit
	if missedResponse {
		q.seat.Generation = c.Generation
	}

	// A client that has just moved may have different partitions from its seat, if its group was rebalancing at the switch or if the client
	// has missed a response. A partition could then have two consumers or none (W45). The client gets its whole assignment only in response
	// to a full heartbeat. So a partial heartbeat is forwarded with an epoch that the coordinator refuses. The error makes the client send
	// a full heartbeat.
	justMoved := q.Client.Generation <= c.EpochBase && q.seat.Generation == c.Generation
	mayDiffer := c.AssignmentMayDiffer || missedResponse
	if q.partial && justMoved && mayDiffer {
		q.seat.Generation = fencedGeneration
		q.needsFullHeartbeat = true
	}
	return q.rewrite(body)
}

// rewrite returns a copy of the request's body, in which the client's member id and generation are replaced by those in q.seat.
func (q *Request) rewrite(body []byte) []byte {
	out := slices.Clone(body[:q.from])
	if q.generationFirst() {
		out = kbin.AppendInt32(out, q.seat.Generation)
	}
	if q.flexible {
		out = kbin.AppendCompactString(out, q.seat.ID)
	} else {
		out = kbin.AppendString(out, q.seat.ID)
	}
	if q.generationLast() {
		out = kbin.AppendInt32(out, q.seat.Generation)
	}
	return append(out, body[q.to:]...)
}

func (q *Request) translateLeaving(c *Mapping, body []byte) []byte {
	leave := kmsg.NewPtrLeaveGroupRequest()
	if len(body) > maxDecodedBytes || protocol.DecodeBody(q.version, body, leave) != nil {
		return nil
	}
	seatOf := map[string]string{}
	for _, s := range c.Seats {
		for _, name := range s.Names {
			seatOf[name.ID] = s.ID
		}
	}
	q.leaving = map[string]string{}
	for i, m := range leave.Members {
		if seat, ok := seatOf[m.MemberID]; ok {
			leave.Members[i].MemberID = seat
			q.leaving[seat] = m.MemberID
		}
	}
	return leave.AppendTo(nil)
}

// rebalanceIfLeaderless forces a rebalance when a static member restarts, if the switch didn't know which client was the group's leader. It
// returns the changed body of the request, or nil.
//
// The restarting client may have been the leader on the old cluster, and so the only client that watched for new partitions. If the switch
// has made another client's seat the leader, this client would come back as a follower, and nobody would watch. A coordinator rebalances
// when a member's protocols change. So a made-up protocol is added to the client's JoinGroup, and the client is then told to join again.
func (q *Request) rebalanceIfLeaderless(c *Mapping, body []byte) []byte {
	q.mustRejoin = c.Leaderless && q.Client.Generation == c.Generation
	staticRestart := q.static && q.Client.ID == ""
	switch {
	case !c.Leaderless || !staticRestart:
		return nil // The group's leader is known, or the request is not a static member's first JoinGroup.
	case len(body) > maxDecodedBytes:
		return nil // Decoding the request would take too much memory.
	}

	join := kmsg.NewPtrJoinGroupRequest()
	if protocol.DecodeBody(q.version, body, join) != nil || len(join.Protocols) == 0 {
		return nil
	}
	join.Protocols = append(join.Protocols, kmsg.JoinGroupRequestProtocol{Name: madeUpPrefix + *join.InstanceID})
	return join.AppendTo(nil)
}

// NeedsResponse reports whether the response must be passed to [Request.TranslateResponse].
func (q *Request) NeedsResponse() bool { return ConfirmsMembership(q.key) || len(q.leaving) > 0 }

// TranslateResponse returns the response body that the client gets. It may change body in place. It also returns the member's details if
// the coordinator has accepted the member, and otherwise nil.
//
// movedAway means that a switch may have moved the clients away from the responding cluster. Lockstep then removes the clients' members
// from that cluster's groups. The resulting errors must not evict a client whose front has not yet learnt of the switch.
func (q *Request) TranslateResponse(body []byte, movedAway bool) ([]byte, *AcceptedMember) {
	if len(q.leaving) > 0 {
		return q.translateLeaveResponse(body), nil
	}
	if q.key == protocol.KeyConsumerGroupHeartbeat {
		// movedAway doesn't matter for these heartbeats, because a front makes them wait from the time the switch is FENCED.
		return q.translateHeartbeatResponse(body)
	}
	r := &reader{kbin.Reader{Src: body}, q.flexible}
	if q.hasThrottleTime() {
		r.Int32()
	}
	codeAt := r.Src
	switch code := r.Int16(); {
	case !r.Ok():
	case movedAway && evicts(code):
		// The original error would make the member drop its partitions. With NOT_COORDINATOR, the member only looks up its coordinator
		// again (W44).
		binary.BigEndian.PutUint16(codeAt, uint16(kerr.NotCoordinator.Code))
	case code == 0 && q.key == protocol.KeyJoinGroup:
		return body, q.readJoinResponse(r)
	case code == 0 && q.key == protocol.KeySyncGroup && q.mustRejoin:
		return (&kmsg.SyncGroupResponse{Version: q.version, ErrorCode: kerr.RebalanceInProgress.Code}).AppendTo(nil), nil
	case code == 0, code == kerr.RebalanceInProgress.Code && q.key == protocol.KeyHeartbeat:
		s := &AcceptedMember{Group: q.Group, Name: q.seat}
		if q.seat.ID != q.Client.ID {
			s.As = q.Client.ID
		}
		if s.Generation != fencedGeneration { // A coordinator that is still loading accepts any heartbeat, even a zombie's.
			return body, s
		}
	}
	return body, nil
}

// evicts reports whether an error code tells a member of a classic group that it is no longer in the group.
func evicts(code int16) bool {
	return code == kerr.UnknownMemberID.Code || code == kerr.IllegalGeneration.Code || code == kerr.FencedInstanceID.Code
}

// hasThrottleTime reports whether the response begins with a throttle time. It is valid only for the APIs for which [ConfirmsMembership] is
// true.
func (q *Request) hasThrottleTime() bool {
	switch q.key {
	case protocol.KeyConsumerGroupHeartbeat:
		return true
	case protocol.KeyJoinGroup:
		return q.version >= 2
	}
	return q.version >= 1
}

func (q *Request) readJoinResponse(r *reader) *AcceptedMember {
	s := &AcceptedMember{Group: q.Group, Terms: q.terms}
	s.Generation = r.Int32()
	if q.version >= 7 {
		r.text() // the protocol type
	}
	r.text() // the protocol name
	s.Leader = r.text()
	if q.version >= 9 {
		r.Bool() // whether to skip the assignment
	}
	s.ID = r.text()
	if !r.Ok() {
		return nil
	}
	return s
}

func (q *Request) translateLeaveResponse(body []byte) []byte {
	a := kmsg.NewPtrLeaveGroupResponse()
	if protocol.DecodeBody(q.version, body, a) != nil {
		return body
	}
	for i, m := range a.Members {
		if id, ok := q.leaving[m.MemberID]; ok {
			a.Members[i].MemberID = id
		}
	}
	return a.AppendTo(nil)
}
