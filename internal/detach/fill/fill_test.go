package fill

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/ratelimit"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

type rig struct {
	*kfake.Cluster
	Partition
	t testing.TB
}

func newRig(t testing.TB, configs map[string]*string) *rig {
	c := fakekafka.Start(t, kfake.NumBrokers(1))
	r := &rig{Cluster: c, t: t}
	r.Partition = Partition{Client: r.client(), Topic: "t"}
	_, err := kadm.NewClient(r.Client).CreateTopic(t.Context(), 1, 1, configs, "t")
	require.NoError(t, err)
	return r
}

func (r *rig) client(opts ...kgo.Opt) *kgo.Client {
	return fakekafka.Client(r.t, r.Cluster, append(opts, kgo.DefaultProduceTopic("t"))...)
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
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, nil)
		require.EqualValues(t, recordsPerBatch, r.advance(250_001, 0), "a turn without time writes one batch")
		require.EqualValues(t, 250_001, r.advance(250_001, time.Minute))
		require.EqualValues(t, 250_001, r.advance(7, time.Minute))

		small := newRig(t, map[string]*string{"max.message.bytes": new("4000")})
		require.EqualValues(t, 30_000, small.advance(30_000, time.Minute))
	})
}

func TestAFormerOwnerCannotOvershoot(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, nil)
		former, err := r.clear(t.Context())
		require.NoError(t, err)
		var b fillerBatch
		require.NoError(t, b.build(70, 0))
		require.NoError(t, former.append(t.Context(), b.encodeAt(0, 0), 0)) // it is killed before it deletes this
		r.holds(0, 70)
		require.EqualValues(t, 100, r.advance(100, time.Minute))

		require.NoError(t, former.append(t.Context(), b.encodeAt(0, 0), 0), "a retry")
		require.ErrorIs(t, former.append(t.Context(), b.encodeAt(70, 0), 70), kerr.OutOfOrderSequenceNumber)
		r.holds(100, 100)
	})
}

func TestOtherRecordsAreNotDeleted(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, nil)
		r.advance(10, time.Minute)
		require.NoError(t, r.client().ProduceSync(t.Context(), kgo.StringRecord("mine")).FirstErr())
		_, err := r.Advance(t.Context(), 100, time.Minute)
		require.ErrorIs(t, err, ErrForeign)
		_, err = r.Clear(t.Context())
		require.ErrorIs(t, err, ErrForeign)
		r.holds(10, 11)

		r.Round, r.DiscardBelow = 1, 11 // unless the log begins anew
		require.EqualValues(t, 100, r.advance(100, time.Minute))

		// A former owner that takes one more turn leaves alone what the next one has mirrored.
		require.NoError(t, r.client().ProduceSync(t.Context(), kgo.StringRecord("mirrored")).FirstErr())
		_, err = r.Advance(t.Context(), 100, time.Minute)
		require.ErrorIs(t, err, ErrForeign)
		r.holds(100, 101)
	})
}

func TestNoFillerWithoutTheRightToDeleteIt(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, nil)
		r.refuseDeletion(kerr.TopicAuthorizationFailed)
		_, err := r.Advance(t.Context(), 100, time.Minute)
		require.ErrorIs(t, err, kerr.TopicAuthorizationFailed)
		r.holds(0, 0)
	})
}

func TestAdvanceKeepsToTheLimit(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, nil)
		r.Limit = &ratelimit.Limiter{}
		r.Limit.Set(ratelimit.Rates{CaughtUp: 100, All: 100}, time.Now())
		require.LessOrEqual(t, r.advance(10*recordsPerBatch, 300*time.Millisecond), int64(recordsPerBatch))
	})
}

func TestCostIsThatOfTheBatches(t *testing.T) {
	var b fillerBatch
	require.NoError(t, b.build(recordsPerBatch, 0))
	require.InEpsilon(t, len(b.encodeAt(0, 0)), Bytes(recordsPerBatch), 0.1, "%d bytes", len(b.encodeAt(0, 0)))
}

func TestHolesAndFirst(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, ctx := newRig(t, nil), t.Context()
		holes := func() bool {
			found, err := HasHoles(ctx, r.Client, "t")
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
			time.Sleep(time.Millisecond) // the client may still be draining, and would send the next records in two batches
		}
		require.False(t, holes())
		for offset, want := range map[int64]int64{0: 0, 10: 10, 15: 10, 20: 20} {
			first, err := FirstBatchAt(ctx, r.Client, "t", 0, offset)
			require.NoError(t, err)
			require.Equal(t, FirstBatch{Base: want, Definite: offset < 20}, first)
		}

		txn := r.client(kgo.TransactionalID("x"))
		require.NoError(t, txn.BeginTransaction())
		require.NoError(t, txn.ProduceSync(ctx, kgo.StringRecord("x")).FirstErr())
		require.NoError(t, txn.EndTransaction(ctx, kgo.TryCommit))
		require.True(t, holes())
		first, err := FirstBatchAt(ctx, r.Client, "t", 0, 20)
		require.NoError(t, err)
		require.False(t, first.Definite, "a transaction may have been aborted")
	})
}

// refuseDeletion responds to the next DeleteRecords with an error, and deletes nothing.
func (r *rig) refuseDeletion(with *kerr.Error) {
	r.ControlKey(int16(kmsg.DeleteRecords), func(req kmsg.Request) (kmsg.Response, error, bool) {
		resp := req.ResponseKind().(*kmsg.DeleteRecordsResponse)
		resp.Topics = []kmsg.DeleteRecordsResponseTopic{
			{Topic: "t", Partitions: []kmsg.DeleteRecordsResponseTopicPartition{{ErrorCode: with.Code}}},
		}
		return resp, nil, true
	})
}

// leave writes n records of filler, and doesn't delete them.
func (r *rig) leave(n int32) {
	l, err := r.findLeader(r.t.Context())
	require.NoError(r.t, err)
	var b fillerBatch
	require.NoError(r.t, b.build(n, 0))
	require.NoError(r.t, l.append(r.t.Context(), b.encodeAt(l.end, 0), l.end))
}

func TestAStuckFollowerHoldsNoFillUp(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, nil)
		r.refuseDeletion(kerr.RequestTimedOut) // the leader's log starts where it should
		require.EqualValues(t, 10, r.advance(10, time.Minute))

		r.leave(5)
		r.refuseDeletion(kerr.RequestTimedOut) // now it doesn't
		_, err := r.Clear(t.Context())
		require.ErrorIs(t, err, kerr.RequestTimedOut)
		require.NotContains(t, err.Error(), "needs Delete")
	})
}

// The broker has forgotten the producer by then, and would take the batch anywhere.
func TestAnOwnerThatHasSleptWritesNothing(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, nil)
		r.ControlKey(int16(kmsg.DeleteRecords), func(kmsg.Request) (kmsg.Response, error, bool) {
			r.DropControl()
			r.SleepControl(func() { time.Sleep(maxEndAge) })
			return nil, nil, false
		})
		require.Zero(t, r.advance(100, time.Minute))
		require.EqualValues(t, 100, r.advance(100, time.Minute))
	})
}

func TestSweepDeletesOnlyTheFillerInFront(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, nil)
		r.leave(5)
		r.leave(7)
		require.NoError(t, r.client().ProduceSync(t.Context(), kgo.StringRecord("mine")).FirstErr())
		for range 2 {
			start, err := r.DeleteLeadingFiller(t.Context())
			require.NoError(t, err)
			require.EqualValues(t, 12, start)
			r.holds(12, 13)
		}
	})
}

func TestOnlyTheLastRecordSealsTheFiller(t *testing.T) {
	for name, x := range map[string]struct {
		Partition
		want [][2]int64
	}{
		"records follow": {Partition{}, [][2]int64{{10, 0}, {10, 0}}},
		"none follows":   {Partition{RollSegment: true}, [][2]int64{{10, 0}, {9, 0}, {1, rollTimestamp}}},
		"without a time": {Partition{RollSegment: true, NoTimestamp: true}, [][2]int64{{10, -1}, {10, -1}}},
	} {
		var got [][2]int64
		for left := int64(20); left > 0; {
			n, timestamp := x.nextBatch(left, 10)
			got, left = append(got, [2]int64{n, timestamp}), left-n
		}
		require.Equal(t, x.want, got, name)
	}
}

func TestPace(t *testing.T) {
	p := Speed{Rate: 4e6, Streams: 4}
	require.Equal(t, 100*time.Second, p.Duration(400e6, 10e6))
	require.Equal(t, 200*time.Second, p.Duration(400e6, 400e6), "between 100 and 400 s")
	require.Equal(t, 100*time.Second, Speed{Rate: 4e6, Streams: 1}.Duration(400e6, 400e6))

	require.Equal(t, Bytes(100e6), p.PeakBytes([]int64{50e6, 50e6}))
	many := slices.Repeat([]int64{50e6}, 10_000)
	require.Equal(t, p.PeakBytes(many[:1000]), p.PeakBytes(many), "it doesn't grow with the partitions")
	require.Less(t, p.PeakBytes(append(many, 1e12)), int64(3e9))
}
