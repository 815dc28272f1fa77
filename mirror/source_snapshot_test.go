package mirror

import (
	"context"
	"log/slog"
	"net"
	"slices"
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
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

// unready is a Manager with one mirror of "t" whose ledger is never read, and
// nobody runs it.
func unready(t testing.TB, src, dst *kfake.Cluster, o ...kgo.Opt) *Manager {
	t.Helper()
	opts := func(c *kfake.Cluster, o ...kgo.Opt) []kgo.Opt {
		return fakekafka.Options(t, c.ListenAddrs(), append(o, kgo.MetadataMinAge(10*time.Millisecond))...)
	}
	view := ledger.NewView(ledger.ViewOptions{Client: opts(dst), Logger: slog.New(slog.DiscardHandler)})
	writer, err := ledger.NewWriter(ledger.WriterOptions{Client: opts(dst), View: view, Logger: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	t.Cleanup(writer.Close)
	filter, err := NewTopicFilter([]string{"t"}, nil)
	require.NoError(t, err)
	m, err := New(Options{
		Mirrors: []MirrorOptions{
			{Name: "m", Source: Access{Client: opts(src, o...), Dialer: dialer(t)}, Filter: filter, Refresh: time.Hour},
		},
		Destination: Access{Client: opts(dst), Dialer: dialer(t)}, View: view, Writer: writer,
		MemoryLimit: 1 << 20, SessionTimeout: time.Minute, Logger: slog.New(slog.DiscardHandler),
	})
	require.NoError(t, err)
	return m
}

// namesLedger tells whether a request asks for the ledger's topic by its name.
func namesLedger(q kmsg.Request) bool {
	return slices.ContainsFunc(q.(*kmsg.MetadataRequest).Topics, func(rt kmsg.MetadataRequestTopic) bool {
		return rt.Topic != nil && *rt.Topic == ledger.Topic
	})
}

// atOneTime holds responses to Metadata back until two requests are on their way.
type atOneTime struct {
	n    atomic.Int32
	sent chan struct{}
	end  <-chan struct{}
}

func (h *atOneTime) OnBrokerWrite(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	if key == int16(kmsg.Metadata) && h.n.Add(1) == 2 {
		close(h.sent)
	}
}

func (h *atOneTime) OnBrokerRead(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	if key == int16(kmsg.Metadata) {
		select {
		case <-h.sent:
		case <-h.end:
		}
	}
}

// The source is asked for its topics and for a ledger at the same time, before
// our own ledger is read, and the destination is not asked for anything: nothing
// is written before the clusters are known to be two.
func TestLookAheadAsksTogether(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		src, dst := fakeCluster(t, kfake.SeedTopics(1, "t")), fakeCluster(t)
		var asked atomic.Int32 // of the destination
		dst.Control(func(kmsg.Request) (kmsg.Response, error, bool) {
			dst.KeepControl()
			asked.Add(1)
			return nil, nil, false
		})
		both := &atOneTime{sent: make(chan struct{})}
		m := unready(t, src, dst, kgo.WithHooks(both))
		defer m.Close()
		both.end = m.life.Done()
		r, err := m.mirrors[0].fetchSnapshot(t.Context())
		require.NoError(t, err)
		require.Contains(t, r.Found, "t")
		require.NotNil(t, r.Configs["t"])
		require.NotEmpty(t, r.Cluster)
		require.Empty(t, r.Unproxied)
		require.GreaterOrEqual(t, clusterOf(r.Metadata).Leader("t", 0).Broker, int32(0), "who leads is known")
		require.Zero(t, asked.Load())
		// Connections to who leads lie ready, for a look-up and for the first fetch.
		pool, addr := m.mirrors[0].engine.SourcePool(), clusterOf(r.Metadata).Leader("t", 0).Addr
		eventually(t, "connections made ahead", func() bool {
			idle, spare := pool.Unused(addr)
			return idle == 1 && spare != nil
		})
		require.Same(t, pool, m.mirrors[0].engine.Workers().SourcePool, "from which a fetcher takes the spare one")
	})
}

// An instance that waits for its ledger partitions does not ask the source again
// and again, nor once more when they are there.
func TestLookServesUntilOwned(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		src, dst := fakeCluster(t, kfake.SeedTopics(1, "t")), fakeCluster(t)
		require.NoError(t, ledger.EnsureTopic(t.Context(), kadm.NewClient(fakeClient(t, dst)), 0))
		var mu sync.Mutex
		var looks []time.Time
		src.ControlKey(int16(kmsg.DescribeConfigs), func(kmsg.Request) (kmsg.Response, error, bool) {
			src.KeepControl()
			mu.Lock()
			defer mu.Unlock()
			looks = append(looks, time.Now())
			return nil, nil, false
		})
		var joined atomic.Bool
		dst.ControlKey(int16(kmsg.JoinGroup), func(q kmsg.Request) (kmsg.Response, error, bool) {
			dst.KeepControl()
			if joined.Load() {
				return nil, nil, false
			}
			resp := q.ResponseKind().(*kmsg.JoinGroupResponse)
			resp.ErrorCode = kerr.CoordinatorLoadInProgress.Code
			return resp, nil, true
		})
		var before, most int
		created := make(chan struct{})
		var once sync.Once
		dst.ControlKey(int16(kmsg.CreateTopics), func(kmsg.Request) (kmsg.Response, error, bool) {
			dst.KeepControl()
			once.Do(func() {
				mu.Lock()
				defer mu.Unlock()
				before, most = len(looks), 1+int(time.Since(looks[0])/topics.SnapshotTTL)
				close(created)
			})
			return nil, nil, false
		})
		x := startManagedWith(t, src, dst, func(o *MirrorOptions) { o.Refresh = time.Hour }, "t")
		eventually(t, "the topic waits for its ledger partition", x.m.mirrors[0].topics.Pending)
		joined.Store(true)
		select {
		case <-created:
		case <-time.After(time.Minute):
			require.Fail(t, "no topic is made")
		}
		require.LessOrEqual(t, before, most)
		eventually(t, "mirrored", func() bool { return x.state("t", 0) == epoch.StateMirroring })
	})
}

// A source broker that is not there any more, and whose address doesn't respond, doesn't delay a check of the endpoint.
func TestLookGivesUpBrokerThatIsGone(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		c := fakeCluster(t)
		dialled := make(chan struct{})
		d := &kconn.Dialer{DialTimeout: time.Hour, DialFunc: func(ctx context.Context, network, addr string) (net.Conn, error) {
			if addr == "gone:1" {
				close(dialled)
				<-ctx.Done()
				return nil, ctx.Err()
			}
			return fakekafka.Dial(t)(ctx, network, addr)
		}}
		s := &runningMirror{o: MirrorOptions{Source: Access{Dialer: d.Init()}}, sharedSource: &sharedSource{client: fakeClient(t, c)}}
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		e, err := s.probeEndpoint(ctx, []string{"gone:1"})
		require.NoError(t, err)
		<-dialled
		require.ElementsMatch(t, c.ListenAddrs(), e.addrs)
	})
}

// What a look found of leaders and topic ids is not begun with when it is older
// than what the poller would have: a topic that was made anew since would be FAILED
// for it, for good.
func TestOldLookIsNoMetadata(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		src, dst := fakeCluster(t), fakeCluster(t)
		require.NoError(t, ledger.EnsureTopic(t.Context(), kadm.NewClient(fakeClient(t, dst)), 0))
		m := unready(t, src, dst)
		defer m.Close()
		s := m.mirrors[0]
		l, err := s.fetchSnapshot(t.Context())
		require.NoError(t, err)
		l.Began = time.Now().Add(-metadataEvery)
		topicSyncHooks{s}.SyncStarted(l)
		require.Nil(t, s.engine.SourceMetadata())
		l.Began = time.Now().Add(time.Hour) // however long this takes
		topicSyncHooks{s}.SyncStarted(l)
		require.Equal(t, clusterOf(l.Metadata), s.engine.SourceMetadata())
	})
}
