package seats

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// evictedClient is one connection of a member that a failover has evicted.
type evictedClient struct {
	t          *testing.T
	library    Library
	connection ConnState
}

// send changes a request into what the coordinator gets, and the coordinator's response into what the client gets.
func (c *evictedClient) send(request kmsg.Request, answer kmsg.Response) (dropped bool) {
	version := request.GetVersion()
	q, body := pass(nil, request)
	evicted, changed, applies := q.Evict(c.library, &c.connection, body)
	if changed != nil {
		require.NoError(c.t, protocol.DecodeBody(version, changed, request))
	}
	answer.SetVersion(version)
	body = answer.AppendTo(nil)
	if applies {
		body, dropped = evicted.RewriteResponse(body)
	}
	require.NoError(c.t, protocol.DecodeBody(version, body, answer))
	return dropped
}

// commit returns the generation that the coordinator gets, and the error that the client gets.
func (c *evictedClient) commit(as Name, refusal int16) (generation int32, code int16) {
	request := &kmsg.OffsetCommitRequest{Version: 9, Group: "g", MemberID: as.ID, Generation: as.Generation}
	answer := &kmsg.OffsetCommitResponse{Topics: []kmsg.OffsetCommitResponseTopic{{
		Topic: "t", Partitions: []kmsg.OffsetCommitResponseTopicPartition{{ErrorCode: refusal}},
	}}}
	dropped := c.send(request, answer)
	code = answer.Topics[0].Partitions[0].ErrorCode
	require.Equal(c.t, code != refusal, dropped, "each dropped commit is counted")
	return request.Generation, code
}

func TestLibrariesAreKnownByTheirNames(t *testing.T) {
	beat := protocol.RequestHeader{Key: protocol.KeyHeartbeat, Version: 3}
	for software, want := range map[string]Library{
		"apache-kafka-java 4.3.1": Java, "apache-kafka-javascript 1": Other, "kgo 1.22.3": FranzGo, "kafka-python 3.0.12": KafkaPython,
		"librdkafka 2.0.2": Librdkafka, "confluent-kafka-go 2.3.0": Librdkafka, "confluent-kafka-python 2.0.2-rdkafka-2.0.2": Librdkafka,
		"sarama 1.61.1": Other, "": Unnamed,
	} {
		require.Equal(t, want, LibraryOf(software, beat, false), software)
	}
	require.Equal(t, Streams, LibraryOf("apache-kafka-java 4.3.1", beat, true))
}

func TestFranzGoIsKnownWhenItHasFallenBackToApiVersionsWithoutAName(t *testing.T) {
	for _, request := range []protocol.RequestHeader{
		{Key: protocol.KeyHeartbeat, Version: 4},
		{Key: protocol.KeyJoinGroup, Version: 9},
		{Key: protocol.KeyConsumerGroupHeartbeat, Version: 1},
	} {
		require.Equal(t, FranzGo, LibraryOf("", request, false), request.Name())
		require.Equal(t, Other, LibraryOf("sarama 1.61.1", request, false), request.Name())
	}
}

func TestAnEvictedMembersHeartbeatMakesItJoinAgain(t *testing.T) {
	beat := requestsOf(Name{"old", 7})[0]
	eachVersion(beat, func(int16) {
		for library, want := range map[Library]*kerr.Error{
			Java:    kerr.RebalanceInProgress,
			Streams: kerr.UnknownMemberID,
			Unnamed: kerr.UnknownMemberID,
		} {
			answer := &kmsg.HeartbeatResponse{ErrorCode: kerr.UnknownMemberID.Code}
			(&evictedClient{t: t, library: library}).send(beat, answer)
			require.Equal(t, want.Code, answer.ErrorCode)
		}
	})
}

func TestAnEvictedMembersCommitIsDroppedOnlyIfItIsAuthorised(t *testing.T) {
	for refusal, dropped := range map[*kerr.Error]bool{
		kerr.UnknownMemberID:          true,
		kerr.IllegalGeneration:        true,
		kerr.GroupIDNotFound:          true,
		kerr.StaleMemberEpoch:         true,
		kerr.GroupAuthorizationFailed: false,
		kerr.TopicAuthorizationFailed: false,
		kerr.NotCoordinator:           false,
		kerr.FencedInstanceID:         false,
	} {
		for _, library := range []Library{Java, Unnamed, Streams, Other} {
			_, code := (&evictedClient{t: t, library: library}).commit(Name{"old", 7}, refusal.Code)
			require.Equal(t, dropped && (library == Java || library == Unnamed), code == 0, "%v for library %d", refusal, library)
		}
	}
}

func TestACommitWithoutAGenerationIsStoredOnlyIfItIsNotAnEvictedMembers(t *testing.T) {
	for library, want := range map[Library]int32{Java: fencedGeneration, Streams: fencedGeneration, Librdkafka: -1, Other: -1} {
		c := &evictedClient{t: t, library: library}
		generation, _ := c.commit(Name{"old", -1}, 0)
		require.Equal(t, want, generation, "with an id, library %d", library)
		generation, _ = c.commit(Name{"", -1}, 0)
		require.EqualValues(t, -1, generation, "a tool's, library %d", library)

		c.send(requestsOf(Name{"old", 7})[0], &kmsg.HeartbeatResponse{ErrorCode: kerr.UnknownMemberID.Code})
		generation, _ = c.commit(Name{"", -1}, kerr.UnknownMemberID.Code)
		require.EqualValues(t, fencedGeneration, generation, "after a refusal, library %d", library)

		c.connection.MarkAccepted(&AcceptedMember{Group: "g"})
		generation, _ = c.commit(Name{"", -1}, 0)
		require.EqualValues(t, -1, generation, "after it has joined again, library %d", library)
	}
}

func TestAnEvictedMemberLosesItsPositionsBeforeItJoinsAgain(t *testing.T) {
	owner := kmsg.ConsumerMemberMetadata{
		Version:         1,
		OwnedPartitions: []kmsg.ConsumerMemberMetadataOwnedPartition{{Topic: "t", Partitions: []int32{0}}},
	}
	var none kmsg.ConsumerMemberMetadata
	for _, x := range []struct {
		library          Library
		protocolType, id string
		metadata         kmsg.ConsumerMemberMetadata
		want             error
		wantID           string
	}{
		{Java, "consumer", "old", owner, nil, revokedID},
		{Librdkafka, "consumer", "old", owner, nil, revokedID},
		{KafkaPython, "consumer", "old", none, nil, revokedID},
		{KafkaPython, "consumer", revokedID, none, kerr.UnknownMemberID, revokedID},
		{Java, "consumer", "old", none, kerr.MemberIDRequired, ""},
		{Librdkafka, "consumer", "old", none, kerr.UnknownMemberID, "old"},
		{Java, "connect", "old", none, kerr.UnknownMemberID, "old"},
		{Streams, "consumer", "old", owner, kerr.UnknownMemberID, "old"},
	} {
		join := &kmsg.JoinGroupRequest{
			Version: 9, Group: "g", MemberID: x.id, ProtocolType: x.protocolType,
			Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "range", Metadata: x.metadata.AppendTo(nil)}},
		}
		answer := &kmsg.JoinGroupResponse{ErrorCode: kerr.UnknownMemberID.Code, MemberID: x.id}
		(&evictedClient{t: t, library: x.library}).send(join, answer)
		require.Equal(t, x.want, kerr.ErrorForCode(answer.ErrorCode), x)
		require.Equal(t, x.wantID, answer.MemberID, x)
	}

	sync := requestsOf(Name{revokedID, 1})[1]
	eachVersion(sync, func(int16) {
		answer := &kmsg.SyncGroupResponse{ErrorCode: kerr.UnknownMemberID.Code}
		(&evictedClient{t: t, library: Java}).send(sync, answer)
		require.Zero(t, answer.ErrorCode)
		var assignment kmsg.ConsumerMemberAssignment
		require.NoError(t, assignment.ReadFrom(answer.MemberAssignment))
		require.Empty(t, assignment.Topics)
	})
}

func TestAMemberOfTheConsumerProtocolIsRefusedOnlyWhenItOwnsNothing(t *testing.T) {
	c := &evictedClient{t: t, library: Java}
	some := []kmsg.ConsumerGroupHeartbeatRequestTopic{{Partitions: []int32{0}}}
	for i, step := range []struct {
		epoch int32
		owned []kmsg.ConsumerGroupHeartbeatRequestTopic
		want  error
	}{
		{7, nil, kerr.NotCoordinator},
		{7, some, nil},
		{7, nil, nil},
		{7, some[:0], kerr.UnknownMemberID},
		{7, nil, kerr.NotCoordinator},
		{leaveEpoch, some, kerr.UnknownMemberID},
	} {
		beat := fullBeat(Name{"m", step.epoch})
		beat.Topics = step.owned
		answer := &kmsg.ConsumerGroupHeartbeatResponse{ErrorCode: kerr.UnknownMemberID.Code}
		c.send(beat, answer)
		require.Equal(t, step.want, kerr.ErrorForCode(answer.ErrorCode), i)
		if step.want == nil {
			require.EqualValues(t, 7, answer.MemberEpoch)
			require.Empty(t, answer.Assignment.Topics)
		}
	}
}

func TestAnEvictedMemberCanReadItsOffsets(t *testing.T) {
	fetch := &kmsg.OffsetFetchRequest{
		Version:       9,
		RequireStable: true,
		Groups:        []kmsg.OffsetFetchRequestGroup{{Group: "g", MemberID: new("m"), MemberEpoch: 7}},
	}
	(&evictedClient{t: t, library: Java}).send(fetch, &kmsg.OffsetFetchResponse{})
	require.Nil(t, fetch.Groups[0].MemberID)
	require.EqualValues(t, -1, fetch.Groups[0].MemberEpoch)
	require.True(t, fetch.RequireStable)
}

func TestAMemberOfAStreamsGroupIsRefusedOnlyWhenItHasNoTasks(t *testing.T) {
	var connection ConnState
	some := []kmsg.TaskIDs{{SubtopologyID: "0", Partitions: []int32{0}}}
	for i, step := range []struct {
		epoch int32
		tasks []kmsg.TaskIDs
		want  error
	}{
		{7, nil, kerr.NotCoordinator},
		{7, some, nil},
		{7, nil, nil},
		{leaveEpoch, nil, kerr.UnknownMemberID},
		{7, nil, kerr.NotCoordinator},
		{7, some[:0], kerr.UnknownMemberID},
	} {
		request := kmsg.StreamsGroupHeartbeatRequest{Group: "g", MemberID: "m", MemberEpoch: step.epoch, ActiveTasks: step.tasks}
		answer := kmsg.StreamsGroupHeartbeatResponse{ErrorCode: kerr.UnknownMemberID.Code}
		heartbeat, joined := ReadStreamsHeartbeat(&connection, 0, request.AppendTo(nil))
		if joined {
			require.NoError(t, answer.ReadFrom(heartbeat.RewriteResponse(answer.AppendTo(nil))))
		}
		require.Equal(t, step.want, kerr.ErrorForCode(answer.ErrorCode), i)
		if step.want == nil {
			require.EqualValues(t, 7, answer.MemberEpoch)
			require.Equal(t, []kmsg.TaskIDs{}, answer.ActiveTasks, "null would leave its tasks as they are")
		}
	}
}
