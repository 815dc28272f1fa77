package topics

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/test/leaktest"
	"github.com/lockstep-kafka/lockstep/mirror/internal/ownership"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

func TestMain(m *testing.M) { leaktest.Main(m) }

var eventually = await.Poll{Every: 2 * time.Millisecond, Limit: time.Minute}.Eventually

// rig is a Syncer of topic t between two fake clusters. It owns the whole ledger, and syncs only when it is told to. It
// stands in for package mirror too, so no partition runs.
type rig struct {
	*Syncer
	t           *bubble.T
	there, here *kfake.Cluster
	view        *ledger.View

	mu       sync.Mutex
	warnings map[string][]string
}

func newRig(t *bubble.T, o ...kfake.Opt) *rig {
	r, quiet := &rig{t: t}, slog.New(slog.DiscardHandler)
	start := func(o ...kfake.Opt) (*kfake.Cluster, *kgo.Client, []kgo.Opt) {
		c := fakekafka.Start(t, append(o, kfake.NumBrokers(1))...)
		opts := fakekafka.Options(t, c.ListenAddrs(), kgo.MetadataMinAge(10*time.Millisecond))
		cl, err := kgo.NewClient(opts...)
		require.NoError(t, err)
		t.Cleanup(cl.Close)
		return c, cl, opts
	}
	there, from, _ := start(o...)
	here, to, opts := start()
	require.NoError(t, ledger.EnsureTopic(t.Context(), kadm.NewClient(to), 0))
	r.there = there
	r.here = here
	r.view = ledger.NewView(ledger.ViewOptions{Client: opts, Logger: quiet, FetchWait: 20 * time.Millisecond})
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { _ = r.view.Run(t.Context()) })
	require.NoError(t, r.view.WaitReady(t.Context()))
	writer, err := ledger.NewWriter(ledger.WriterOptions{Client: opts, View: r.view, Logger: quiet})
	require.NoError(t, err)
	t.Cleanup(writer.Close)
	owned := ownership.NewStore(r.view, writer)
	var taking errgroup.Group
	for n := range int32(ledger.Partitions) {
		taking.Go(func() error { return owned.Acquire(t.Context(), n) })
	}
	require.NoError(t, taking.Wait())
	filter, err := topicrules.NewTopicFilter([]string{"t"}, nil)
	require.NoError(t, err)
	local := NewLocal(Destination{Client: to, View: r.view, Writer: writer, Owned: owned, Instance: r, Logger: quiet})
	r.Syncer = local.NewSyncer(Options{
		Name:     "m",
		Client:   from,
		Filter:   filter,
		Replicas: -1,
		Refresh:  time.Hour,
		RetryMin: time.Hour,
	}, standIn{r}, standIn{r})
	return r
}

func (*rig) ClusterID() string                           { return "destination" }
func (*rig) RefreshDestination()                         {}
func (*rig) EndPartition(context.Context, string, int32) {}
func (*rig) DropSpool(context.Context, string)           {}

// standIn is a mirror whose source has no ledger.
type standIn struct{ r *rig }

func (h standIn) TakeSnapshot(ctx context.Context) (*Snapshot, error) {
	l := &Snapshot{Began: time.Now(), Cluster: "source"}
	all, err := ask.All(ctx, h.r.o.Client)
	if err != nil {
		return nil, err
	}
	l.Listed = time.Now()
	l.Found, l.Skipped = h.r.Select(all.Topics)
	return l, l.ReadConfigs(ctx, h.r.o.Client)
}

func (h standIn) Warn(byTopic map[string][]string) {
	h.r.mu.Lock()
	defer h.r.mu.Unlock()
	h.r.warnings = byTopic
}

func (standIn) SyncStarted(*Snapshot)               {}
func (standIn) Synced(error, time.Duration)         {}
func (standIn) Failed(string, string, bool)         {}
func (standIn) Appended(string, int32) (_, _ int64) { return 0, 0 }
func (standIn) Followed() (*ledger.View, bool)      { return nil, false }
func (standIn) Sync(ctx context.Context, v *ledger.View, t time.Time) (ledger.SyncedView, error) {
	return v.Sync(ctx, t)
}

func (standIn) Record(context.Context, string, int32, time.Time) epoch.SourceRecord {
	return epoch.SourceRecord{Reading: epoch.Absent}
}

func (r *rig) looked() *Snapshot {
	r.t.Helper()
	l := r.takeSnapshot(r.t.Context())
	require.NoError(r.t, l.err)
	return l.Snapshot
}

// synced syncs once, and returns topic t.
func (r *rig) synced() *Topic {
	r.t.Helper()
	require.NoError(r.t, r.sync(r.t.Context(), r.looked()))
	return r.State().Topics["t"]
}

// begun creates the copy of t, and ties its records to it as the manager does.
func (r *rig) begun() *Topic {
	r.t.Helper()
	t := r.synced()
	require.NoError(r.t, t.Err)
	for p := range t.Source.Partitions {
		next := r.view.Partition("t", p).Record.Next()
		next.TopicID = ledger.ID(t.Dest.ID)
		require.NoError(r.t, r.local.Owned.Put(r.t.Context(), next))
	}
	return t
}
