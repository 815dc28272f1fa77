package mirror

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/jobs"
	"github.com/lockstep-kafka/lockstep/mirror/internal/ownership"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

// looked is a source whose n partitions (100 in a topic) are in a ledger, all
// ours, and in an engine that doesn't run; nothing is connected.
func looked(tb testing.TB, n int) *runningMirror {
	tb.Helper()
	quiet := slog.New(slog.DiscardHandler)
	c := fakekafka.Start(tb, kfake.NumBrokers(1), kfake.SeedTopics(ledger.Partitions, ledger.Topic),
		kfake.WithLogger(kfake.BasicLogger(io.Discard, kfake.LogLevelNone)))
	cl, err := kgo.NewClient(fakekafka.Options(tb, c.ListenAddrs(), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.MaxBufferedRecords(n+1))...)
	require.NoError(tb, err)
	defer cl.Close()
	s := &runningMirror{sharedSource: &sharedSource{}, o: MirrorOptions{Name: "m"}, log: quiet, wake: make(jobs.WakeChan, 1)}
	synced := map[string]*topics.Topic{}
	for i := range n {
		r := &ledger.PartitionState{
			Mirror:        "m",
			Topic:         fmt.Sprintf("orders-%06d", i/100),
			Partition:     int32(i % 100),
			State:         epoch.StateMirroring,
			Desired:       epoch.StateMirroring,
			StateEpoch:    1,
			TopicID:       ledger.ID{byte(i / 100), byte(i / 100 >> 8), 1},
			Lineage:       "l",
			SourceCluster: "s",
		}
		value, err := r.Encode()
		require.NoError(tb, err)
		cl.Produce(context.Background(), &kgo.Record{
			Topic:     ledger.Topic,
			Partition: ledger.PartitionOf(r.Topic, r.Partition),
			Key:       []byte(r.Key()),
			Value:     value,
		}, nil)
		t := synced[r.Topic]
		if t == nil {
			t = &topics.Topic{Source: kadm.TopicDetail{Topic: r.Topic, Partitions: kadm.PartitionDetails{}}, Dest: &topics.Copy{}}
			synced[r.Topic] = t
		}
		t.Source.Partitions[r.Partition] = kadm.PartitionDetail{}
	}
	require.NoError(tb, cl.Flush(context.Background()))
	v, err := ledger.ReadOnce(context.Background(), ledger.ViewOptions{Client: fakekafka.Options(tb, c.ListenAddrs()), Logger: quiet})
	require.NoError(tb, err)
	o := ownership.NewStore(v, acquiresAll{})
	for n := range int32(ledger.Partitions) {
		require.NoError(tb, o.Acquire(tb.Context(), n))
	}
	s.m = &Manager{opts: Options{View: v}, log: quiet, owned: o, local: topics.NewLocal(topics.Destination{View: v, Logger: quiet})}
	s.topics = s.m.newSyncer(s)
	s.topics.State().Topics = synced // no sync runs
	d := (&kconn.Dialer{}).Init()
	s.engine = engine.New(engine.Options{
		Mirror:  "m",
		Source:  d,
		Dest:    d,
		Store:   o,
		Memory:  engine.NewMemory(1 << 20),
		Metrics: engine.NewMetrics(nil),
		Logger:  quiet,
	})
	s.m.removedEngine = engine.New(engine.Options{
		Source:  d,
		Dest:    d,
		Store:   o,
		Memory:  engine.NewMemory(1 << 20),
		Metrics: engine.NewMetrics(nil),
		Logger:  quiet,
	})
	s.m.mirrors = []*runningMirror{s}
	for _, e := range v.All() {
		s.engine.Add(engine.Spec{Topic: e.Topic, Partition: e.Partition})
	}
	require.Len(tb, s.engine.All(), n)
	return s
}

// A look at everything, as every few seconds.
func BenchmarkLook(b *testing.B) {
	for _, n := range []int{500, 5_000, 50_000} {
		b.Run("partitions="+strconv.Itoa(n), func(b *testing.B) {
			s := looked(b, n)
			began := cpuTime()
			for b.Loop() {
				s.engine.CheckLedger()
				s.m.reconcileRemoved(context.Background())
				require.False(b, s.needsReconcile())
			}
			b.ReportMetric(float64(cpuTime()-began)/float64(b.N)/float64(n), "cpu-ns/partition")
		})
	}
}

// What runs and what the ledger has of it are compared partition by partition.
func TestLooksFindWhatDoesNotFit(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		s := looked(t, 250)
		k := partkey.Of("orders-000001", 7)
		e := s.m.opts.View.Partition(k.Topic, k.Partition)
		mine := s.m.owned.Mine()
		check := func(fits bool) {
			t.Helper()
			require.Equal(t, !fits, s.needsReconcile())
			require.Equal(t, !fits, s.differsFromPlan(k, e, s.engine.Partition(k.Topic, k.Partition), mine))
			want, ok := s.plans()[k]
			p := s.engine.Partition(k.Topic, k.Partition)
			require.Equal(t, fits, ok == (p != nil) && (p == nil || want.matches(p)))
		}
		check(true)
		s.engine.Remove(t.Context(), k.Topic, k.Partition) // not started
		check(false)
		s.engine.Add(engine.Spec{Topic: k.Topic, Partition: k.Partition})
		check(true)
		st := s.topics.State()
		gone := st.Topics[k.Topic] // the source doesn't have it any more: it rests
		delete(st.Topics, k.Topic)
		require.Len(t, s.plans(), 250)
		check(false)
		st.Topics[k.Topic] = gone
		st.Unproxied = map[string]bool{k.Topic: true}
		check(false)
		st.Unproxied = nil
		s.m.owned.Fence(e.LedgerPartition) // another instance's now
		mine = s.m.owned.Mine()
		check(false)
		s.engine.Remove(t.Context(), k.Topic, k.Partition)
		require.False(t, s.differsFromPlan(k, e, nil, mine))
	})
}

// acquiresAll acquires any ledger partition at once, and can't write.
type acquiresAll struct{ ownership.Writer }

func (acquiresAll) Acquire(context.Context, int32) error { return nil }
