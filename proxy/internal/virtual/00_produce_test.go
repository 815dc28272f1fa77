package virtual

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

func produceOne(b *bench, batch protocol.Batch) kmsg.ProduceResponseTopicPartition {
	r := respond[*kmsg.ProduceResponse](b, proxytest.ProduceReq(-1, map[string][]byte{"m": batch}))
	require.Len(b.t, r.Topics, 1)
	return r.Topics[0].Partitions[0]
}

func deleteOne(b *bench, offset int64) kmsg.DeleteRecordsResponseTopicPartition {
	q := kmsg.NewPtrDeleteRecordsRequest()
	q.Version, q.TimeoutMillis = 2, 1000
	q.Topics = []kmsg.DeleteRecordsRequestTopic{
		{Topic: "m", Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Partition: 0, Offset: offset}}},
	}
	return respond[*kmsg.DeleteRecordsResponse](b, q).Topics[0].Partitions[0]
}

// M15: writing to a mirror fails at once with a message that names mirror and
// state; the rest of a mixed request is served; acks=0 closes the connection.
func TestM15ProduceIsRefused(t *testing.T) {
	b, h := chainBench(t)
	before := h.Part.End()
	a := produceOne(b, proxytest.Dense(t, 0, 1, 5))
	require.Equal(t, kerr.PolicyViolation.Code, a.ErrorCode)
	require.NotNil(t, a.ErrorMessage)
	require.Contains(t, *a.ErrorMessage, "dc1")
	require.Contains(t, *a.ErrorMessage, "MIRRORING")
	require.EqualValues(t, -1, a.BaseOffset)

	other := b.Broker.Part("other", 0)
	both := map[string][]byte{"m": proxytest.Dense(t, 0, 1, 5), "other": proxytest.Dense(t, 0, 3, 5)}
	r := respond[*kmsg.ProduceResponse](b, proxytest.ProduceReq(-1, both))
	require.Len(t, r.Topics, 2)
	for _, rt := range r.Topics {
		want := int16(0)
		if rt.Topic == "m" {
			want = kerr.PolicyViolation.Code
		}
		require.Equal(t, want, rt.Partitions[0].ErrorCode, rt.Topic)
	}
	require.EqualValues(t, 3, other.End())
	require.Equal(t, before, h.Part.End(), "nothing was written to the mirror")

	res := b.run(proxytest.ProduceReq(0, both))
	require.Equal(t, FaultAcks0Refused, res.closed)
	require.ErrorContains(t, res.err, "dc1")
	require.EqualValues(t, 3, other.End())

	require.True(t, b.run(proxytest.ProduceReq(-1, map[string][]byte{"other": both["other"]})).forwarded)
	require.False(t, b.h.NeedsHandler(protocol.RequestHeader{Key: 0, Version: 9},
		proxytest.ProduceReq(-1, map[string][]byte{"other": both["other"]}).AppendTo(nil)))
	require.True(t, b.h.NeedsHandler(protocol.RequestHeader{Key: 0, Version: 9}, proxytest.ProduceReq(-1, both).AppendTo(nil)))
}

// stopped makes the bench's partition a STOPPED one with a native span.
func stopped(t *testing.T, b *bench, h *proxytest.History) {
	l, err := h.Log.OpenNative(h.VEnd, h.Part.End(), h.Part.Epoch, 1000)
	require.NoError(t, err)
	b.Mirror("m", 0, l.WithLiveEnd(h.PEnd))
	b.View.Parts[partkey.Of("m", 0)].Record.State = epoch.StateStopped
}

// M14: a batch that looks like a stamp is never passed on to a mirror topic.
func TestM14StampsFromClients(t *testing.T) {
	b, h := chainBench(t)
	stopped(t, b, h)
	before := h.Part.End()
	a := produceOne(b, proxytest.Stamp(t, proxytest.Dense(t, 0, 1, 5), protocol.Stamp{V: 4, Epoch: 3}))
	require.Equal(t, kerr.InvalidRecord.Code, a.ErrorCode)
	require.Equal(t, before, h.Part.End())
}

// H8: a Produce response is mapped by the span that contains its base.
func TestH8ProduceToStopped(t *testing.T) {
	b, h := chainBench(t)
	h.WriteDirectly(5)
	stopped(t, b, h)
	a := produceOne(b, proxytest.Dense(t, 0, 1, 5))
	require.Zero(t, a.ErrorCode)
	require.EqualValues(t, 12, a.BaseOffset)
	p := b.View.Parts[partkey.Of("m", 0)]
	_, ok := nativeOffset(p, 3)
	require.False(t, ok, "in a mirrored span")
	// Read back: unstamped, shifted, with the span's own bump.
	f := respond[*kmsg.FetchResponse](b, proxytest.FetchOne(11, "m", [16]byte{}, 12, 1000)).Topics[0].Partitions[0]
	recs, next := readBatches(t, f.RecordBatches)
	require.Len(t, recs, 1)
	require.EqualValues(t, 12, recs[0].V)
	require.Equal(t, h.Part.Epoch+p.Log.Bump, recs[0].Epoch)
	require.Equal(t, next, f.HighWatermark)
	require.EqualValues(t, 13, offsetsOf(b, 7, protocol.TimestampLatest).Offset)
}

// M7: DeleteRecords on a mirror is refused, and deletes nothing.
func TestM7DeleteRecordsIsRefused(t *testing.T) {
	b, h := chainBench(t)
	for _, offset := range []int64{3, -1} {
		a := deleteOne(b, offset)
		require.Equal(t, kerr.PolicyViolation.Code, a.ErrorCode)
		require.EqualValues(t, -1, a.LowWatermark)
	}
	require.Zero(t, h.Part.Start)
}

// M13: leader epochs shown are physical + bump, -1 stays, and never below the
// newest epoch of the records.
func TestM13MetadataEpochs(t *testing.T) {
	b, _ := chainBench(t)
	r := kmsg.NewPtrMetadataResponse()
	r.Version = 9
	for _, name := range []string{"m", "other"} {
		topic := kmsg.NewMetadataResponseTopic()
		topic.Topic = kmsg.StringPtr(name)
		for _, e := range []int32{5, -1} {
			p := kmsg.NewMetadataResponseTopicPartition()
			p.LeaderEpoch = e
			topic.Partitions = append(topic.Partitions, p)
		}
		r.Topics = append(r.Topics, topic)
	}
	body, err := b.h.RewriteResponse(3, 9, r.AppendTo(nil))
	require.NoError(t, err)
	require.NoError(t, r.ReadFrom(body))
	require.EqualValues(t, 15, r.Topics[0].Partitions[0].LeaderEpoch)
	require.EqualValues(t, -1, r.Topics[0].Partitions[1].LeaderEpoch)
	require.EqualValues(t, 5, r.Topics[1].Partitions[0].LeaderEpoch)

	p := b.View.Parts[partkey.Of("m", 0)]
	p.Record.Log.Bump = 0
	require.EqualValues(t, 7, b.h.shownEpoch("m", [16]byte{}, 0, 5), "never below the records'")
	// Fetch agrees with what metadata shows.
	f := proxytest.FetchOne(12, "m", [16]byte{}, 0, 1000)
	f.Topics[0].Partitions[0].CurrentLeaderEpoch = 7
	require.Zero(t, respond[*kmsg.FetchResponse](b, f).Topics[0].Partitions[0].ErrorCode)
	f.Topics[0].Partitions[0].CurrentLeaderEpoch = 4
	require.Equal(t, kerr.FencedLeaderEpoch.Code, respond[*kmsg.FetchResponse](b, f).Topics[0].Partitions[0].ErrorCode)
	f.Topics[0].Partitions[0].CurrentLeaderEpoch = 8
	require.Equal(t, kerr.UnknownLeaderEpoch.Code, respond[*kmsg.FetchResponse](b, f).Topics[0].Partitions[0].ErrorCode)
}

// takes buffers nothing while there is no mirror topic.
func TestTakes(t *testing.T) {
	b := newBench(t)
	require.False(t, b.h.Intercepts(protocol.RequestHeader{Key: 1, Version: 12}))
	b.Mirror("m", 0, proxytest.LogOf(t))
	for key := range int16(92) {
		want := slices.Contains([]int16{0, 1, 2, 20, 21, 23, 33, 37, 44, 78, 79, 90, 91}, key)
		require.Equal(t, want, b.h.Intercepts(protocol.RequestHeader{Key: key}), "key %d", key)
	}
}
