package moved

import (
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

type stoppedAgo time.Duration

func (s stoppedAgo) ClientsMovedWithin(d time.Duration) bool { return time.Duration(s) < d }

// codeOf returns a response's error code, or that of its first group or partition, which it adds if need be.
func codeOf(r kmsg.Response) reflect.Value {
	if a, ok := r.(*kmsg.OffsetFetchResponse); ok {
		a.Groups = append(a.Groups, kmsg.OffsetFetchResponseGroup{})[:1]
		return reflect.ValueOf(&a.Groups[0].ErrorCode).Elem()
	}
	v := reflect.ValueOf(r).Elem()
	for _, name := range []string{"Topics", "Partitions"} {
		if list := v.FieldByName(name); list.IsValid() {
			list.Grow(1)
			list.SetLen(1)
			v = list.Index(0)
		}
	}
	return v.FieldByName("ErrorCode")
}

func TestW4W5Errors(t *testing.T) {
	const soon, later, never = time.Second, 2 * time.Minute, 48 * time.Hour
	fenced := kerr.FencedInstanceID
	anew := kerr.UnknownMemberID
	mapping := kerr.InvalidProducerIDMapping
	for i, c := range []struct {
		ago          time.Duration
		client       string
		q            kmsg.Request
		broker, want *kerr.Error
	}{
		{never, "", &kmsg.ConsumerGroupHeartbeatRequest{Group: "g", MemberID: "m", MemberEpoch: 3}, kerr.GroupIDNotFound, anew},
		{never, "", &kmsg.StreamsGroupHeartbeatRequest{MemberEpoch: 3}, kerr.GroupIDNotFound, anew},
		{never, "", &kmsg.ShareGroupHeartbeatRequest{MemberEpoch: 3}, kerr.GroupIDNotFound, anew},
		{soon, "", &kmsg.ConsumerGroupHeartbeatRequest{}, kerr.GroupIDNotFound, kerr.GroupIDNotFound},
		{soon, "", &kmsg.ConsumerGroupHeartbeatRequest{MemberEpoch: 3}, fenced, anew},
		{later, "", &kmsg.ConsumerGroupHeartbeatRequest{MemberEpoch: 3}, fenced, fenced},
		{soon, "", &kmsg.ConsumerGroupHeartbeatRequest{}, kerr.UnreleasedInstanceID, kerr.CoordinatorLoadInProgress},
		{later, "", &kmsg.ConsumerGroupHeartbeatRequest{}, kerr.UnreleasedInstanceID, kerr.UnreleasedInstanceID},
		{soon, "", &kmsg.HeartbeatRequest{Version: 3}, fenced, anew},
		{soon, "", &kmsg.SyncGroupRequest{Version: 5}, fenced, anew},
		{later, "", &kmsg.HeartbeatRequest{Version: 4}, fenced, kerr.RebalanceInProgress},
		{never, "", &kmsg.HeartbeatRequest{Version: 4}, fenced, fenced},
		{later, "", &kmsg.JoinGroupRequest{Version: 5, Group: "g", SessionTimeoutMillis: 300_000}, fenced, anew},
		{later, "", &kmsg.JoinGroupRequest{Version: 9, Group: "g", SessionTimeoutMillis: 45_000}, fenced, fenced},
		{soon, "", &kmsg.OffsetCommitRequest{Version: 7, Generation: 2}, fenced, anew},
		{later, "", &kmsg.OffsetCommitRequest{Version: 9, Generation: 2}, kerr.GroupIDNotFound, anew},
		{soon, "", &kmsg.OffsetCommitRequest{Version: 9, Generation: -1}, kerr.GroupIDNotFound, kerr.GroupIDNotFound},
		{soon, "", &kmsg.OffsetFetchRequest{Version: 9}, anew, kerr.CoordinatorLoadInProgress},
		{soon, "", &kmsg.OffsetFetchRequest{Version: 10}, kerr.StaleMemberEpoch, kerr.StaleMemberEpoch},
		{later, "", &kmsg.OffsetFetchRequest{Version: 10}, anew, anew},
		{soon, "", &kmsg.ProduceRequest{Version: 7, TransactionID: new("t")}, mapping, kerr.UnknownProducerID},
		{soon, "", &kmsg.ProduceRequest{Version: 12, TransactionID: new("t")}, kerr.ProducerFenced, kerr.ProducerFenced},
		{never, "", &kmsg.ProduceRequest{Version: 12, TransactionID: new("t")}, mapping, mapping},
		{soon, "app-StreamThread-1-producer", &kmsg.ProduceRequest{Version: 12, TransactionID: new("t")}, mapping, mapping},
		{soon, "", &kmsg.AddPartitionsToTxnRequest{Version: 3}, mapping, kerr.UnknownProducerID},
		{soon, "", &kmsg.AddOffsetsToTxnRequest{}, mapping, kerr.UnknownProducerID},
		{soon, "", &kmsg.TxnOffsetCommitRequest{Version: 3}, mapping, anew},
		{soon, "", &kmsg.TxnOffsetCommitRequest{Version: 5}, mapping, kerr.TransactionAbortable},
	} {
		r := c.q.ResponseKind()
		codeOf(r).SetInt(int64(c.broker.Code))
		hdr := protocol.RequestHeader{Key: c.q.Key(), Version: c.q.GetVersion(), ClientID: []byte(c.client)}
		apply(t, Errors(stoppedAgo(c.ago), nil, hdr, c.q.AppendTo(nil)), r)
		require.EqualValues(t, c.want.Code, codeOf(r).Int(), "case %d, %T", i, c.q)
	}
}

func apply(t *testing.T, e Edit, r kmsg.Response) {
	t.Helper()
	if e != nil {
		body, err := e(r.AppendTo(nil))
		require.NoError(t, err)
		require.NoError(t, r.ReadFrom(body))
	}
}

func TestOrdinaryProduceCostsNothing(t *testing.T) {
	body := (&kmsg.ProduceRequest{Version: 13}).AppendTo(nil)
	var e Edit
	require.Zero(t, testing.AllocsPerRun(100, func() { e = Errors(stoppedAgo(0), nil, protocol.RequestHeader{Version: 13}, body) }))
	require.Nil(t, e)
}

// oneTopic has the brokers' id 'o' and is shown as 's'.
type oneTopic struct{}

func (oneTopic) Own(id [16]byte) [16]byte   { return swap(id, 's', 'o') }
func (oneTopic) Shown(id [16]byte) [16]byte { return swap(id, 'o', 's') }

func swap(id [16]byte, from, to byte) [16]byte {
	if id[0] == from {
		id[0] = to
	}
	return id
}

func TestResponsesCarryTheIDThatWasAsked(t *testing.T) {
	for asked, sent := range map[string]string{"s": "o", "o": "o", "sxs": "oxo", "so": "so", "os": "os"} {
		q, r := &kmsg.OffsetCommitRequest{Version: 10}, &kmsg.OffsetCommitResponse{Version: 10}
		for i := range asked {
			q.Topics = append(q.Topics, kmsg.OffsetCommitRequestTopic{TopicID: [16]byte{asked[i]}})
			r.Topics = append(r.Topics, kmsg.OffsetCommitResponseTopic{TopicID: [16]byte{sent[i]}})
		}
		body := q.AppendTo(nil)
		apply(t, TopicIDs(oneTopic{}, q.Key(), q.Version, body), r)
		require.NoError(t, q.ReadFrom(body))
		for i := range asked {
			require.Equal(t, sent[i], q.Topics[i].TopicID[0], asked)
			require.Equal(t, asked[i], r.Topics[i].TopicID[0], asked)
		}
	}
}

func FuzzRequests(f *testing.F) {
	f.Add(protocol.KeyJoinGroup, int16(9), []byte{0xff, 0xff, 0xff, 0xff, 0x0f})
	f.Add(protocol.KeyConsumerGroupHeartbeat, int16(0), (&kmsg.ConsumerGroupHeartbeatRequest{}).AppendTo(nil))
	f.Fuzz(func(t *testing.T, key, version int16, body []byte) {
		e := TopicIDs(oneTopic{}, key, version, body).Then(Errors(stoppedAgo(0), nil, protocol.RequestHeader{Key: key, Version: version}, body))
		if e != nil {
			_, err := e(nil)
			require.Error(t, err)
		}
	})
}

func TestAMemberThatLeavesAfterAMoveGetsNoFatalError(t *testing.T) {
	for _, epoch := range []int32{-1, -2} {
		for _, q := range []kmsg.Request{
			&kmsg.ConsumerGroupHeartbeatRequest{Group: "g", MemberID: "m", MemberEpoch: epoch},
			&kmsg.StreamsGroupHeartbeatRequest{Group: "g", MemberID: "m", MemberEpoch: epoch},
			&kmsg.ShareGroupHeartbeatRequest{GroupID: "g", MemberID: "m", MemberEpoch: epoch},
		} {
			heard := func(ago time.Duration, broker *kerr.Error) error {
				r := q.ResponseKind()
				codeOf(r).SetInt(int64(broker.Code))
				apply(t, Errors(stoppedAgo(ago), nil, protocol.RequestHeader{Key: q.Key()}, q.AppendTo(nil)), r)
				return kerr.ErrorForCode(int16(codeOf(r).Int()))
			}
			require.Equal(t, kerr.UnknownMemberID, heard(time.Hour, kerr.GroupIDNotFound), "%T with epoch %d", q, epoch)
			require.Equal(t, kerr.UnknownMemberID, heard(time.Second, kerr.FencedInstanceID), "%T with epoch %d", q, epoch)
			require.Equal(t, kerr.FencedInstanceID, heard(time.Hour, kerr.FencedInstanceID), "so late, it has a rival")
		}
	}
}
