package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/logins/trylogin"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/topics/trimnote"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/proxy/internal/eventloop"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// Options configures a [Proxy]: its listeners, the clusters behind them, the ledger and the limits. [New] takes it.
type Options struct {
	Listeners []Listener // may be empty if View is set, for a proxy that is reached only through [Proxy.Dialer]
	// Bootstrap addresses of the destination, host:port; all are tried.
	Bootstrap []string
	// TLS returns the settings for a client's next connection to the broker at addr. If TLS is nil, those connections
	// are plaintext.
	TLS func(addr string) *tls.Config
	// ClientOptions set TLS and SASL for the proxy's own connection, which lists the destination's brokers.
	ClientOptions []kgo.Opt
	// Sources says how to reach the source cluster of each mirror that has a front. Its key is the mirror's name, as in Listener.Cutover.
	Sources map[string]Source
	// Net is the network on which clients are served. If it is nil, the operating system's network is used.
	Net network.Net
	// Dial opens the broker connections for clients. If it is nil, Net is used.
	Dial func(ctx context.Context, network, addr string) (net.Conn, error)
	// Listen opens the listeners' ports. If it is nil, Net is used.
	Listen func(network, addr string) (net.Listener, error)
	// Refresh is the interval at which the brokers are listed. The default is 60 s.
	Refresh time.Duration
	Loops   int // event loops; 0: one per usable CPU
	Limits  Limits
	// View is the instance's copy of the destination's ledger, which says which topics are mirrored and how to translate their offsets. If
	// it is nil, all requests pass through.
	View *ledger.View
	// Writer writes to the destination's ledger. The proxy needs it when a client's DeleteRecords moves the log start of a failed-over
	// partition to an offset without a record (a hole). That offset is then stored in the ledger. If Writer is nil, the log start moves on
	// to the next record instead.
	Writer *ledger.Writer
	// FetchUpstreamMaxBytes is the most that the proxy fetches from a broker for one client Fetch that includes mirrored topics. The
	// default is 8 MiB.
	FetchUpstreamMaxBytes int32

	// Names are what log messages call the source and the destination. They may be empty.
	Names [2]string
	// Needs collects the APIs, rights and logins that the fronts' clients rely on. If it is set, the fronts also try their clients' logins
	// at the other cluster.
	Needs *needs.Table
	// Users lists the users whose logins are swapped. See [BrokerListener].
	Users *users.Files

	Logger     *slog.Logger          // nil: slog.Default()
	Registerer prometheus.Registerer // nil: no metrics

	handler requestHandler // replaces the destination's handler in tests
}

// Limits holds the proxy's limits on connections, memory and time, which keep clients from exhausting the instance. A zero field gets the
// default.
type Limits struct {
	MaxFrameBytes       int           // the largest frame; default 100 MiB
	MaxConnections      int           // default 10000
	MaxConnectionsPerIP int           // no limit by default
	MaxInFlight         int           // requests of one connection that may await their response; default 1000
	Memory              int64         // bytes buffered for all clients together (memory_budget.go); default 512 MiB
	FetchUpstreamMax    int32         // replaces Options.FetchUpstreamMaxBytes, unless 0
	ClientOutboundMax   int           // high-water mark of the bytes buffered for one slow client or broker; default 4 MiB
	IdleTimeout         time.Duration // default 10 min
	HandshakeTimeout    time.Duration // for the first request, and for reaching the broker; default 10 s
	StalledFrameTimeout time.Duration // a half-sent request must make progress within this time; default 30 s
	MaxAge              time.Duration // how long a connection may be open (connection_age.go); no limit by default
	DrainDelay          time.Duration // how long clients are still accepted after Run's context has ended; default 0
	DrainTimeout        time.Duration // how long open requests may take at a shutdown; default 30 s, and no time if negative
}

func (l Limits) withDefaults() Limits {
	set := func(n *int, d int) {
		if *n == 0 {
			*n = d
		}
	}
	wait := func(n *time.Duration, d time.Duration) {
		if *n == 0 {
			*n = d
		}
	}
	set(&l.MaxFrameBytes, 100<<20)
	set(&l.MaxConnections, 10000)
	set(&l.MaxInFlight, 1000)
	set(&l.ClientOutboundMax, 4<<20)
	if l.Memory == 0 {
		l.Memory = 512 << 20
	}
	wait(&l.IdleTimeout, 10*time.Minute)
	wait(&l.HandshakeTimeout, 10*time.Second)
	wait(&l.StalledFrameTimeout, 30*time.Second)
	wait(&l.DrainTimeout, 30*time.Second)
	l.DrainTimeout = max(l.DrainTimeout, 0)
	return l
}

// linger returns how long a closing connection may make no progress in sending its remaining bytes.
func (l Limits) linger() time.Duration { return l.HandshakeTimeout }

// Proxy is the server to which Kafka clients connect. It passes their requests on to the brokers, and translates the offsets of mirrored
// topics so that clients see the source's offsets.
type Proxy struct {
	log           *slog.Logger
	lim           atomic.Pointer[Limits] // SetLimits replaces it
	dial          func(ctx context.Context, network, addr string) (net.Conn, error)
	listen        func(network, addr string) (net.Listener, error)
	socketPair    func() (net.Conn, net.Conn, error)
	listeners     []*listener
	fronts        map[string]*Front // by mirror
	destination   *route
	refresh       time.Duration
	view          *ledger.View      // nil if the proxy only passes requests through
	handlers      *virtual.Handlers // translates the destination's mirrored topics; nil if view is nil
	pool          *loopPool
	handshakes    eventloop.HandshakeLimiter
	budget        *memoryBudget
	m             *metrics
	closeWarnings [numReasons]warnLimiter

	ctx          context.Context // for dials and background work; cancelled after the drain
	cancel       context.CancelFunc
	wg           sync.WaitGroup // all goroutines except the loops
	backgroundMu sync.Mutex     // keeps background from starting a goroutine after end
	open         atomic.Int64   // client connections
	unanswered   atomic.Uint64  // the result of Unanswered
	clientCounts clientCounts
	dropped      [2]droppedCommits // indexed by [epoch.Side]
	uses         waves.Table
	needs        *needs.Table
	users        *users.Files
	names        [2]string
	trials       *trylogin.Scheduler
	refusals     waves.Refusals
	socketCounts
	sleep    func(time.Duration)
	running  atomic.Bool // the loops have started
	ending   atomic.Bool // Run's context has ended
	draining atomic.Bool
	hurried  atomic.Bool // Hurry was called
}

// New binds all ports. The caller must then call Run to serve clients, or Close to free the ports.
func New(opts Options) (_ *Proxy, err error) {
	// A proxy with a View of the ledger is useful without a listener, because Lockstep's own clients can reach it through Dialer.
	unreachable := len(opts.Listeners) == 0 && opts.View == nil
	if unreachable || len(opts.Bootstrap) == 0 {
		return nil, errors.New("proxy needs a listener and a bootstrap address of the destination")
	}
	p := &Proxy{
		log: opts.Logger, names: opts.Names, users: opts.Users, refresh: opts.Refresh, fronts: map[string]*Front{},
		dial: opts.Dial, listen: opts.Listen, sleep: time.Sleep, handshakes: eventloop.NewHandshakeLimiter(),
	}
	p.trials = trylogin.New(opts.Needs, p.background)
	p.needs = opts.Needs
	if p.log == nil {
		p.log = slog.Default()
	}
	if opts.Net == nil {
		opts.Net = network.OS{}
	}
	if p.dial == nil {
		p.dial = opts.Net.DialContext
	}
	if p.listen == nil {
		p.listen = opts.Net.Listen
	}
	p.socketPair = opts.Net.Pair
	p.SetLimits(opts.Limits)
	p.from = make(map[netip.Addr]int)
	p.ctx, p.cancel = context.WithCancel(network.With(context.Background(), opts.Net))
	defer func() {
		if err != nil {
			p.Close()
		}
	}()
	p.pool, err = newLoopPool(opts.Net, opts.Loops, p.log)
	if err != nil {
		return nil, err
	}
	p.budget = newBudget(p.pool, func() int64 { return p.limits().Memory })
	p.m, err = newMetrics(opts.Registerer, p)
	if err != nil {
		return nil, err
	}
	if p.refresh <= 0 {
		p.refresh = time.Minute
	}
	c, err := p.newCluster(epoch.SideDestination, Source{Bootstrap: opts.Bootstrap, TLS: opts.TLS, ClientOptions: opts.ClientOptions})
	if err != nil {
		return nil, err
	}
	p.destination = &route{cluster: c, handler: opts.handler}
	for _, cfg := range opts.Listeners {
		f, err := p.bind(cfg)
		if err != nil {
			return nil, err
		}
		p.listeners = append(p.listeners, f)
		f.front, err = p.frontOf(cfg, opts.Sources)
		if err != nil {
			return nil, err
		}
	}
	if opts.View != nil && p.destination.handler == nil {
		p.handlers = p.newHandlers(c, opts.View, opts.Writer, opts.FetchUpstreamMaxBytes)
		p.destination.handler = p.handlers
		p.view = opts.View
	}
	for mirror, f := range p.fronts {
		if s := opts.Sources[mirror]; s.View != nil {
			f.sourceLedger = &clusterLedger{s.View, s.Writer, p.newHandlers(f.source.Load(), s.View, s.Writer, opts.FetchUpstreamMaxBytes)}
		}
	}
	if p.destination.handler == nil {
		p.destination.handler = noHandler{}
	}
	return p, nil
}

func (p *Proxy) newHandlers(c *cluster, v *ledger.View, w *ledger.Writer, fetchMax int32) *virtual.Handlers {
	c.seats.View = v
	return virtual.New(virtual.Options{
		View:             v,
		Members:          c,
		Logger:           p.log,
		FetchUpstreamMax: fetchMax,
		Counters:         p.m.handlers,
		PutTrim:          p.putTrim(w),
		Translator:       p.newTranslator(c),
	})
}

func (p *Proxy) limits() *Limits { return p.lim.Load() }

// Limits returns the limits in effect.
func (p *Proxy) Limits() Limits { return *p.limits() }

// SetLimits replaces the limits. Zero fields get their defaults. Open connections keep the memory that they have, and the call itself
// closes no connection.
func (p *Proxy) SetLimits(l Limits) {
	l = l.withDefaults()
	p.lim.Store(&l)
	if p.budget != nil {
		p.budget.release(0) // queued memory requests may fit under a higher limit
	}
}

// Close frees the ports and loops of a Proxy on which Run was not called.
func (p *Proxy) Close() {
	p.end()
	for _, f := range p.listeners {
		f.close()
	}
	if p.destination != nil {
		p.destination.topology.client.Close()
	}
	if p.pool != nil {
		p.pool.Close()
	}
	p.wg.Wait()
}

// background runs work on a goroutine for which Run waits. It does nothing and returns false if the proxy has ended.
func (p *Proxy) background(work func(context.Context)) bool {
	p.backgroundMu.Lock()
	defer p.backgroundMu.Unlock()
	if p.ctx.Err() != nil {
		return false
	}
	p.wg.Go(func() { work(p.ctx) })
	return true
}

// deletionWriteTimeout limits the write to the ledger that stores a client's deletion, such as a DeleteRecords.
const deletionWriteTimeout = 15 * time.Second

func (p *Proxy) putTrim(w *ledger.Writer) virtual.PutTrim {
	if w == nil {
		return nil
	}
	return func(k partkey.Key, t trimnote.Trim, done func(error)) {
		if !p.background(func(ctx context.Context) {
			ctx, cancel := context.WithTimeout(ctx, deletionWriteTimeout)
			defer cancel()
			done(w.PutNotes(ctx, trimnote.Subject.New(ledger.PartitionKey(k.Topic, k.Partition), t)))
		}) {
			done(context.Canceled)
		}
	}
}

// end cancels all background work.
func (p *Proxy) end() {
	p.backgroundMu.Lock()
	defer p.backgroundMu.Unlock()
	p.cancel()
}

// Run serves clients until ctx ends, then drains: it stops accepting, lets open
// requests finish, and returns when the last connection is closed, or after
// limits.DrainTimeout. It returns nil then.
func (p *Proxy) Run(ctx context.Context) error {
	// No request may reach the destination before the ledger has been read, because the mirrored topics are unknown until then (H10). The
	// ports are bound, so early clients wait.
	p.awaitLedger(ctx, slices.Collect(maps.Values(p.fronts))...)
	select {
	case <-ctx.Done():
		p.ending.Store(true)
		p.Close()
		return nil
	default:
	}
	p.pool.Start()
	p.running.Store(true)
	p.destination.topology.onBrokers = func(ids []int32) {
		for _, f := range p.listeners {
			f.logBrokerAddresses(ids)
		}
	}
	p.wg.Go(func() { p.destination.topology.run(p.ctx) })
	p.wg.Go(p.watchUsers)
	arriving, refuse := context.WithCancel(p.ctx)
	defer refuse()
	var accepting sync.WaitGroup
	for _, f := range p.listeners {
		for _, ln := range f.lns {
			accepting.Go(func() {
				if p.awaitLedger(ctx, f.front) {
					f.serve(arriving, ln)
				}
			})
		}
		f.logStart()
	}
	<-ctx.Done()
	p.ending.Store(true)
	if d := p.limits().DrainDelay; d > 0 && !p.hurried.Load() {
		p.log.Info("not ready any more; clients are still accepted for a while, so that load balancers notice first", "for", d)
		p.sleep(d)
	}
	for _, f := range p.listeners {
		f.close()
	}
	accepting.Wait()
	refuse() // ends the handshakes that are under way
	if p.hurried.Load() {
		p.drainQuickly()
	} else {
		p.drain()
	}
	p.closeAll() // This must precede p.end. Otherwise the cancelled dials would be logged as unreachable brokers.
	p.end()
	p.pool.Stop()
	p.wg.Wait()
	if p.handlers != nil {
		p.handlers.Wait()
	}
	for _, f := range p.fronts {
		if f.sourceLedger != nil {
			f.sourceLedger.handlers.Wait()
		}
	}
	return nil
}

// awaitLedger waits until the destination's ledger has been read, or one of the fronts can serve clients without that ledger. It returns
// false if ctx ends first. A front may be nil.
func (p *Proxy) awaitLedger(ctx context.Context, fronts ...*Front) bool {
	if p.view == nil {
		return true
	}
	for !slices.ContainsFunc(fronts, func(f *Front) bool { return f != nil && f.needsNoDestination() }) {
		pollCtx, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
		err := p.view.WaitReady(pollCtx)
		cancel()
		if err == nil || ctx.Err() != nil {
			return err == nil
		}
	}
	return true
}

// Addr is the bootstrap address of the first listener.
func (p *Proxy) Addr() net.Addr { return p.listeners[0].lns[0].Addr() }

// Ready returns nil if the proxy can serve clients. The proxy must not be shutting down, and must know the destination's brokers. But if a
// front is serving its clients from its mirror's source, the proxy is ready even without the destination.
func (p *Proxy) Ready() error {
	if p.ending.Load() {
		return errors.New("shutting down")
	}
	knowsDestination := len(p.destination.topology.snap.Load().brokers) > 0
	if !knowsDestination && !slices.ContainsFunc(slices.Collect(maps.Values(p.fronts)), (*Front).ServesSource) {
		return errors.New("the destination's brokers are not known yet")
	}
	return nil
}
