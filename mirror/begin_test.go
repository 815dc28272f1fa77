package mirror

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	judged "github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

// beginRig has a source whose topics hold one batch for each hour, of two records.
type beginRig struct {
	t        testing.TB
	src, dst *kfake.Cluster
	cl       *kgo.Client
	x        *managed
}

func hour(n int) time.Time {
	return time.Now().Truncate(24 * time.Hour).Add(time.Duration(n-48) * time.Hour)
}

func newBeginRig(t testing.TB) *beginRig {
	r := &beginRig{t: t, src: fakeCluster(t), dst: fakeCluster(t)}
	r.cl = fakeClient(t, r.src)
	require.NoError(t, ledger.EnsureTopic(t.Context(), kadm.NewClient(fakeClient(t, r.dst)), 0))
	return r
}

func (r *beginRig) create(topic, policy string) {
	_, err := kadm.NewClient(r.cl).CreateTopic(r.t.Context(), 1, 1, map[string]*string{"cleanup.policy": &policy}, topic)
	require.NoError(r.t, err)
	r.write(topic, 0)
}

func (r *beginRig) write(topic string, partition int32) {
	cl := fakeClient(r.t, r.src, kgo.ManualFlushing())
	for n := range 6 {
		cl.Produce(r.t.Context(), &kgo.Record{
			Topic:     topic,
			Partition: partition,
			Key:       fmt.Append(nil, n),
			Value:     fmt.Append(nil, n),
			Timestamp: hour(n / 2),
		}, nil)
		if n%2 == 1 {
			require.NoError(r.t, cl.Flush(r.t.Context()))
		}
	}
}

func (r *beginRig) start(at time.Time, include ...string) *managed {
	r.x = startManagedWith(r.t, r.src, r.dst, func(o *MirrorOptions) {
		late, err := NewTopicFilter([]string{"late.*"}, nil)
		require.NoError(r.t, err)
		o.Begin, o.Refresh = &BeginOptions{At: at, Topics: late}, 200*time.Millisecond
	}, include...)
	return r.x
}

func (r *beginRig) begins(topic string, partition int32, want int64) {
	r.t.Helper()
	eventually(r.t, topic+" is copied", func() bool {
		e := r.x.view.Partition(topic, partition)
		return e != nil && e.Record != nil && e.Record.State == epoch.StateMirroring && len(e.Log.Chain) > 0
	})
	require.Equal(r.t, want, r.x.view.Partition(topic, partition).Log.Start, topic)
}

func TestBeginAtTheEndIsDecidedOnce(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newBeginRig(t)
		for topic, policy := range map[string]string{
			"late":            "delete",
			"late-table":      "compact",
			"whole":           "delete",
			"late-unselected": "delete",
		} {
			r.create(topic, policy)
		}
		include := []string{"late", "late-table", "late-new.*", "whole"}
		first := r.start(time.Time{}, include...)
		r.start(time.Time{}, include...)
		r.begins("late", 0, 5)
		r.begins("late-table", 0, 0)
		r.begins("whole", 0, 0)
		r.create("late-new", "delete")
		r.begins("late-new", 0, 0)
		first.end()
		r.x.end()

		// All of this appears while no instance runs, and the next one selects a further topic.
		r.write("late", 0)
		r.create("late-newer", "delete")
		grown, err := kadm.NewClient(r.cl).UpdatePartitions(t.Context(), 2, "late")
		require.NoError(t, errors.Join(err, grown.Error()))
		r.write("late", 1)
		r.start(time.Time{}, append(include, "late-unselected")...)
		r.begins("late-unselected", 0, 5)
		r.begins("late-newer", 0, 0)
		r.begins("late", 1, 0)
		eventually(t, "the rest", func() bool { return r.x.view.Partition("late", 0).Live.Tail().VEnd == 12 })
		r.begins("late", 0, 5)
		eventually(t, "status says so", func() bool {
			return slices.ContainsFunc(r.x.m.Measure(r.x.view.All())[0].Findings, func(f judged.Finding) bool {
				return f.Kind == judged.KindBegin && f.Count == 2 && !f.Blocks
			})
		})
	})
}

func TestBeginAtATimeKeepsAnOpenTransactionWhole(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newBeginRig(t)
		r.create("late", "delete")
		_, err := kadm.NewClient(r.cl).CreateTopic(t.Context(), 1, 1, nil, "late-open")
		require.NoError(t, err)
		early := func() *kgo.Record { return &kgo.Record{Topic: "late-open", Value: []byte("early"), Timestamp: hour(0)} }
		plain, txn := fakeClient(t, r.src), fakeClient(t, r.src, kgo.TransactionalID("open"))
		require.NoError(t, plain.ProduceSync(t.Context(), early(), early(), early()).FirstErr())
		require.NoError(t, txn.BeginTransaction())
		require.NoError(t, txn.ProduceSync(t.Context(), early()).FirstErr())
		require.NoError(t, txn.ProduceSync(t.Context(), &kgo.Record{Topic: "late-open", Timestamp: hour(2)}).FirstErr())
		r.start(hour(1), "late.*")
		r.begins("late", 0, 2)
		r.begins("late-open", 0, 2)
		require.NoError(t, txn.EndTransaction(t.Context(), kgo.TryCommit))
		eventually(t, "the transaction", func() bool { return r.x.view.Partition("late-open", 0).Live.Tail().VEnd == 5 })
		eventually(t, "four records", func() bool {
			end := r.x.view.Partition("late", 0).Live.Tail()
			return end.VEnd == 6 && end.PEnd == 4
		})
	})
}
