package mirror

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/ownership"
)

// bareStore is a ledger in memory that has no more than the methods of [Store].
type bareStore struct {
	mu    sync.Mutex
	parts map[partkey.Key]*ledger.Partition
}

func (s *bareStore) Partition(topic string, p int32) *ledger.Partition {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.parts[partkey.Of(topic, p)]
}

func (s *bareStore) Put(_ context.Context, r *ledger.PartitionState) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	k := partkey.Of(r.Topic, r.Partition)
	next := *s.parts[k]
	if r.StateEpoch != next.Record.StateEpoch+1 {
		return ledger.ErrConflict
	}
	if err := r.Log.Validate(); err != nil {
		return err
	}
	next.Record = new(*r)
	next.Log = &next.Record.Log
	s.parts[k] = &next
	return nil
}

func (*bareStore) Waiting(*ledger.Partition, bool) []string { return nil }

// bare is an engine without a manager, which mirrors topic t between two clusters of three brokers.
type bare struct {
	*Engine
	t        testing.TB
	clusters []*kfake.Cluster // source and destination
	clients  []*kgo.Client
}

func startBare(t testing.TB, parts int32) *bare {
	x, store := &bare{t: t}, &bareStore{parts: map[partkey.Key]*ledger.Partition{}}
	for range 2 {
		c := fakekafka.Start(t, kfake.NumBrokers(3), kfake.SeedTopics(parts, "t"))
		cl := fakeClient(t, c, kgo.DefaultProduceTopic("t"), kgo.ProducerBatchCompression(kgo.ZstdCompression()))
		x.clusters, x.clients = append(x.clusters, c), append(x.clients, cl)
	}
	for p := range parts {
		rec := &ledger.PartitionState{Mirror: "m", Topic: "t", Partition: p, State: epoch.StateLogAlignment, StateEpoch: 1, Lineage: "l"}
		store.parts[partkey.Of("t", p)] = &ledger.Partition{
			Topic:     "t",
			Partition: p,
			Live:      &ledger.LocalState{},
			Record:    rec,
			Log:       &rec.Log,
		}
	}
	x.Engine = NewEngine(EngineOptions{
		Mirror: "m", Source: dialer(t), Dest: dialer(t), Store: store,
		Memory: NewMemory(1 << 20), Metrics: NewMetrics(nil), Logger: slog.New(slog.DiscardHandler),
		Tuning: Tuning{Lanes: 2, KeepBatches: true},
	})
	done := make(chan error, 1)
	go func() { done <- x.Run(t.Context()) }()
	t.Cleanup(func() {
		require.NoError(t, <-done)
		require.Zero(t, x.Memory.Used())
	})
	x.meta()
	for p := range parts {
		require.Same(t, x.Add(Spec{Topic: "t", Partition: p}), x.Partition("t", p))
	}
	return x
}

// meta hands over both clusters' metadata.
func (x *bare) meta() {
	for i, set := range []func(*Cluster){x.SetSource, x.SetDest} {
		c, err := cluster(x.t.Context(), x.clients[i], []string{"t"})
		require.NoError(x.t, err)
		topic := &TopicMeta{ID: c.Topics["t"].ID}
		for _, p := range c.Topics["t"].Partitions {
			topic.Partitions = append(topic.Partitions, PartitionMeta(p))
		}
		set(&Cluster{Brokers: c.Brokers, Topics: map[string]*TopicMeta{"t": topic}})
	}
}

// reaches waits until a partition has caught up at an offset.
func (x *bare) reaches(p int32, offset int64) {
	x.t.Helper()
	eventually(x.t, "caught up", func() bool {
		s := x.Partition("t", p).Status()
		if s.Position != offset {
			x.meta() // leaders may have moved
		}
		caughtUp := s.Position == offset && x.Partition("t", p).Lag() == Lag{}
		return caughtUp || s.Failed
	})
	require.Empty(x.t, x.Partition("t", p).Status().Error)
	require.Equal(x.t, offset, x.Store.Partition("t", p).Live.Tail().VEnd)
}

// TestKfakePlumbing runs an engine between two clusters of three brokers with
// real clients' batches: routing by leaders, topic ids, compression.
func TestKfakePlumbing(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		const parts, each = 6, 10
		x := startBare(t, parts)
		require.EqualValues(t, -1, x.Tuning.Acks, "the defaults show")
		for round := range int32(3) {
			for i := range each {
				for p := range int32(parts) {
					require.NoError(t, x.clients[0].ProduceSync(t.Context(), &kgo.Record{
						Partition: p,
						Key:       []byte("k"),
						Value:     fmt.Appendf(nil, "%d-%d", round, i),
					}).FirstErr())
				}
			}
			for p := range int32(parts) {
				x.reaches(p, int64(round+1)*each)
			}
			// Leaders move on both sides.
			for p := range int32(parts) {
				require.NoError(t, x.clusters[round%2].MoveTopicPartition("t", p, (p+round)%3))
			}
			x.meta()
		}
	})
}

// A checkpoint that could not be written comes again, also if its partition never
// moves again: when retention has emptied the log it is all that tells the
// position (M22).
func TestCheckpointComesAgain(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		x := startBare(t, 1)
		require.NoError(t, x.clients[0].ProduceSync(t.Context(), &kgo.Record{}).FirstErr())
		x.reaches(0, 1)
		m := &Manager{log: slog.New(slog.DiscardHandler), owned: ownership.NewStore(nil, nil)} // owns nothing: no write is possible
		m.saveAllCheckpoints(t.Context(), &runningMirror{engine: x.engine})
		m.checkpointWrites.wg.Wait()
		require.Len(t, x.Checkpoints(), 1)
		require.Empty(t, x.Checkpoints())
	})
}

// cluster returns metadata, with an error for a topic that the cluster can't describe at the moment.
func cluster(ctx context.Context, cl *kgo.Client, topics []string) (*engine.Cluster, error) {
	c, err := fetchCluster(ctx, cl, topics)
	if err == nil {
		err = firstTopicError(c)
	}
	return c, err
}
