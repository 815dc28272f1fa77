package fill

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ratelimit"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

type rig struct {
	*kfake.Cluster
	Partition
	t *testing.T
}

func newRig(t *testing.T, configs map[string]*string) *rig {
	c := fakekafka.Start(t, kfake.NumBrokers(1))
	r := &rig{Cluster: c, t: t}
	r.Partition = Partition{Client: r.client(), Topic: "t"}
	_, err := kadm.NewClient(r.Client).CreateTopic(t.Context(), 1, 1, configs, "t")
	require.NoError(t, err)
	return r
}

func (r *rig) client(opts ...kgo.Opt) *kgo.Client {
	cl, err := kgo.NewClient(append(opts, kgo.SeedBrokers(r.ListenAddrs()...), kgo.DefaultProduceTopic("t"))...)
	require.NoError(r.t, err)
	r.t.Cleanup(cl.Close)
	return cl
}

func (r *rig) holds(start, end int64) {
	r.t.Helper()
	p := r.PartitionInfo("t", 0)
	require.Equal(r.t, [2]int64{start, end}, [2]int64{p.LogStartOffset, p.HighWatermark})
}

func (r *rig) advance(target int64, within time.Duration) int64 {
	r.t.Helper()
	end, err := r.Advance(r.t.Context(), target, within)
	require.NoError(r.t, err)
	r.holds(end, end)
	return end
}

func TestAdvanceEndsAtTheTarget(t *testing.T) {
	r := newRig(t, nil)
	require.EqualValues(t, perBatch, r.advance(250_001, 0), "a turn without time writes one batch")
	require.EqualValues(t, 250_001, r.advance(250_001, time.Minute))
	require.EqualValues(t, 250_001, r.advance(7, time.Minute))

	small := newRig(t, map[string]*string{"max.message.bytes": new("4000")})
	require.EqualValues(t, 30_000, small.advance(30_000, time.Minute))
}

func TestAFormerOwnerCannotOvershoot(t *testing.T) {
	r := newRig(t, nil)
	former, _, err := r.clear(t.Context())
	require.NoError(t, err)
	var b batch
	require.NoError(t, b.resize(70))
	require.NoError(t, former.append(t.Context(), b.at(0, 0), 0)) // it is killed before it deletes this
	r.holds(0, 70)
	require.EqualValues(t, 100, r.advance(100, time.Minute))

	require.NoError(t, former.append(t.Context(), b.at(0, 0), 0), "a retry")
	require.ErrorIs(t, former.append(t.Context(), b.at(70, 0), 70), kerr.OutOfOrderSequenceNumber)
	r.holds(100, 100)
}

func TestOtherRecordsAreNotDeleted(t *testing.T) {
	r := newRig(t, nil)
	r.advance(10, time.Minute)
	require.NoError(t, r.client().ProduceSync(t.Context(), kgo.StringRecord("mine")).FirstErr())
	_, err := r.Advance(t.Context(), 100, time.Minute)
	require.ErrorIs(t, err, ErrForeign)
	_, err = r.Clear(t.Context())
	require.ErrorIs(t, err, ErrForeign)
	r.holds(10, 11)

	r.Round = 1 // unless the log begins anew
	require.EqualValues(t, 100, r.advance(100, time.Minute))
}

func TestNoFillerWithoutTheRightToDeleteIt(t *testing.T) {
	r := newRig(t, nil)
	r.ControlKey(int16(kmsg.DeleteRecords), func(req kmsg.Request) (kmsg.Response, error, bool) {
		resp := req.ResponseKind().(*kmsg.DeleteRecordsResponse)
		resp.Topics = []kmsg.DeleteRecordsResponseTopic{{Topic: "t", Partitions: []kmsg.DeleteRecordsResponseTopicPartition{{ErrorCode: kerr.TopicAuthorizationFailed.Code}}}}
		return resp, nil, true
	})
	_, err := r.Advance(t.Context(), 100, time.Minute)
	require.ErrorIs(t, err, kerr.TopicAuthorizationFailed)
	r.holds(0, 0)
}

func TestAdvanceKeepsToTheLimit(t *testing.T) {
	r := newRig(t, nil)
	r.Limit = &ratelimit.Limiter{}
	r.Limit.Set(ratelimit.Rates{Live: 100, All: 100}, time.Now())
	require.LessOrEqual(t, r.advance(10*perBatch, 300*time.Millisecond), int64(perBatch))
}

func TestCostIsThatOfTheBatches(t *testing.T) {
	var b batch
	require.NoError(t, b.resize(perBatch))
	bytes, _ := Cost(perBatch)
	require.InEpsilon(t, len(b.at(0, 0)), bytes, 0.1, "%d bytes", len(b.at(0, 0)))
}

func TestHolesAndFirst(t *testing.T) {
	r, ctx := newRig(t, nil), t.Context()
	holes := func() bool {
		found, err := Holes(ctx, r.Client, "t")
		require.NoError(t, err)
		return found
	}
	require.False(t, holes())

	plain := r.client(kgo.ManualFlushing())
	for range 2 {
		for i := range 10 {
			plain.Produce(ctx, kgo.StringRecord(fmt.Sprint(i)), nil)
		}
		require.NoError(t, plain.Flush(ctx))
	}
	require.False(t, holes())
	for offset, want := range map[int64]int64{0: 0, 10: 10, 15: 10, 20: 20} {
		first, err := FirstAt(ctx, r.Client, "t", 0, offset)
		require.NoError(t, err)
		require.Equal(t, First{Base: want}, first)
	}

	txn := r.client(kgo.TransactionalID("x"))
	require.NoError(t, txn.BeginTransaction())
	require.NoError(t, txn.ProduceSync(ctx, kgo.StringRecord("x")).FirstErr())
	require.NoError(t, txn.EndTransaction(ctx, kgo.TryCommit))
	require.True(t, holes())
}
