package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers/txnnote"
	"github.com/lockstep-kafka/lockstep/internal/switchover/returnnote"
	"github.com/lockstep-kafka/lockstep/internal/turn"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/proxy/internal/switched"
)

// Source says how a front reaches its mirror's source.
type Source struct {
	// Bootstrap has addresses of the source, as host:port. All are tried.
	Bootstrap []string
	// TLS returns the settings for a client's next connection to the broker at addr. They must not hold Lockstep's own
	// certificate. If TLS is nil, those connections are plaintext.
	TLS func(addr string) *tls.Config
	// ListenerTLS replaces TLS for the clients of single listeners. Its keys are their Listener.Address.
	ListenerTLS map[string]func(addr string) *tls.Config
	// ClientOptions set TLS and SASL for the proxy's own connection, which lists brokers and transactional ids.
	ClientOptions []kgo.Opt
	// View and Writer are those of the source's own ledger, if another mirror of this process writes into it. The front then
	// shows its mirror topics as it does the destination's. Only [New] takes them, and [Front.SetSource] must not be called.
	View   *ledger.View
	Writer *ledger.Writer
}

// FrontSeen describes a front's clients since its last fence began.
type FrontSeen struct {
	Connections int           // those that are open, or were when the fence ended
	Moved       int           // those that were sent to the other side
	Unread      int           // writes that were passed on, and whose answers no client got
	LongestWait time.Duration // of a request at the fence
}

// Front controls the listeners whose Cutover names one mirror. They show either that mirror's source or the
// destination. A front starts shut: it accepts connections, and they wait for Open. It is safe for concurrent use.
type Front struct {
	p       *Proxy
	mirror  string
	routing atomic.Pointer[routing]
	source  atomic.Pointer[cluster]
	tally   tally
	twin    *twin // nil unless the source has a ledger
	rules   atomic.Pointer[waves.Rules]
	whole   *Front // not nil: this is the front of one of its waves
	split   atomic.Pointer[split]
	// throttled is, for a root, until when any client of its listeners counts as throttled, in Unix nanoseconds.
	throttled atomic.Int64

	settles turn.Turn
	round   int64 // counts the calls of Settle, under that turn

	mu        sync.Mutex // serialises changes of routing and source; event loops never take it
	endSource context.CancelFunc
	ahead     *switched.Census // of the other side, as the last fence began
	dropped   bool             // Drop was called since the last Open
	writer    *ledger.Writer   // see UseLedger
	gates     [2]zeroloss.Gate // by side; see Protect
}

// routing says where a front's clients go, and which of their requests pass. It is immutable.
type routing struct {
	route *route // nil until the first Open
	level level
	hold  *hold // not nil: no transaction may begin
}

// Front returns the front of a mirror, or nil if no listener is one.
func (p *Proxy) Front(mirror string) *Front { return p.fronts[mirror] }

// frontOf returns a listener's front, and creates it for the first listener that names the mirror.
func (p *Proxy) frontOf(l Listener, sources map[string]Source) (*Front, error) {
	if f := p.fronts[l.Cutover]; f != nil || l.Cutover == "" {
		return f, nil
	}
	f := &Front{p: p, mirror: l.Cutover}
	f.routing.Store(&routing{level: levelShut})
	p.fronts[l.Cutover] = f
	return f, f.SetSource(sources[l.Cutover])
}

// SetSource replaces the way to the source. Clients that are on the source get their answers and then move, as in Open.
func (f *Front) SetSource(s Source) error {
	if len(s.Bootstrap) == 0 {
		return fmt.Errorf("the front of mirror %q needs a bootstrap address of its source", f.mirror)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	c, err := f.p.newCluster(epoch.SideSource, s)
	if err != nil {
		return err
	}
	c.topology.unused = f.needsNoSource
	if f.endSource != nil {
		f.endSource()
		c.topology.oldTransactions.Store(f.source.Load().topology.oldTransactions.Load())
	}
	ctx, cancel := context.WithCancel(f.p.ctx)
	f.endSource = cancel
	f.source.Store(c)
	if !f.p.background(func(context.Context) { c.topology.run(ctx) }) {
		c.topology.client.Close()
		return errEnded
	}
	f.reroute(c)
	for _, w := range f.waveFronts() {
		w.mu.Lock()
		w.reroute(c)
		w.mu.Unlock()
	}
	return nil
}

// reroute moves the clients that are on the source to a new way there. The caller holds f.mu.
func (f *Front) reroute(c *cluster) {
	if g := f.routing.Load(); g.route != nil && g.route.side == epoch.SideSource {
		f.set(&routing{route: &route{cluster: c, handler: g.route.handler, raise: g.route.raise, plain: g.route.plain}, level: g.level})
	}
}

var errEnded = errors.New("the proxy has ended")

// Open lets requests pass to one side. If the clients are there already, the requests that waited go on. Otherwise
// each connection gets a broker of the other side once its answers are out. One with a SASL login that only one side would know, or that has agreed on
// versions that the other side lacks, closes instead, and its client sends those requests again (W9).
//
// On the source, raise is added to all current leader epochs, because clients ignore lower ones than they have seen
// (W11). Open is idempotent and does not block.
func (f *Front) Open(side epoch.Side, raise int32) {
	if side == epoch.SideDestination && f.twin == nil {
		raise = 0
	}
	f.mu.Lock()
	defer f.mu.Unlock()

	was := f.routing.Load()
	to := was.route
	if to == nil || to.side != side || to.raise != raise {
		to = f.newRoute(side, raise, to != nil && to.side != side)
		if f.whole != nil && was.route == nil {
			// A wave's front opens for the first time, and takes its clients over from its mirror's front.
			to = f.shared(to)
			defer f.whole.sortSessions()
		}
		to.topology.poke()
		f.p.log.Info("the front is open", "mirror", f.mirror, "shows", f.p.nameOf(side), "epochs_raised_by", raise)
	} else if was.level == levelOpen {
		// The front is open to that side already. Only new transactions may still be waiting (HoldTransactions).
		if was.hold != nil {
			f.set(&routing{route: to, level: levelOpen})
		}
		return
	}

	f.ahead = nil
	f.dropped = false
	f.tally.end(to != was.route)
	f.set(&routing{route: to, level: levelOpen})
}

// newRoute chooses the handler for a side. Until its clients have been away, the source needs none.
func (f *Front) newRoute(side epoch.Side, raise int32, moving bool) *route {
	r := &route{cluster: f.clusterOn(side), gate: f.gates[side], handler: f.p.destination.handler, raise: raise}
	if moving {
		r.moved = time.Now()
	}

	at := f.sideOf(side)
	as := side
	book := at.book(f.mirror)
	noted := side
	switch {
	case f.twin != nil:
		r.handler = at.handlers
		as = epoch.SideDestination
		f.p.readSeats(r)
		if raise > 0 {
			r.handler = switched.NewReturn(raise, moving, r.cluster).WithEnds(returnnote.Get(at.view, f.mirror))
			r.through = &route{cluster: r.cluster, handler: at.handlers}
		}
		book, noted = txnnote.OfCluster(book, f.sideOf(side.Other()).book(f.mirror))
	case side == epoch.SideSource:
		r.handler = noHandler{}
		if moving || raise > 0 {
			r.handler = switched.NewReturn(raise, moving, r.cluster)
		}
	}

	// Transactional producers that come with a switch meet a coordinator that doesn't know them (W5).
	inner, ok := r.handler.(switched.Handler)
	stay := f.stayOn(book, noted, moving)
	takings := f.takingsOn(side, stay)
	f.tellStay(side, stay)
	if stay != nil {
		if len(stay.IDs) > 0 || stay.Blind {
			if !ok {
				inner = switched.NewReturn(raise, moving, r.cluster)
			}
			carried := switched.NewCarried(inner, f.coordinators(side), book, stay)
			carried.Adopted = func(t txnnote.Taking) { takings.note(t) }
			if as == epoch.SideDestination && at.handlers != nil {
				carried.Recall = at.handlers.Recall
			}
			r.handler = carried
		}
	} else if ok && moving && f.ahead != nil {
		// The ledger has no note of this switch, so each such producer aborts once, and then goes on.
		var behind *switched.Census
		if !f.dropped {
			behind = switched.TakeCensus(f.coordinators(side.Other()))
		}
		r.handler = switched.NewTransactions(inner, f.ahead, behind)
	}

	r.plain = r.handler == requestHandler(noHandler{}) || r.handler == requestHandler(at.handlers)
	if at.writer != nil && at.view != nil {
		r.handler = &witness{requestHandler: r.handler, p: f.p, view: at.view, writer: at.writer, side: as, takings: takings}
	}
	return r
}

// UseLedger lets transactional producers go on after a switch without an error, and notes which topics clients delete.
// It needs Options.View, and must be called before the first Open. Without it, each such producer aborts once, and no
// deletion follows at a switch.
func (f *Front) UseLedger(w *ledger.Writer) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.writer = w
}

// stayOn returns the ledger's note about the transactional ids that a switch has brought to a side, or nil. Their producers need it to go
// on without an error. moving says that the clients are coming to that side right now. An earlier release notes nothing.
func (f *Front) stayOn(book txnnote.Book, side epoch.Side, moving bool) *txnnote.Stay {
	if book.View == nil || book.Writer == nil {
		return nil
	}
	stay, err := book.Stay(side)
	if err != nil {
		f.p.log.Error("transactional producers that have come with a switch get an error: restart them", "mirror", f.mirror, "err", err)
	}

	now := book.View.ClientLocation(book.Mirror)
	if stay == nil || !moving {
		return stay
	}
	newestSucceeded := !now.Moving && !now.Aborted // The newest try of a switch has ended, and was not given up.
	if newestSucceeded && stay.Attempt != now.Attempt {
		// That try is the one that brings the clients here. A note from another try describes the producers as they were at another time.
		return nil
	}
	return stay
}

func (f *Front) coordinators(side epoch.Side) switched.Coordinators {
	return switched.Coordinators{
		Client: func() *kgo.Client { return f.clusterOn(side).topology.client },
		Go:     f.p.background,
		Log:    f.p.log.With("mirror", f.mirror, "cluster", f.p.nameOf(side)),
	}
}

func (f *Front) clusterOn(side epoch.Side) *cluster {
	if side == epoch.SideSource {
		return f.root().source.Load()
	}
	return f.p.destination.cluster
}

func (f *Front) showsDestination() bool {
	r := f.routing.Load().route
	return r != nil && r.side == epoch.SideDestination
}

// ServesSource reports whether the front is open to a source whose brokers it knows. It then needs no destination.
func (f *Front) ServesSource() bool {
	g := f.routing.Load()
	return g.level == levelOpen && g.route.side == epoch.SideSource && len(g.route.topology.snap.Load().brokers) > 0
}

// set puts a routing into effect and wakes the sessions. The caller holds f.mu.
func (f *Front) set(g *routing) {
	if was := f.routing.Swap(g); was.hold != nil {
		was.hold.end()
	}
	for _, l := range f.p.engine.loops {
		l.Post(func() { f.sessionsOn(l, (*session).gateChanged) })
	}
}

// sessionsOn calls do for the front's sessions on a loop. It must run there.
func (f *Front) sessionsOn(l *loop, do func(*session)) {
	for s := range l.sessions {
		if s.front == f {
			do(s)
		}
	}
}

// Seen reports on the clients. After a fence, the figures are final when Open returns.
func (f *Front) Seen() FrontSeen { return f.tally.seen() }

// tally collects a FrontSeen. The event loops use only its atomic fields.
type tally struct {
	open, routed    atomic.Int64 // sessions, and those of them that have a route
	dropped, unread atomic.Int64
	firstWait       atomic.Pointer[time.Time]
	final           atomic.Pointer[FrontSeen]
	fenced          bool // guarded by Front.mu
}

func (t *tally) begin() {
	t.fenced = true
	t.dropped.Store(0)
	t.unread.Store(0)
	t.firstWait.Store(nil)
	t.final.Store(nil)
}

func (t *tally) waits() {
	if t.firstWait.Load() == nil {
		t.firstWait.CompareAndSwap(nil, new(time.Now()))
	}
}

func (t *tally) end(moved bool) {
	if !t.fenced {
		t.firstWait.Store(nil)
		return
	}
	s := t.seen()
	if moved {
		s.Moved = int(t.routed.Load() + t.dropped.Load())
		s.Connections = max(s.Connections, s.Moved)
	}
	t.fenced = false
	t.final.Store(&s)
}

func (t *tally) seen() FrontSeen {
	if s := t.final.Load(); s != nil {
		return *s
	}
	s := FrontSeen{Connections: int(t.open.Load()), Unread: int(t.unread.Load())}
	if at := t.firstWait.Load(); at != nil {
		s.LongestWait = time.Since(*at)
	}
	return s
}
