package seats

import (
	"encoding/binary"
	"slices"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// NamesMember reports whether the requests of an API name a member of a classic group, or of one with the consumer protocol.
func NamesMember(key, version int16) bool {
	switch kmsg.Key(key) {
	case kmsg.OffsetCommit:
		return version >= 1
	case kmsg.TxnOffsetCommit:
		return version >= 3
	case kmsg.OffsetFetch:
		return version >= 9
	}
	return KeepsMember(key) || kmsg.Key(key) == kmsg.LeaveGroup
}

// KeepsMember reports whether the responses of an API tell a member that it is in its group. A front reads those to learn which members
// its clients are, so that a switch can make seats for them.
func KeepsMember(key int16) bool {
	switch key {
	case protocol.KeyHeartbeat, protocol.KeyJoinGroup, protocol.KeySyncGroup, protocol.KeyConsumerGroupHeartbeat:
		return true
	}
	return false
}

const (
	// mostProtocols bounds those that are noted for a member. Clients list up to three.
	mostProtocols = 16
	// mostDecoded bounds a request that is decoded as a whole, because it grows by that.
	mostDecoded = 1 << 20
)

// Request is a member's request.
type Request struct {
	Group  string
	Client Name // as the client has sent it

	key, version int16
	flexible     bool
	from, to     int // where Client stands in the body
	terms        Terms
	static       bool
	partial      bool              // it is a ConsumerGroupHeartbeat that leaves something out
	repeat       bool              // the client must send a full one instead
	owned        int32             // the topics in which such a heartbeat names partitions, or -1 if it leaves that out
	base         int32             // see [Chart]
	seat         Name              // as the coordinator gets it
	rejoin       bool              // the client must not get its seat's assignment
	leaving      map[string]string // the clients' ids, by their seats'
}

type reader struct {
	kbin.Reader
	flexible bool
}

// text returns "" for null.
func (r *reader) text() string {
	if r.flexible {
		return string(r.CompactNullableBytes())
	}
	return string(r.Span(max(int(r.Int16()), 0)))
}

// Read reads the first fields of a request's body. It returns nil if the request names no member, or can't be read.
func Read(key, version int16, body []byte) *Request {
	if !NamesMember(key, version) {
		return nil
	}
	api, _ := protocol.LookupAPI(key)
	q := &Request{key: key, version: version, flexible: api.Flexible(version)}
	r := &reader{kbin.Reader{Src: body}, q.flexible}
	if key == protocol.KeyOffsetFetch && r.CompactArrayLen() != 1 { // a member asks only about its own group
		return nil
	}
	q.Group = r.text()
	switch kmsg.Key(key) {
	case kmsg.TxnOffsetCommit: // that was the transactional id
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
	r.text() // their type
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
	for range min(count(), mostProtocols) {
		q.terms.Protocols = append(q.terms.Protocols, r.text())
		skip()
	}
}

// Translate returns the body that the coordinator gets, in which the member id and generation of the client's seat replace its own. It
// returns nil if the body stays as it is. c has the group's seats, or is nil.
func (q *Request) Translate(c *Chart, body []byte) []byte {
	if c == nil {
		return nil
	}
	if q.listsMembers() {
		return q.translateLeaving(c, body)
	}
	var at standing
	q.seat, at = c.translate(q.Client)
	if q.seat == q.Client {
		return q.findLeader(c, body)
	}
	q.rejoin = at == ahead
	q.base = c.Base
	// c.Base is 0 for a classic group. In the consumer protocol, it is the highest member epoch that a client may have brought along from
	// the other cluster, and an id has only one client. So a client with a lower epoch than its seat was made for (behind) has just
	// missed a response, which coordinators allow for. But a TxnOffsetCommit with such an epoch may be for a partition that the client
	// has given up since.
	missedAnswer := at == behind && c.Base > 0 && q.key != protocol.KeyTxnOffsetCommit
	if missedAnswer {
		q.seat.Generation = c.Generation
	}

	// A client that has just come may have other partitions than its seat, if its group was rebalancing at the switch (Unsettled) or it
	// has missed a response. A partition could then have two consumers or none. Only a full heartbeat gets the client its whole
	// assignment, so a partial one goes to the coordinator with an epoch that is refused (W45).
	justCome := q.Client.Generation <= c.Base && q.seat.Generation == c.Generation
	mayDiffer := c.Unsettled || missedAnswer
	if q.partial && justCome && mayDiffer {
		q.seat.Generation = fenced
		q.repeat = true
	}
	return q.rewrite(body)
}

// rewrite returns the body with the name that the coordinator is to get.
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

func (q *Request) translateLeaving(c *Chart, body []byte) []byte {
	leave := kmsg.NewPtrLeaveGroupRequest()
	if len(body) > mostDecoded || protocol.DecodeBody(q.version, body, leave) != nil {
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

// findLeader has a leaderless group rebalance when a static member restarts. A group is leaderless if the switch did not know which
// client led it, so that the coordinator may take another one for the leader. The member that restarts may have been the real leader,
// which alone watched for new partitions, and would now be told that it follows. So it joins with a made-up protocol, and is asked to
// join again.
func (q *Request) findLeader(c *Chart, body []byte) []byte {
	q.rejoin = c.Leaderless && q.Client.Generation == c.Generation
	staticRestart := q.static && q.Client.ID == ""
	switch {
	case !c.Leaderless || !staticRestart:
		return nil // The group's leader is known, or this is no static member's first JoinGroup.
	case len(body) > mostDecoded:
		return nil // Decoding it would take too much memory.
	}

	join := kmsg.NewPtrJoinGroupRequest()
	if protocol.DecodeBody(q.version, body, join) != nil || len(join.Protocols) == 0 {
		return nil
	}
	join.Protocols = append(join.Protocols, kmsg.JoinGroupRequestProtocol{Name: marker + *join.InstanceID})
	return join.AppendTo(nil)
}

// NeedsAnswer reports whether [Request.Answer] must be called.
func (q *Request) NeedsAnswer() bool { return KeepsMember(q.key) || len(q.leaving) > 0 }

// Answer returns the body that the client gets, which may be the coordinator's own after a change in place. The sighting is nil
// unless the coordinator has accepted the member.
//
// left says that a switch may have moved the clients away from the responding cluster. Lockstep then removes their members there, which
// must not evict a client whose front has yet to learn of the move.
func (q *Request) Answer(body []byte, left bool) ([]byte, *Sighting) {
	if len(q.leaving) > 0 {
		return q.answerLeaving(body), nil
	}
	if q.key == protocol.KeyConsumerGroupHeartbeat { // a front holds those back from its fence on
		return q.answerHeartbeat(body)
	}
	r := &reader{kbin.Reader{Src: body}, q.flexible}
	if q.hasThrottleTime() {
		r.Int32()
	}
	codeAt := r.Src
	switch code := r.Int16(); {
	case !r.Ok():
	case left && evicts(code):
		// The member would drop its partitions. With NOT_COORDINATOR, it only looks for its coordinator (W44).
		binary.BigEndian.PutUint16(codeAt, uint16(kerr.NotCoordinator.Code))
	case code == 0 && q.key == protocol.KeyJoinGroup:
		return body, q.joined(r)
	case code == 0 && q.key == protocol.KeySyncGroup && q.rejoin:
		return (&kmsg.SyncGroupResponse{Version: q.version, ErrorCode: kerr.RebalanceInProgress.Code}).AppendTo(nil), nil
	case code == 0, code == kerr.RebalanceInProgress.Code && q.key == protocol.KeyHeartbeat:
		s := &Sighting{Group: q.Group, Name: q.seat}
		if q.seat.ID != q.Client.ID {
			s.As = q.Client.ID
		}
		if s.Generation != fenced { // a coordinator that is loading accepts any heartbeat
			return body, s
		}
	}
	return body, nil
}

// evicts reports whether an error tells a member of a classic group that it has lost its place there.
func evicts(code int16) bool {
	return code == kerr.UnknownMemberID.Code || code == kerr.IllegalGeneration.Code || code == kerr.FencedInstanceID.Code
}

// hasThrottleTime reports whether the answer to a request that [KeepsMember] begins with one.
func (q *Request) hasThrottleTime() bool {
	switch q.key {
	case protocol.KeyConsumerGroupHeartbeat:
		return true
	case protocol.KeyJoinGroup:
		return q.version >= 2
	}
	return q.version >= 1
}

func (q *Request) joined(r *reader) *Sighting {
	s := &Sighting{Group: q.Group, Terms: q.terms}
	s.Generation = r.Int32()
	if q.version >= 7 {
		r.text() // the protocol's type
	}
	r.text() // its name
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

func (q *Request) answerLeaving(body []byte) []byte {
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
