package seats

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

func someChart() *Mapping {
	return &Mapping{Generation: 4, Seats: []Seat{{ID: "the-seat", Names: []Name{{"old", 7}, {"older", 2}}}}}
}

func requestsOf(n Name) []kmsg.Request {
	return []kmsg.Request{
		&kmsg.HeartbeatRequest{Group: "g", MemberID: n.ID, Generation: n.Generation, InstanceID: new("i")},
		&kmsg.SyncGroupRequest{
			Group:           "g",
			MemberID:        n.ID,
			Generation:      n.Generation,
			GroupAssignment: []kmsg.SyncGroupRequestGroupAssignment{{MemberID: "x"}},
		},
		&kmsg.OffsetCommitRequest{
			Group:      "g",
			MemberID:   n.ID,
			Generation: n.Generation,
			Topics:     []kmsg.OffsetCommitRequestTopic{{Topic: "t"}},
		},
		&kmsg.TxnOffsetCommitRequest{TransactionalID: "txn", Group: "g", ProducerID: 9, MemberID: n.ID, Generation: n.Generation},
		&kmsg.LeaveGroupRequest{Group: "g", MemberID: n.ID, Members: []kmsg.LeaveGroupRequestMember{{MemberID: "x"}, {MemberID: n.ID}}},
		joinOf(n.ID),
	}
}

func joinOf(id string) *kmsg.JoinGroupRequest {
	return &kmsg.JoinGroupRequest{
		Group: "g", MemberID: id, InstanceID: new("i"), SessionTimeoutMillis: 6000, RebalanceTimeoutMillis: 6000, ProtocolType: "consumer",
		Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "range", Metadata: []byte("r")}, {Name: "sticky", Metadata: []byte("s")}},
	}
}

func eachVersion(q kmsg.Request, f func(version int16)) {
	api, _ := protocol.LookupAPI(q.Key())
	for v := api.Min; v <= api.Max; v++ {
		q.SetVersion(v)
		f(v)
	}
}

// pass returns a request as it was read, and the body that the coordinator gets.
func pass(c *Mapping, q kmsg.Request) (*Request, []byte) {
	body := q.AppendTo(nil)
	read := ParseRequest(q.Key(), q.GetVersion(), body)
	if read != nil {
		if translated := read.Translate(c, body); translated != nil {
			return read, translated
		}
	}
	return read, body
}

func TestEveryVersionIsTranslatedAsKmsgWouldWriteIt(t *testing.T) {
	for client, seat := range map[Name]Name{
		{"old", 7}: {"the-seat", 4}, {"older", 2}: {"the-seat", 4}, {"old", 8}: {"the-seat", 4},
		{"old", 6}: {"the-seat", fencedGeneration}, {"old", 4}: {"the-seat", fencedGeneration}, {"old", -1}: {"the-seat", fencedGeneration},
		{"stranger", 7}: {"stranger", 7}, {"the-seat", 5}: {"the-seat", 5}, {"", -1}: {"", -1},
	} {
		for i, q := range requestsOf(client) {
			eachVersion(q, func(v int16) {
				want := requestsOf(seat)[i]
				want.SetVersion(v)
				_, got := pass(someChart(), q)
				require.Equal(t, want.AppendTo(nil), got, "%T v%d of %v", q, v, client)
			})
		}
	}
}

func TestAnAcceptedMemberIsSighted(t *testing.T) {
	join := joinOf("old")
	eachVersion(join, func(v int16) {
		q, _ := pass(someChart(), join)
		a := kmsg.JoinGroupResponse{
			Version:      v,
			Generation:   5,
			ProtocolType: new("consumer"),
			Protocol:     new("range"),
			LeaderID:     "boss",
			MemberID:     "the-seat",
		}
		_, s := q.TranslateResponse(a.AppendTo(nil), false)
		require.Equal(t, &AcceptedMember{
			Group:  "g",
			Name:   Name{"the-seat", 5},
			Leader: "boss",
			Terms:  Terms{6000, 6000, []string{"range", "sticky"}},
		}, s, v)
		a.ErrorCode = kerr.GroupAuthorizationFailed.Code
		_, s = q.TranslateResponse(a.AppendTo(nil), false)
		require.Nil(t, s)
	})
	beat := requestsOf(Name{"old", 7})[0]
	eachVersion(beat, func(v int16) {
		q, _ := pass(someChart(), beat)
		for _, code := range []int16{0, kerr.RebalanceInProgress.Code} {
			_, s := q.TranslateResponse((&kmsg.HeartbeatResponse{Version: v, ErrorCode: code}).AppendTo(nil), false)
			require.Equal(t, &AcceptedMember{Group: "g", Name: Name{"the-seat", 4}, As: "old"}, s, v)
		}
	})
}

func TestW44TheClusterThatWasLeftEvictsNobody(t *testing.T) {
	beat := requestsOf(Name{"m", 1})[0]
	eachVersion(beat, func(v int16) {
		for left, want := range map[bool]*kerr.Error{true: kerr.NotCoordinator, false: kerr.UnknownMemberID} {
			q, _ := pass(nil, beat)
			got, _ := q.TranslateResponse((&kmsg.HeartbeatResponse{Version: v, ErrorCode: kerr.UnknownMemberID.Code}).AppendTo(nil), left)
			require.Equal(t, (&kmsg.HeartbeatResponse{Version: v, ErrorCode: want.Code}).AppendTo(nil), got)
		}
	})
}

func syncs(t *testing.T, c *Mapping, n Name) error {
	q, _ := pass(c, requestsOf(n)[1])
	a := &kmsg.SyncGroupResponse{MemberAssignment: []byte("mine")}
	body, _ := q.TranslateResponse(a.AppendTo(nil), false)
	require.NoError(t, a.ReadFrom(body))
	return kerr.ErrorForCode(a.ErrorCode)
}

func TestAMemberThatIsAheadOfItsSeatJoinsAgain(t *testing.T) {
	require.NoError(t, syncs(t, someChart(), Name{"old", 7}))
	require.ErrorIs(t, syncs(t, someChart(), Name{"old", 8}), kerr.RebalanceInProgress)
}

func TestALeaderlessGroupRebalancesWhenAStaticMemberRestarts(t *testing.T) {
	c, join := someChart(), joinOf("")
	join.Version = 9
	require.NoError(t, syncs(t, c, Name{"successor", 4}))
	c.Leaderless = true
	_, body := pass(c, join)
	require.NoError(t, join.ReadFrom(body))
	require.Len(t, join.Protocols, 3)
	require.ErrorIs(t, syncs(t, c, Name{"successor", 4}), kerr.RebalanceInProgress)
	require.NoError(t, syncs(t, c, Name{"successor", 5}))
}

func TestAMemberThatLeavesGetsItsOwnIDBack(t *testing.T) {
	answer := func(id string) []byte {
		return (&kmsg.LeaveGroupResponse{
			Version: 5,
			Members: []kmsg.LeaveGroupResponseMember{{MemberID: "x"}, {MemberID: id}},
		}).AppendTo(nil)
	}
	leave := requestsOf(Name{ID: "old"})[4]
	leave.SetVersion(5)
	q, _ := pass(someChart(), leave)
	require.True(t, q.NeedsResponse())
	got, _ := q.TranslateResponse(answer("the-seat"), false)
	require.Equal(t, answer("old"), got)
}

func FuzzRequest(f *testing.F) {
	for _, q := range append(requestsOf(Name{"old", 7}), consumerRequestsOf(Name{"old", 7})...) {
		eachVersion(q, func(v int16) {
			body := q.AppendTo(nil)
			f.Add(q.Key(), v, body, q.ResponseKind().AppendTo(nil))
			f.Add(q.Key(), v, body[:len(body)/2], []byte{})
		})
	}
	f.Fuzz(func(t *testing.T, key, version int16, body, answer []byte) {
		q, c := ParseRequest(key, version, body), someChart()
		if q == nil {
			return
		}
		c.Leaderless, c.EpochBase = true, int32(len(answer)%2*7)
		if translated := q.Translate(c, body); translated != nil {
			again := ParseRequest(key, version, translated)
			require.NotNil(t, again)
			require.Equal(t, fmt.Sprint(q.Group, q.seat.ID), fmt.Sprint(again.Group, again.Client.ID))
		}
		evicted, _, _ := q.Evict(Java, &ConnState{}, body)
		if q.NeedsResponse() {
			answer, _ = q.TranslateResponse(answer, true)
		}
		evicted.RewriteResponse(answer)
	})
}
