package attempt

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

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/members/seats"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/front"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/awstest"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/internal/waves/routing"
	"github.com/lockstep-kafka/lockstep/mirror" //nolint:depguard // the rig switches real mirrors, which the product hands in as a Copier
)

func TestMain(m *testing.M) {
	awstest.Isolate()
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

func (r *rig) partition() *ledger.Partition { return r.owner.View.Partition(testTopic, 0) }

// settled waits until both fronts show a side, and the partition is mirrored or writable to match.
func (r *rig) settled(side epoch.Side) {
	r.t.Helper()
	r.eventually("the clients are on the "+side.String(), func() bool {
		p := r.partition()
		for _, i := range []*instance{r.owner, r.other} {
			st := i.State(testMirror)
			if p == nil || !i.showing(side) || !st.Settled() {
				return false
			}
			if !i.View.Fresh() || i.instancesGate(testMirror, false).Level != switchover.OK {
				return false // The next switch would be refused.
			}
		}
		if side == epoch.SideDestination {
			return p.Stopped() && !r.owner.View.WritesBlocked(p)
		}
		return p.Record.State == epoch.StateMirroring && p.Desired() == epoch.StateMirroring
	})
}

func (*instance) SetRules(*waves.Rules)        {}
func (*instance) Settle(context.Context) error { return nil }

type instance struct {
	*switchLeader
	service *Service
	r       *rig
	link    link
	end     func()

	// rig.mu guards these.
	fence  func(context.Context) error
	holdup string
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
	i.service = newService(id, &switchover.ClusterPart{
		View: view, Writer: writer, Logger: log,
		Control: control.New(control.Options{
			View:        view,
			Writer:      writer,
			ID:          id,
			Mirrors:     []control.Mirror{{Name: testMirror}},
			RunsMirrors: true,
		}),
	}, map[string]switchover.Front{testMirror: i})
	i.switchLeader = i.service.leaders[sites.Second]
	i.SetMirrors(map[string]*switchover.Mirror{testMirror: {
		Clusters:      switchover.Clusters{Mirror: testMirror, Destination: r.client(r.dst), Topic: filter.Match},
		SourceOptions: src, Gates: func(context.Context, switchover.Clusters) []switchover.Gate { return nil },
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
	wg.Go(func() { i.service.Run(ctx) })
	if mirrors {
		m, err := mirror.New(mirror.Options{
			Destination: mirror.Access{Client: dst, Dialer: (&kconn.Dialer{DialFunc: t.Host.DialContext}).Init()},
			View:        view,
			Writer:      writer,
			Logger:      log,
			MemoryLimit: 64 << 20,
			Mirrors: []mirror.MirrorOptions{
				{
					Name:    testMirror,
					Filter:  filter,
					Refresh: time.Hour,
					Tuning:  mirror.Tuning{Fronted: true},
					Source:  mirror.Access{Client: src, Dialer: (&kconn.Dialer{DialFunc: t.Host.DialContext}).Init()},
				},
			},
		})
		require.NoError(t, err)
		wg.Go(func() { _ = m.Run(ctx) })
	}
	return i
}

func (i *instance) begin(req switchover.Request) *switchover.Report {
	i.r.t.Helper()
	req.Mirror = testMirror
	req.MaxPauseMillis = cmp.Or(req.MaxPauseMillis, patience.Milliseconds())
	report, err := i.service.Begin(i.r.t.Context(), req)
	require.NoError(i.r.t, err)
	return report
}

// ended waits for the end of the newest attempt.
func (i *instance) ended(want switchover.Outcome) (report *switchover.Report) {
	i.r.t.Helper()
	i.r.eventually("the attempt ends", func() bool {
		report, _ = i.report(testMirror)
		return report != nil && report.Outcome != switchover.Running
	})
	require.Equal(i.r.t, want, report.Outcome, report.Why)
	return report
}

func (i *instance) switches(req switchover.Request, want switchover.Outcome) *switchover.Report {
	i.r.t.Helper()
	if report := i.begin(req); report.Outcome == switchover.Refused {
		require.Equal(i.r.t, want, switchover.Refused, report.Why)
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

func (i *instance) Holdup() string {
	i.r.mu.Lock()
	defer i.r.mu.Unlock()
	return i.holdup
}

func (i *instance) holdUp(text string) {
	i.r.mu.Lock()
	defer i.r.mu.Unlock()
	i.holdup = text
}

func (*instance) HoldTransactions(context.Context) {}
func (*instance) Drop()                            {}
func (*instance) Clients() switchover.ClientStats {
	return switchover.ClientStats{Connections: 3, Moved: 2}
}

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

// cutAt cuts the link at the request that contains text. If lands is set, only the response to that request is lost.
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
	if c.l.cut.Load() {
		return 0, &net.OpError{Op: "write", Err: errCut}
	}

	// Only the write that takes the trap away runs it.
	trapped := t != nil && bytes.Contains(b, []byte(t.text)) && c.l.trap.CompareAndSwap(t, nil)
	if trapped && !t.run() {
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

// bareSource is a copier whose source has no ledger.
type bareSource struct{ *mirror.Manager }

func (bareSource) EchoedUpTo(context.Context, string, time.Time) (func(string, int32) (upTo, ownEnd int64), error) {
	return func(string, int32) (int64, int64) { return 0, -1 }, nil
}

// newService completes an instance's part for one cluster, whose mirrors, if any run, take no part in a switch beyond their ledger.
func newService(id string, h *switchover.ClusterPart, fronts map[string]switchover.Front) *Service {
	h.ClusterPair = &switchover.ClusterPair{ID: id, Halves: [2]*switchover.ClusterPart{sites.Second: h}}
	h.Cluster = sites.Second
	h.Copier = func() switchover.Copier { return bareSource{new(mirror.Manager)} }
	h.Progress = func(string) verdict.Progress { return verdict.Progress{} }
	h.Drain, h.Sole = func(context.Context) error { return nil }, func() error { return nil }
	return New(routing.New(h.ClusterPair, routing.Options{Fronts: fronts}), front.Options{Logger: h.Logger})
}

func (*instance) Members(epoch.Side) *seats.MemberTable { return &seats.MemberTable{} }
