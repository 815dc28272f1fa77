package cutover

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/goleak"

	"github.com/lockstep-kafka/lockstep/cmd/internal/operate/control"
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kconn"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/mirror"
)

func TestMain(m *testing.M) {
	goleak.VerifyTestMain(m)
}

const (
	testMirror = "dc1"
	testTopic  = "orders"
	patience   = time.Minute
)

// rig has two fake clusters, an instance that mirrors, and one more. Ledger and mirror are real. The fronts only note
// what they are told, and fail the test if two of them ever show different clusters.
type rig struct {
	t            *bubble.T
	src, dst     *kfake.Cluster
	source       *kgo.Client
	owner, other *instance

	mu    sync.Mutex
	shows map[*instance]epoch.Side // the open fronts
	lost  atomic.Bool              // a front that is cut off may be left behind
}

func newRig(t *bubble.T) *rig {
	t.Helper()
	r := &rig{t: t, shows: map[*instance]epoch.Side{}}
	r.src = fakekafka.Start(t, kfake.ClusterID("S"), kfake.NumBrokers(2), kfake.SeedTopics(1, testTopic))
	r.dst = fakekafka.Start(t, kfake.ClusterID("D"), kfake.NumBrokers(1))
	r.source = r.client(r.src)
	require.NoError(t, ledger.EnsureTopic(t.Context(), kadm.NewClient(r.client(r.dst)), 1))
	r.write(r.source)
	r.owner, r.other = r.start("owner", true), r.start("other", false)
	r.settled(epoch.SideSource)
	return r
}

func (r *rig) client(c *kfake.Cluster) *kgo.Client {
	return fakekafka.Client(r.t, c, kgo.MetadataMinAge(10*time.Millisecond))
}

func (r *rig) write(cl *kgo.Client) {
	if err := cl.ProduceSync(r.t.Context(), &kgo.Record{Topic: testTopic, Value: []byte("x")}).FirstErr(); err != nil {
		r.t.Error(err)
	}
}

func (r *rig) eventually(what string, done func() bool) {
	r.t.Helper()
	await.Poll{Every: 10 * time.Millisecond, Limit: patience}.Eventually(r.t, what, done)
}

func (r *rig) partition() *ledger.Partition { return r.owner.o.View.Partition(testTopic, 0) }

// settled waits until both fronts show a side, and the partition is mirrored or writable to match.
func (r *rig) settled(side epoch.Side) {
	r.t.Helper()
	r.eventually("the clients are on the "+side.String(), func() bool {
		p := r.partition()
		for _, i := range []*instance{r.owner, r.other} {
			if st := i.o.View.Switch(testMirror); p == nil || !i.showing(side) || !st.Settled() || !i.o.View.Fresh() || i.instancesGate(testMirror, false).Level != OK {
				return false
			}
		}
		if side == epoch.SideDestination {
			return stopped(p) && !r.owner.o.View.Held(p)
		}
		return p.Record.State == epoch.StateMirroring && desired(p) == epoch.StateMirroring
	})
}

func (*instance) SetRules(*waves.Rules)        {}
func (*instance) Settle(context.Context) error { return nil }

type instance struct {
	*Service
	r    *rig
	link link
	end  func()

	fence func(context.Context) error // guarded by rig.mu
}

func (r *rig) start(id string, mirrors bool) *instance {
	t, i := r.t, &instance{r: r, link: link{on: r.t.Host}}
	log := slog.New(slog.NewTextHandler(t.Output(), nil)).With("instance", id)
	src := fakekafka.Options(t, r.src.ListenAddrs())
	dst := []kgo.Opt{kgo.SeedBrokers(r.dst.ListenAddrs()...), kgo.Dialer(i.link.dial)}
	view := ledger.NewView(ledger.ViewOptions{Client: dst, Logger: log})
	writer, err := ledger.NewWriter(ledger.WriterOptions{Client: dst, View: view, Logger: log})
	require.NoError(t, err)
	filter, err := mirror.NewTopicFilter([]string{"orders.*"}, nil)
	require.NoError(t, err)
	i.Service = New(Options{
		ID: id, View: view, Writer: writer, Logger: log, Fronts: map[string]Front{testMirror: i},
		Control: control.New(control.Options{View: view, Writer: writer, ID: id, Mirrors: []control.Mirror{{Name: testMirror}}, RunsMirrors: true}),
		Drain:   func(context.Context) error { return nil },
		Echoes:  func(context.Context, string, string, time.Time) bool { return false },
	})
	i.SetMirrors(map[string]*Mirror{testMirror: {
		Clusters:      Clusters{Mirror: testMirror, Destination: r.client(r.dst), Topic: filter.Match},
		SourceOptions: src, Gates: func(context.Context, Clusters) []Gate { return nil },
	}})
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	i.end = sync.OnceFunc(func() {
		cancel()
		wg.Wait()
		i.shut()
		i.SetMirrors(nil)
		writer.Close()
	})
	t.Cleanup(i.end)
	wg.Go(func() { _ = view.Run(ctx) })
	require.NoError(t, view.WaitReady(ctx))
	wg.Go(func() {
		_ = ledger.NewRegistrar(ledger.RegistrarOptions{ID: id, View: view, Writer: writer, Logger: log}).Run(ctx)
	})
	wg.Go(func() { i.Run(ctx) })
	if mirrors {
		m, err := mirror.New(mirror.Options{
			Destination: mirror.Access{Client: dst, Dialer: (&kconn.Dialer{DialFunc: t.Host.DialContext}).Init()}, View: view, Writer: writer, Logger: log, MemoryLimit: 64 << 20,
			Mirrors: []mirror.MirrorOptions{{Name: testMirror, Filter: filter, Refresh: time.Hour, Source: mirror.Access{Client: src, Dialer: (&kconn.Dialer{DialFunc: t.Host.DialContext}).Init()}}},
		})
		require.NoError(t, err)
		wg.Go(func() { _ = m.Run(ctx) })
	}
	return i
}

func (i *instance) begin(req Request) *Report {
	i.r.t.Helper()
	req.Mirror, req.MaxPauseMillis = testMirror, cmp.Or(req.MaxPauseMillis, patience.Milliseconds())
	report, err := i.Begin(i.r.t.Context(), req)
	require.NoError(i.r.t, err)
	return report
}

// ended waits for the end of the newest attempt.
func (i *instance) ended(want Outcome) (report *Report) {
	i.r.t.Helper()
	i.r.eventually("the attempt ends", func() bool {
		report, _ = i.Report(testMirror)
		return report != nil && report.Outcome != Running
	})
	require.Equal(i.r.t, want, report.Outcome, report.Why)
	return report
}

func (i *instance) switches(req Request, want Outcome) *Report {
	i.r.t.Helper()
	if report := i.begin(req); report.Outcome == Refused {
		require.Equal(i.r.t, want, Refused, report.Why)
		return report
	}
	return i.ended(want)
}

func (i *instance) Open(side epoch.Side, _ int32) {
	i.r.mu.Lock()
	defer i.r.mu.Unlock()
	i.r.shows[i] = side
	for other, shown := range i.r.shows {
		if shown != side && (!i.r.lost.Load() || !other.link.cut.Load()) {
			i.r.t.Error("two fronts show different clusters")
		}
	}
}

func (i *instance) shut() func(context.Context) error {
	i.r.mu.Lock()
	defer i.r.mu.Unlock()
	delete(i.r.shows, i)
	return i.fence
}

func (i *instance) Fence(ctx context.Context) error {
	if f := i.shut(); f != nil {
		return f(ctx)
	}
	return nil
}

func (i *instance) onFence(f func(context.Context) error) {
	i.r.mu.Lock()
	defer i.r.mu.Unlock()
	i.fence = f
}

func (*instance) HoldTransactions(context.Context) {}
func (*instance) Drop()                            {}
func (*instance) Clients() Clients                 { return Clients{Connections: 3, Moved: 2} }

func (i *instance) showing(side epoch.Side) bool {
	i.r.mu.Lock()
	defer i.r.mu.Unlock()
	shown, open := i.r.shows[i]
	return open && shown == side
}

// link is an instance's way to the ledger. While it is cut, nothing gets through in either direction.
type link struct {
	on   *simnet.Host
	cut  atomic.Bool
	trap atomic.Pointer[trap]
}

// trap runs once, just before a request that contains text is sent.
type trap struct {
	text string
	run  func() (send bool)
}

// cutAt cuts the link at the request that contains text. If lands is set, only the answer to that request is lost.
func (l *link) cutAt(text string, lands bool) {
	l.trap.Store(&trap{text, func() bool { l.cut.Store(true); return lands }})
}

var errCut = errors.New("the link is cut")

func (l *link) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	c, err := l.on.DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	return linkConn{c, l}, nil
}

type linkConn struct {
	net.Conn
	l *link
}

func (c linkConn) Write(b []byte) (int, error) {
	t := c.l.trap.Load()
	if c.l.cut.Load() || t != nil && bytes.Contains(b, []byte(t.text)) && c.l.trap.CompareAndSwap(t, nil) && !t.run() {
		return 0, &net.OpError{Op: "write", Err: errCut}
	}
	return c.Conn.Write(b)
}

func (c linkConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if c.l.cut.Load() {
		return 0, &net.OpError{Op: "read", Err: errCut}
	}
	return n, err
}
