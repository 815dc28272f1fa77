package fetchsession

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// talk is a session for two partitions whose first request is under way.
type talk struct {
	Session
	want    []Partition
	speaks  int16
	now     time.Time
	pending *kmsg.FetchResponse
}

func newTalk() *talk {
	id := [16]byte{1}
	x := &talk{speaks: 13, want: []Partition{{Topic: "t", TopicID: id}, {Topic: "t", TopicID: id, Partition: 1}}}
	x.ask()
	x.pending = &kmsg.FetchResponse{
		SessionID: 42,
		Topics:    []kmsg.FetchResponseTopic{{TopicID: id, Partitions: []PartitionResponse{atFive(0), atFive(1)}}},
	}
	return x
}

func atFive(p int32) PartitionResponse {
	a := kmsg.NewFetchResponseTopicPartition()
	a.Partition = p
	a.HighWatermark = 5
	a.LastStableOffset = 5
	a.LogStartOffset = 2
	return a
}

func (x *talk) ask() *kmsg.FetchRequest {
	req := &kmsg.FetchRequest{Version: x.speaks}
	x.BuildRequest(req, x.want, x.now)
	return req
}

func ignore(int, *PartitionResponse) {}

func TestWhatEndsASession(t *testing.T) {
	for name, change := range map[string]func(x *talk, a *PartitionResponse){
		"an error":            func(_ *talk, a *PartitionResponse) { a.ErrorCode = kerr.NotLeaderForPartition.Code },
		"a diverging epoch":   func(_ *talk, a *PartitionResponse) { a.DivergingEpoch.EndOffset = 3 },
		"an open transaction": func(_ *talk, a *PartitionResponse) { a.LastStableOffset = 4 },
		"a full cache":        func(x *talk, _ *PartitionResponse) { x.pending.SessionID = 0 },
		"a new leader epoch":  func(x *talk, _ *PartitionResponse) { x.want[1].LeaderEpoch++ },
		"a new topic id":      func(x *talk, _ *PartitionResponse) { x.want[0].TopicID[0], x.want[1].TopicID[0] = 2, 2 },
		"another version":     func(x *talk, _ *PartitionResponse) { x.speaks = 12 },
		"its age":             func(x *talk, _ *PartitionResponse) { x.now = x.now.Add(Lifetime) },
	} {
		x := newTalk()
		change(x, &x.pending.Topics[0].Partitions[0])
		require.NoError(t, x.Read(x.pending, ignore))
		req := x.ask()
		require.Zero(t, req.SessionEpoch, name)
		require.Equal(t, x.pending.SessionID, req.SessionID, "%s: the old session is closed", name)
		require.Len(t, req.Topics[0].Partitions, 2, name)
		require.NoError(t, x.Read(&kmsg.FetchResponse{SessionID: 43}, ignore))
		_, ok := x.Unchanged(1)
		require.False(t, ok, "%s: a full answer confirms nothing that it omits", name)
	}
}

func TestIncrementalRequests(t *testing.T) {
	x := newTalk()
	evicted := &kmsg.FetchResponse{ErrorCode: kerr.FetchSessionIDNotFound.Code}
	require.False(t, x.Lost(evicted), "after a full request, a retry at once would spin")
	require.NoError(t, x.Read(x.pending, ignore))
	x.want[0].Partition = 2
	req := x.ask()
	require.EqualValues(t, 1, req.SessionEpoch)
	require.Len(t, req.Topics[0].Partitions, 1)
	require.EqualValues(t, 2, req.Topics[0].Partitions[0].Partition)
	require.Equal(t, []int32{0}, req.ForgottenTopics[0].Partitions)
	require.True(t, x.Lost(evicted))
	require.True(t, x.Lost(&kmsg.FetchResponse{}))
	require.ErrorContains(t, x.Read(x.pending, ignore), "t/0, which was not asked for")

	require.NoError(t, x.Read(&kmsg.FetchResponse{SessionID: 42}, ignore))
	_, ok := x.Unchanged(0)
	require.False(t, ok, "the new partition has never had an answer")
	a, ok := x.Unchanged(1)
	require.True(t, ok)
	require.Equal(t, atFive(1), a)

	x.epoch = math.MaxInt32
	require.EqualValues(t, 1, x.ask().SessionEpoch)
	require.Zero(t, x.ask().SessionEpoch, "the previous request had no answer")
}
