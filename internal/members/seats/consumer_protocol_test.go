package seats

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// consumerOf makes a member that has some partitions of the topic t, and is to get others. Each digit is one.
func consumerOf(id string, epoch int32, has, target string) describedMember {
	assignment := func(digits string) kmsg.Assignment {
		t := kmsg.AssignmentTopicPartition{Topic: "t"}
		for _, d := range digits {
			t.Partitions = append(t.Partitions, d-'0')
		}
		return kmsg.Assignment{TopicPartitions: []kmsg.AssignmentTopicPartition{t}}
	}
	return describedMember{
		MemberID:         id,
		MemberType:       1,
		MemberEpoch:      epoch,
		SubscribedTopics: []string{"t"},
		Assignment:       assignment(has),
		TargetAssignment: assignment(target),
	}
}

func groupAt(state string, epoch int32, members ...describedMember) ConsumerGroup {
	return ConsumerGroup{Group: "g", State: state, Epoch: epoch, AssignmentEpoch: epoch, Members: members}
}

func heardOfA() KnownMembers { return KnownMembers{{"g", "a"}: {}} }

func planFor(t *testing.T, g ConsumerGroup, came *Mapping, earlier *Plan) *Plan {
	t.Helper()
	p, err := NewConsumerPlan(g, heardOfA(), Timeouts{}, came, earlier)
	require.NoError(t, err)
	return p
}

func TestW45ASeatHasWhatItsClientMayStillRead(t *testing.T) {
	before := planFor(t, groupAt("Stable", 4, consumerOf("a", 4, "012", "012")), nil, nil)
	revoking := groupAt("Reconciling", 5, consumerOf("a", 4, "01", "01"), consumerOf("b", 5, "", "2"))
	heirless := groupAt("Assigning", 5, consumerOf("a", 4, "01", "01"))
	heirless.Epoch++
	for _, g := range []ConsumerGroup{revoking, heirless} {
		require.Equal(t, before.Members[0].Assignment, planFor(t, g, nil, before).Members[0].Assignment)
		for _, earlier := range []*Plan{
			nil,
			planFor(t, groupAt("Stable", 3, consumerOf("a", 3, "01", "01")), nil, nil),
			planFor(t, groupAt("Reconciling", 4, consumerOf("a", 4, "01", "012")), nil, nil),
		} {
			_, err := NewConsumerPlan(g, heardOfA(), Timeouts{}, nil, earlier)
			require.ErrorIs(t, err, ErrRevoking)
		}
	}
	released := groupAt("Reconciling", 5, consumerOf("a", 5, "01", "01"), consumerOf("b", 5, "", "2"))
	require.Len(t, planFor(t, released, nil, before).Upgrade.members[0].owned, 2)
}

func TestTheNewCoordinatorAssignsWhatIsLeft(t *testing.T) {
	epochs := func(state string, size int, m describedMember) (all []int32) {
		for _, q := range planFor(t, groupAt(state, 4, m), nil, nil).FinalHeartbeats([]string{"seat"}, func(string) int { return size }) {
			all = append(all, q.MemberEpoch)
		}
		return all
	}
	require.Empty(t, epochs("Stable", 2, consumerOf("a", 4, "01", "01")))
	require.Equal(t, []int32{0, -1}, epochs("Stable", 3, consumerOf("a", 4, "01", "01")), "a new partition")
	require.Equal(t, []int32{-2, 0, -1}, epochs("Reconciling", 2, consumerOf("a", -2, "01", "01")))
}

func TestAnUpgradeMustKeepThePartitions(t *testing.T) {
	p := planFor(t, groupAt("Stable", 4, consumerOf("a", 4, "0", "0"), consumerOf("b", 4, "1", "1")), nil, nil)
	ids := []string{"x", "y"}
	keptAndUnsettled := func(members ...describedMember) [2]bool {
		c, ok := p.VerifyUpgrade(ids, groupAt("Stable", 3, members...))
		return [2]bool{ok, c.AssignmentMayDiffer}
	}
	require.Equal(t, [2]bool{true, false}, keptAndUnsettled(consumerOf("y", 3, "1", "1"), consumerOf("x", 3, "0", "0")))
	require.Equal(t, [2]bool{true, true}, keptAndUnsettled(consumerOf("y", 3, "12", "12"), consumerOf("x", 3, "0", "0")))
	require.Zero(t, keptAndUnsettled(consumerOf("y", 3, "0", "0"), consumerOf("x", 3, "1", "1")))
	require.Zero(t, keptAndUnsettled(consumerOf("y", 2, "1", "1"), consumerOf("x", 3, "0", "0")))
}

func TestASettledMemberKeepsItsTimeoutAndGetsNoError(t *testing.T) {
	beat := fullBeat(Name{"a", 7})
	q, _ := pass(nil, beat)
	_, s := q.TranslateResponse((&kmsg.ConsumerGroupHeartbeatResponse{MemberID: new("a"), MemberEpoch: 7}).AppendTo(nil), false)
	heard := KnownMembers{}
	heard.Add(*s)
	p, err := NewConsumerPlan(groupAt("Stable", 7, consumerOf("a", 7, "0", "0")), heard, Timeouts{}, nil, nil)
	require.NoError(t, err)
	c := p.Mapping([]string{"x"}, 2)
	for _, plan := range []*Plan{p, planFor(t, groupAt("Stable", 2, consumerOf("x", 2, "0", "0")), &c, nil)} {
		require.Equal(t, beat.RebalanceTimeoutMillis, plan.UpgradeHeartbeat(0, "x").RebalanceTimeoutMillis)
	}
	beat.Topics = nil
	_, body := pass(&c, beat)
	require.NoError(t, beat.ReadFrom(body))
	require.EqualValues(t, 2, beat.MemberEpoch)
}

func fullBeat(n Name) *kmsg.ConsumerGroupHeartbeatRequest {
	return &kmsg.ConsumerGroupHeartbeatRequest{
		Group: "g", MemberID: n.ID, MemberEpoch: n.Generation, RackID: new("r"), RebalanceTimeoutMillis: 1000,
		SubscribedTopicNames: []string{"t", "u"}, Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{},
	}
}

func consumerRequestsOf(n Name) []kmsg.Request {
	fetch := &kmsg.OffsetFetchRequest{Groups: []kmsg.OffsetFetchRequestGroup{{Group: "g", MemberID: &n.ID, MemberEpoch: n.Generation}}}
	return append(requestsOf(n)[2:4], fetch, fullBeat(n))
}

func TestEpochsAreTranslatedThroughTwoSwitches(t *testing.T) {
	first := planFor(t, groupAt("Stable", 7, consumerOf("a", 7, "0", "0")), nil, nil).Mapping([]string{"x"}, 2)
	straightBack := planFor(t, groupAt("Stable", 2, consumerOf("x", 2, "0", "0")), &first, nil).Mapping([]string{"y"}, 3)
	later := planFor(t, groupAt("Stable", 4, consumerOf("x", 4, "0", "0")), &first, nil).Mapping([]string{"y"}, 3)
	for c, epochs := range map[*Mapping]map[int32]int32{
		&first:        {-2: -2, -1: -1, 0: 0, 2: fencedGeneration, 6: fencedGeneration, 7: 2, 8: 1, 9: 2, 10: 3},
		&straightBack: {6: fencedGeneration, 7: 3, 9: 3, 12: 3, 13: 4},
		&later:        {7: fencedGeneration, 10: fencedGeneration, 11: 3, 14: 3},
	} {
		for client, seat := range epochs {
			for i, q := range consumerRequestsOf(Name{"a", client}) {
				eachVersion(q, func(v int16) {
					want := consumerRequestsOf(Name{c.Seats[0].ID, seat})[i]
					if seat == fencedGeneration && q.Key() != protocol.KeyTxnOffsetCommit { // the client has only missed a response
						want = consumerRequestsOf(Name{c.Seats[0].ID, c.Generation})[i]
					}
					want.SetVersion(v)
					_, got := pass(c, q)
					require.Equal(t, want.AppendTo(nil), got, "%T v%d with epoch %d", q, v, client)
				})
			}
		}
	}
}

func TestW45TheFirstHeartbeatMustBeAFullOne(t *testing.T) {
	c := &Mapping{Generation: 2, EpochBase: 7, Seats: []Seat{{ID: "the-seat", Names: []Name{{"a", 7}}}}}
	assigned := &kmsg.ConsumerGroupHeartbeatResponseAssignment{
		Topics: []kmsg.ConsumerGroupHeartbeatResponseAssignmentTopic{{Partitions: []int32{1}}},
	}
	accepted := kmsg.ConsumerGroupHeartbeatResponse{MemberID: new("a"), MemberEpoch: 9, Assignment: assigned}
	again := kmsg.ConsumerGroupHeartbeatResponse{ErrorCode: kerr.NotCoordinator.Code, ErrorMessage: &kerr.NotCoordinator.Description}
	for _, x := range []struct {
		epoch           int32
		full, unsettled bool
		want            kmsg.ConsumerGroupHeartbeatResponse
	}{
		{7, true, true, accepted},
		{9, false, true, accepted},
		{7, false, true, again},
		{7, false, false, accepted},
		{6, false, false, again}, // it has missed the response that raised its epoch
		{6, true, false, accepted},
	} {
		c.AssignmentMayDiffer = x.unsettled
		beat := fullBeat(Name{"a", x.epoch})
		if !x.full {
			beat.Topics = nil
		}
		q, body := pass(c, beat)
		require.NoError(t, beat.ReadFrom(body))
		a := kmsg.ConsumerGroupHeartbeatResponse{ErrorCode: kerr.FencedMemberEpoch.Code}
		if beat.MemberEpoch == 2 {
			a = kmsg.ConsumerGroupHeartbeatResponse{MemberID: &beat.MemberID, MemberEpoch: 2, Assignment: assigned}
		}
		got, s := q.TranslateResponse(a.AppendTo(nil), false)
		require.Equal(t, x.want.AppendTo(nil), got, x)
		require.Equal(t, a.ErrorCode == 0, s != nil)
	}
}
