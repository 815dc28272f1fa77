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
	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers/txnnote"
	"github.com/lockstep-kafka/lockstep/internal/switchover/returnnote"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/proxy/internal/switched"
)

// Source holds the addresses and connection settings with which a front reaches the source cluster of its mirror.
type Source struct {
	// Bootstrap has addresses of the source, as host:port. All are tried.
	Bootstrap []string
	// TLS returns the settings for a client's next connection to the broker at addr. The settings must not contain Lockstep's own
	// certificate. If TLS is nil, these connections are plaintext.
	TLS func(addr string) *tls.Config
	// ListenerTLS overrides the field TLS for the clients of individual listeners. Its key is Listener.Address.
	ListenerTLS map[string]func(addr string) *tls.Config
	// ClientOptions set TLS and SASL for the proxy's own connection, which lists brokers and transactional ids.
	ClientOptions []kgo.Opt
	// View and Writer read and write the source's own ledger. They are set if another mirror of this process copies into the source. The
	// front then translates the offsets of mirrored topics on the source too. Only [New] uses these two fields. If they were set for New,
	// [Front.SetSource] must not be called later.
	View   *ledger.View
	Writer *ledger.Writer
}

// FrontSeen holds statistics about a front's clients during the latest switch: how many connections there are, how many moved, and how long
// their requests waited. The counts begin when the switch starts to make requests wait ([Front.Fence]).
type FrontSeen struct {
	Connections int           // connections that are open, or were open when the switch let requests pass again
	Moved       int           // connections that were moved to the other cluster
	Unread      int           // writes that reached a broker, but whose responses reached no client
	LongestWait time.Duration // the longest time that the switch made a request wait
}

// Front controls all listeners that serve the clients of one mirror (see Listener.Cutover). It passes the clients' requests on to either
// the mirror's source or the destination, and makes the requests wait during a switch. A new Front accepts connections, but their requests
// wait until Open is called. A Front is safe for concurrent use.
type Front struct {
	p            *Proxy
	mirror       string
	routing      atomic.Pointer[routing]
	source       atomic.Pointer[cluster]
	stats        frontStats
	sourceLedger *clusterLedger // nil unless the source has a ledger
	rules        atomic.Pointer[waves.Rules]
	parent       *Front // for a wave's front, the front of the wave's mirror; otherwise nil
	waveSet      atomic.Pointer[waveFrontSet]
	// throttledUntil is when the latest quota throttle of any client ends, plus throttleMemory, in Unix nanoseconds. After that time,
	// Holdup need not search for throttled clients. The field is set only on a mirror's front, and covers the clients of the mirror's waves
	// too.
	throttledUntil atomic.Int64
	mayServe       atomic.Pointer[func() bool] // set by ServeWhile, and only on a mirror's front

	settleLock  ctxsync.Lock
	settleRound int64 // counts the calls of Settle; guarded by settleLock

	mu        sync.Mutex // serialises changes of routing and source; event loops never take it
	endSource context.CancelFunc
	// otherTxnIDs lists the transactional ids that existed, at the start of the latest switch, on the cluster to which the clients move. It
	// is used to decide which moved producers must abort a transaction.
	otherTxnIDs *switched.TxnIDSnapshot
	dropped     bool                      // Drop was called since the last Open
	writer      *ledger.Writer            // set by UseLedger
	policies    [2]zeroloss.ReleasePolicy // the rules for holding responses for zero loss, indexed by [epoch.Side]; set by Protect
}

// routing is an immutable snapshot of a front's state. It says to which cluster the front's clients go, and which of their requests may
// pass.
type routing struct {
	route    *route // nil until the first Open
	level    fenceLevel
	txnPause *txnPause // not nil while requests that would begin a transaction must wait
}

// Front returns the front of a mirror, or nil if no listener is a front for that mirror.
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

// SetSource replaces the addresses and settings with which the front reaches the source. Clients that are on the source get their
// outstanding responses, and then move to new broker connections, as in Open.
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

// reroute makes the clients that are on the source use new broker connections. c holds the source's new addresses and settings. The caller
// holds f.mu.
func (f *Front) reroute(c *cluster) {
	if g := f.routing.Load(); g.route != nil && g.route.side == epoch.SideSource {
		f.setRouting(&routing{
			route: &route{cluster: c, handler: g.route.handler, epochRaise: g.route.epochRaise, plain: g.route.plain},
			level: g.level,
		})
	}
}

var errEnded = errors.New("the proxy has ended")

// Open lets requests pass to the source or the destination, as side says. If the clients are on that cluster already, the waiting requests
// continue. Otherwise each connection gets a broker of that cluster once its outstanding responses are sent.
//
// A connection closes instead if its SASL login is valid on only one cluster, or if it uses API versions that the new cluster doesn't
// support. Its client then sends the waiting requests again (W9).
//
// On the source, raise is added to all current leader epochs, because clients ignore epochs that are lower than those they have seen (W11).
// Open is idempotent and does not block.
func (f *Front) Open(side epoch.Side, raise int32) {
	if side == epoch.SideDestination && f.sourceLedger == nil {
		raise = 0
	}
	f.mu.Lock()
	defer f.mu.Unlock()

	was := f.routing.Load()
	to := was.route
	if to == nil || to.side != side || to.epochRaise != raise {
		to = f.newRoute(side, raise, to != nil && to.side != side)
		if f.parent != nil && was.route == nil {
			// A wave's front opens for the first time, and takes over the wave's clients from the mirror's front.
			to = f.sharedRoute(to)
			defer f.parent.assignSessions()
		}
		to.topology.requestRefresh()
		f.p.log.Info("the front is open", "mirror", f.mirror, "shows", f.p.nameOf(side), "epochs_raised_by", raise)
	} else if was.level == levelOpen {
		// The front already passes requests to that cluster. Only new transactions may still be waiting (HoldTransactions).
		if was.txnPause != nil {
			f.setRouting(&routing{route: to, level: levelOpen})
		}
		return
	}

	f.otherTxnIDs = nil
	f.dropped = false
	f.stats.end(to != was.route)
	f.setRouting(&routing{route: to, level: levelOpen})
}

// newRoute creates the route to the source or the destination, and chooses the handler that translates its requests and responses. A source
// without a ledger normally needs no handler. It gets one if the clients return from the destination, because they have seen higher leader
// epochs there (W11).
func (f *Front) newRoute(side epoch.Side, raise int32, moving bool) *route {
	r := &route{cluster: f.clusterOn(side), policy: f.policies[side], handler: f.p.destination.handler, epochRaise: raise}
	if moving {
		r.movedAt = time.Now()
	}

	at := f.ledgerOf(side)
	as := side
	store := at.txnStore(f.mirror)
	snapshotSide := side
	switch {
	case f.sourceLedger != nil:
		r.handler = at.handlers
		as = epoch.SideDestination
		f.p.readSeats(r)
		if raise > 0 {
			r.handler = switched.NewReturnHandler(raise, moving, r.cluster).WithEnds(returnnote.Get(at.view, f.mirror))
			r.through = &route{cluster: r.cluster, handler: at.handlers}
		}
		store, snapshotSide = txnnote.FindSnapshot(store, f.ledgerOf(side.Other()).txnStore(f.mirror))
	case side == epoch.SideSource:
		r.handler = noHandler{}
		if moving || raise > 0 {
			r.handler = switched.NewReturnHandler(raise, moving, r.cluster)
		}
	}

	// After a switch, transactional producers reach a coordinator that has no state for them (W5).
	inner, ok := r.handler.(switched.Handler)
	snapshot := f.movedProducers(store, snapshotSide, moving)
	inits := f.newInitRecorder(side, snapshot)
	f.storeMove(side, snapshot)
	if snapshot != nil {
		if len(snapshot.IDs) > 0 || snapshot.RemoteUnknown {
			if !ok {
				inner = switched.NewReturnHandler(raise, moving, r.cluster)
			}
			adopter := switched.NewProducerAdopter(inner, f.coordinators(side), store, snapshot)
			adopter.OnAdoption = func(t txnnote.ProducerInit) { inits.store(t) }
			if as == epoch.SideDestination && at.handlers != nil {
				adopter.TxnHistory = at.handlers.TxnHistory
			}
			r.handler = adopter
		}
	} else if ok && moving && f.otherTxnIDs != nil {
		// A ledger entry about this switch's producers would let them continue without an error, but there is none. So each transactional
		// producer must abort one transaction before it can continue.
		var behind *switched.TxnIDSnapshot
		if !f.dropped {
			behind = switched.StartTxnIDSnapshot(f.coordinators(side.Other()))
		}
		r.handler = switched.NewTxnAborter(inner, f.otherTxnIDs, behind)
	}

	r.plain = r.handler == requestHandler(noHandler{}) || r.handler == requestHandler(at.handlers)
	if at.writer != nil && at.view != nil {
		r.handler = &recordingHandler{requestHandler: r.handler, p: f.p, view: at.view, writer: at.writer, side: as, inits: inits}
	}
	return r
}

// UseLedger lets the front write to the ledger. The proxy must have Options.View, and UseLedger must be called before the first Open.
//
// With the ledger, transactional producers continue after a switch without an error. The front also stores which topics clients delete, so
// that a switch can delete those topics on the other cluster too. If UseLedger is not called, each transactional producer aborts once after
// a switch, and the switch deletes no topics.
func (f *Front) UseLedger(w *ledger.Writer) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.writer = w
}

// movedProducers returns the ledger entry that lists the transactional ids which a switch has moved to the given cluster. With this entry,
// the front can let the producers of those ids continue without an error. The result is nil if there is no such entry, as after a switch by
// an earlier release of Lockstep. The argument moving is true if the clients are moving to the given cluster right now.
func (f *Front) movedProducers(store txnnote.Store, side epoch.Side, moving bool) *txnnote.Snapshot {
	if store.View == nil || store.Writer == nil {
		return nil
	}
	snapshot, err := store.Snapshot(side)
	if err != nil {
		f.p.log.Error("transactional producers that have come with a switch get an error: restart them", "mirror", f.mirror, "err", err)
	}

	now := store.View.ClientLocation(store.Mirror)
	if snapshot == nil || !moving {
		return snapshot
	}
	newestSucceeded := !now.Moving && !now.Aborted // The newest attempt of a switch has ended, and was not given up.
	if newestSucceeded && snapshot.Attempt != now.Attempt {
		// The clients are moving because of the newest attempt at a switch. The ledger entry was stored by a different attempt, so it is
		// out of date.
		return nil
	}
	return snapshot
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

func (f *Front) routesToDestination() bool {
	r := f.routing.Load().route
	return r != nil && r.side == epoch.SideDestination
}

// ServesSource reports whether the front passes requests to the source, and has the list of the source's brokers. The front then works
// without the destination.
func (f *Front) ServesSource() bool {
	g := f.routing.Load()
	return g.level == levelOpen && g.route.side == epoch.SideSource && len(g.route.topology.snap.Load().brokers) > 0
}

// setRouting puts g into effect and wakes the sessions. The caller holds f.mu.
func (f *Front) setRouting(g *routing) {
	if was := f.routing.Swap(g); was.txnPause != nil {
		was.txnPause.end()
	}
	for _, l := range f.p.pool.loops {
		l.Post(func() { f.sessionsOn(l, (*session).frontChanged) })
	}
}

// sessionsOn calls do for each of the front's sessions on loop l. It must be called on that loop.
func (f *Front) sessionsOn(l *loop, do func(*session)) {
	for s := range l.sessions {
		if s.front == f {
			do(s)
		}
	}
}

// Seen returns statistics about the front's clients during the latest switch. The figures keep changing while the switch makes requests
// wait, and are final once requests pass again.
func (f *Front) Seen() FrontSeen { return f.stats.snapshot() }

// frontStats holds the counters of a front's connections and waiting requests, from which [Front.Seen] builds its report. The event loops
// use only the atomic fields.
type frontStats struct {
	open, routed    atomic.Int64 // all sessions, and the sessions that are connected to a broker
	dropped, unread atomic.Int64
	firstWait       atomic.Pointer[time.Time]
	final           atomic.Pointer[FrontSeen]
	fenced          bool // guarded by Front.mu
}

func (t *frontStats) begin() {
	t.fenced = true
	t.dropped.Store(0)
	t.unread.Store(0)
	t.firstWait.Store(nil)
	t.final.Store(nil)
}

func (t *frontStats) markWaiting() {
	if t.firstWait.Load() == nil {
		t.firstWait.CompareAndSwap(nil, new(time.Now()))
	}
}

func (t *frontStats) end(moved bool) {
	if !t.fenced {
		t.firstWait.Store(nil)
		return
	}
	s := t.snapshot()
	if moved {
		s.Moved = int(t.routed.Load() + t.dropped.Load())
		s.Connections = max(s.Connections, s.Moved)
	}
	t.fenced = false
	t.final.Store(&s)
}

func (t *frontStats) snapshot() FrontSeen {
	if s := t.final.Load(); s != nil {
		return *s
	}
	s := FrontSeen{Connections: int(t.open.Load()), Unread: int(t.unread.Load())}
	if at := t.firstWait.Load(); at != nil {
		s.LongestWait = time.Since(*at)
	}
	return s
}
