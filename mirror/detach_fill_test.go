package mirror

import (
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/detach/fill"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// filledPair returns a source whose topic t has the given policy, and a destination.
func filledPair(t testing.TB, partitions int32, policy string) (src, dst *kfake.Cluster) {
	src, dst = fakeCluster(t), fakeCluster(t)
	require.NoError(t, src.CreateTopic("t", partitions, map[string]string{"cleanup.policy": policy}))
	require.NoError(t, ledger.EnsureTopic(t.Context(), kadm.NewClient(fakeClient(t, dst)), 0))
	return src, dst
}

func startFilling(t testing.TB, src, dst *kfake.Cluster, room int64) *managed {
	return startManagedWith(t, src, dst, func(o *MirrorOptions) { o.SameOffsets = &SameOffsets{Room: room} }, "t")
}

func policyOf(t testing.TB, adm *kadm.Client) string {
	all, _ := adm.DescribeTopicConfigs(t.Context(), "t")
	for _, rc := range all {
		if i := slices.IndexFunc(rc.Configs, func(c kadm.Config) bool { return c.Key == "cleanup.policy" }); i >= 0 {
			return rc.Configs[i].MaybeValue()
		}
	}
	return ""
}

// onFiller calls f with each batch of filler that the cluster gets.
func onFiller(c *kfake.Cluster, f func(partition int32, b protocol.Batch)) {
	c.ControlKey(int16(kmsg.Produce), func(q kmsg.Request) (kmsg.Response, error, bool) {
		for _, topic := range q.(*kmsg.ProduceRequest).Topics {
			for _, p := range topic.Partitions {
				if b, _, err := protocol.NextBatch(p.Records); err == nil && fill.Is(b) {
					f(p.Partition, b)
				}
			}
		}
		return nil, nil, false
	})
}

// refusePolicy refuses the changes of t's cleanup.policy for which refused holds.
func refusePolicy(c *kfake.Cluster, refused func(to string, validateOnly bool) bool) {
	c.ControlKey(int16(kmsg.IncrementalAlterConfigs), func(q kmsg.Request) (kmsg.Response, error, bool) {
		c.KeepControl()
		req := q.(*kmsg.IncrementalAlterConfigsRequest)
		for _, set := range req.Resources[0].Configs {
			if req.Resources[0].ResourceName == "t" && set.Name == "cleanup.policy" && set.Value != nil && refused(*set.Value, req.ValidateOnly) {
				resp := q.ResponseKind().(*kmsg.IncrementalAlterConfigsResponse)
				resp.Resources = []kmsg.IncrementalAlterConfigsResponseResource{
					{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "t", ErrorCode: kerr.PolicyViolation.Code},
				}
				return resp, nil, true
			}
		}
		return nil, nil, false
	})
}

// Brokers keep the last segment of each fill until another begins.
func TestFewFillsAreUnfinishedAndEachIsSealed(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		const partitions, room = fill.MaxConcurrent + 2, 400_001
		src, dst := filledPair(t, partitions, "compact")
		var mu sync.Mutex
		unfinished, most := map[int32]bool{}, 0
		onFiller(dst, func(partition int32, b protocol.Batch) {
			time.Sleep(100 * time.Millisecond) // so that each fill takes several turns
			mu.Lock()
			defer mu.Unlock()
			unfinished[partition] = true
			most = max(most, len(unfinished))
			if b.MaxTimestamp() > 0 {
				delete(unfinished, partition)
			}
		})
		x := startFilling(t, src, dst, room)
		for n := range int32(partitions) {
			eventually(t, "mirrored", func() bool { return x.state("t", n) == epoch.StateMirroring })
		}
		mu.Lock()
		defer mu.Unlock()
		require.Empty(t, unfinished)
		require.LessOrEqual(t, most, fill.MaxConcurrent)
	})
}

// The source's log begins with a hole that no stamp can tell, as after compaction.
func TestDeletedFillerIsNoLoss(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		src, dst := filledPair(t, 1, "compact")
		aborting := fakeClient(t, src, kgo.TransactionalID("x"))
		require.NoError(t, aborting.BeginTransaction())
		record := func() *kgo.Record { return &kgo.Record{Topic: "t", Key: []byte("k")} }
		var hole []*kgo.Record
		for range 2 * int(epoch.HoleMore) {
			hole = append(hole, record())
		}
		require.NoError(t, aborting.ProduceSync(t.Context(), hole...).FirstErr())
		require.NoError(t, aborting.EndTransaction(t.Context(), kgo.TryAbort))
		first := record()
		require.NoError(t, fakeClient(t, src).ProduceSync(t.Context(), first).FirstErr())

		x := startFilling(t, src, dst, 1000)
		eventually(t, "the record", func() bool {
			return x.state("t", 0) == epoch.StateMirroring && topics.MirroredEnd(x.view.Partition("t", 0)) > first.Offset
		})
		w := x.m.mirrors[0].retention.Load()
		require.NoError(t, w.rounds.WakeAndWait(t.Context(), w.wake))
		require.Empty(t, x.m.Warnings())
		require.False(t, x.m.configsContested("t"), "the fill's own changes of configs are nobody else's")
	})
}

func TestFillerThatIsBackIsDeletedAgain(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		src, dst := filledPair(t, 1, "compact")
		// kfake can't move a log start back, so it only pretends to delete until the crash.
		var crashed atomic.Bool
		policy := "compact" // only the cluster's goroutine uses it
		refusePolicy(dst, func(to string, validateOnly bool) bool {
			if !validateOnly {
				policy = to
			}
			return false
		})
		dst.ControlKey(int16(kmsg.DeleteRecords), func(q kmsg.Request) (kmsg.Response, error, bool) {
			dst.KeepControl()
			resp := q.ResponseKind().(*kmsg.DeleteRecordsResponse)
			resp.Topics = []kmsg.DeleteRecordsResponseTopic{{Topic: "t", Partitions: []kmsg.DeleteRecordsResponseTopicPartition{{}}}}
			if policy == "compact" { // kfake lacks this rule
				resp.Topics[0].Partitions[0].ErrorCode = kerr.PolicyViolation.Code
			}
			return resp, nil, policy == "compact" || !crashed.Load()
		})
		x, adm := startFilling(t, src, dst, 1000), kadm.NewClient(fakeClient(t, dst))
		eventually(t, "mirrored", func() bool { return x.state("t", 0) == epoch.StateMirroring && policyOf(t, adm) == "compact" })
		x.end()
		require.Zero(t, dst.PartitionInfo("t", 0).LogStartOffset)

		crashed.Store(true)
		x = startFilling(t, src, dst, 1000)
		eventually(t, "the filler is gone, and the policy is back", func() bool {
			return dst.PartitionInfo("t", 0).LogStartOffset == 1000 && x.view.Fill("t", 0).Reached == 1000 && policyOf(t, adm) == "compact"
		})
	})
}

// MSK Serverless takes cleanup.policy only when a topic is created.
func TestATopicThatCannotBeFilledIsMirrored(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		src, dst := filledPair(t, 2, "compact")
		refusePolicy(dst, func(string, bool) bool { return true })
		x := startFilling(t, src, dst, 1000)
		eventually(t, "mirrored", func() bool { return x.state("t", 0) == epoch.StateMirroring && x.state("t", 1) == epoch.StateMirroring })
		require.False(t, x.view.FilledForDetach("t"))
		require.NoError(t, x.m.mirrors[0].topics.SyncNow(t.Context()))
		require.NoError(t, x.m.mirrors[0].topics.Err("t"))
	})
}

// Confluent Cloud refuses to go from delete to both policies.
func TestThePolicyChangesByWayOfCompact(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		for _, policy := range []string{"compact", "compact,delete"} {
			src, dst := filledPair(t, 1, policy)
			require.NoError(t, dst.CreateTopic("t", 1, map[string]string{"cleanup.policy": "delete", "retention.ms": "-1"}))
			now := "delete" // only the cluster's goroutine uses it
			refusePolicy(dst, func(to string, validateOnly bool) bool {
				refused := now == "delete" && strings.Contains(to, ",")
				if !refused && !validateOnly {
					now = to
				}
				return refused
			})
			x, adm := startFilling(t, src, dst, 1000), kadm.NewClient(fakeClient(t, dst))
			eventually(t, policy, func() bool { return x.state("t", 0) == epoch.StateMirroring && policyOf(t, adm) == policy })
			require.EqualValues(t, 1000, dst.PartitionInfo("t", 0).LogStartOffset)
		}
	})
}

// A failover gives a partition up whose position stands still, and would leave it without any record.
func TestAStopWaitsForAFill(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		src, dst := filledPair(t, fill.MaxConcurrent+1, "compact")
		onFiller(dst, func(int32, protocol.Batch) { time.Sleep(100 * time.Millisecond) })
		x := startFilling(t, src, dst, fill.LongFillOffsets)
		for n := range int32(fill.MaxConcurrent + 1) {
			eventually(t, "the partition is excused, whether it has a seat or not", func() bool {
				p := x.m.mirrors[0].engine.Partition("t", n)
				return p != nil && x.view.Fill("t", n) != nil && p.CatchUpProgress("").Excused
			})
		}
	})
}
