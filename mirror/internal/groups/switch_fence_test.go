package groups

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

// switchOver stops the input behind a fence, and checks the group's offset at the moment when clients would come.
func (r *groupRig) switchOver(want int64) *groupreport.Report {
	r.t.Helper()
	r.s.o.Fenced = func() bool { return true }
	rep := r.stop()
	at, _ := r.here("g", "in", 0)
	require.Equal(r.t, want, at)
	require.True(r.t, rep.AllRead)
	return rep
}

func TestFencedSyncWaitsForAnotherInstance(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newPipeline(t)
		r.process(20)
		r.reach[output] = CopyProgress{State: FailingOver, FailoverID: 1, StateEpoch: 7}
		looks := 0
		r.s.o.Progress = func() map[partkey.Key]CopyProgress {
			looks++
			if looks == 10 {
				r.put(progressNote.New("m/3", publishedProgress{"out": {0: {1, 7}}}))
			}
			return maps.Clone(r.reach)
		}
		require.Empty(t, r.switchOver(20).Behind)
	})
}

// The other instances wait for this one even if it has seen no group yet.
func TestFencedInstancePublishesItsReach(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newGroupRig(t, 1, "in", "out")
		r.reach = map[partkey.Key]CopyProgress{input: {}, output: {Owned: true, Copied: 5, State: FailingOver, StateEpoch: 7}}
		r.s.o.Fenced = func() bool { return true }
		var wg sync.WaitGroup
		defer wg.Wait()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		wg.Go(func() { r.s.publishProgress(ctx) })
		id := r.s.progressNoteID(ledger.PartitionOf("out", 0))
		eventually(t, "a note", func() bool { return progressNote.Find(r, id) != nil })
		require.JSONEq(t, `{"out":{"0":[5,7]}}`, string(progressNote.Find(r, id).Value))
	})
}

func TestR9HoldsBehindAFence(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newPipeline(t)
		r.process(20)
		r.reach[output] = CopyProgress{State: FailingOver, FailoverID: 1, Owned: true}
		require.Equal(t, OutputBehind.String(), r.switchOver(10).Behind[0].State)
	})
}

// A transaction's offsets show before its marker reaches the output, which has stopped without it.
func TestFencedSyncWaitsOutACommit(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newPipeline(t)
		r.commit(r.a, "g", "in", 0, 20, 0)
		r.reach[output] = CopyProgress{State: FailingOver, FailoverID: 1, Owned: true}
		coordinator := fakeClient(t, r.src)
		var asked atomic.Int64
		var marked atomic.Bool
		var wg sync.WaitGroup
		defer wg.Wait()
		r.src.ControlKey(int16(kmsg.ListTransactions), func(req kmsg.Request) (kmsg.Response, error, bool) {
			r.src.KeepControl()
			resp := req.ResponseKind().(*kmsg.ListTransactionsResponse)
			if asked.Add(1) == 10 {
				wg.Go(func() {
					assert.NoError(t, coordinator.ProduceSync(t.Context(), &kgo.Record{Topic: "out"}).FirstErr())
					marked.Store(true)
				})
			}
			if !marked.Load() {
				resp.TransactionStates = []kmsg.ListTransactionsResponseTransactionState{
					{TransactionalID: "app", TransactionState: "PrepareCommit"},
				}
			}
			return resp, nil, true
		})
		require.Equal(t, OutputBehind.String(), r.switchOver(10).Behind[0].State)
	})
}

func TestFencedSyncRetriesACommit(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		for _, refusal := range []*kerr.Error{kerr.NotCoordinator, kerr.UnknownMemberID} {
			r := newPipeline(t)
			r.commit(r.a, "g", "in", 0, 20, 0)
			r.dst.ControlKey(int16(kmsg.OffsetCommit), func(req kmsg.Request) (kmsg.Response, error, bool) {
				resp := req.ResponseKind().(*kmsg.OffsetCommitResponse)
				resp.Topics = []kmsg.OffsetCommitResponseTopic{
					{Topic: "in", Partitions: []kmsg.OffsetCommitResponseTopicPartition{{ErrorCode: refusal.Code}}},
				}
				return resp, nil, true
			})
			require.Empty(t, r.switchOver(20).Behind)
		}
	})
}

func TestFencedSyncOfManyPartitions(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		const partitions = 1000
		r := newGroupRig(t, partitions, "in")
		r.s.o.Fenced, r.reach = func() bool { return true }, map[partkey.Key]CopyProgress{}
		r.cycle()
		var offsets kadm.Offsets
		final := FinalBounds(stoppedLog(t))
		for k := range r.looks {
			offsets.AddOffset(k.Topic, k.Partition, int64(k.Partition), 0)
			r.reach[k] = CopyProgress{Owned: true, State: FailingOver, FailoverID: 1}
			r.s.waiting = append(r.s.waiting, &lastSyncRequest{bounds: map[partkey.Key]Bounds{k: final}, done: make(chan error, 1)})
		}
		for g := range 10 {
			require.NoError(t, r.a.CommitAllOffsets(t.Context(), fmt.Sprint("g", g), offsets))
		}
		began := time.Now()
		r.s.runLastSyncs(t.Context())
		t.Log("the last sync took", time.Since(began))
		require.EqualValues(t, 10, r.requests[1][kmsg.OffsetCommit].Load(), "one commit for each group")
		at, _ := r.here("g9", "in", 999)
		require.EqualValues(t, 999, at)
	})
}
