package app

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/app/sockets"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/version"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// process holds the state that survives when the app is rebuilt for another destination cluster.
type process struct {
	id        string
	net       network.Net
	log       *slog.Logger
	switches  *switches
	sockets   *sockets.Set
	reload    *Reload
	tellReady func()            // nil: nobody waits
	replaced  *replacedError    // the last replacement of the destination; nil: none
	unsaved   [2]mirror.Unsaved // by the index of the half

	setGCPercent func(percent int) // may be nil
}

// listen opens a port. Only the operating system's sockets can outlive the process.
func (p *process) listen(kind, address string) (net.Listener, error) {
	if _, simulated := p.net.(network.Simulated); simulated {
		return p.net.Listen(kind, address)
	}
	return p.sockets.Listen(kind, address)
}

// relievedError ends an app because a new process takes over.
type relievedError struct{ by string }

func (e *relievedError) Error() string { return "instance " + e.by + " takes over" }

// Run serves until ctx ends or a new process takes over, and returns when it has handed over and closed everything. It
// fails at once for mistakes that it can detect at the start. It retries after later errors, and reports them in
// /readyz, the log and the metrics.
func Run(ctx context.Context, c *config.Config, o Options) error {
	p := &process{id: instanceID(c), net: network.Of(ctx), switches: newSwitches(c), reload: o.Reload, setGCPercent: o.SetGCPercent}
	p.log = newLogger(c.Log, &p.switches.level, o.LogTo)
	p.sockets = sockets.Open(o.Sockets, p.log)
	defer p.sockets.Close()
	if o.Ready != nil {
		p.tellReady = sync.OnceFunc(func() { close(o.Ready) })
	}
	for {
		a, err := build(c, p)
		if err != nil {
			return err
		}
		p.sockets.Settle()
		p.log.Info("starting", "instance", p.id, "version", version.String(), "mirrors", len(c.Mirrors))
		c, err = a.run(ctx, c)
		a.close()
		// again says that the destination has become another cluster or has a new ledger, so the app must be built anew.
		// relieved says that a new Lockstep process takes over the listening sockets, as in an upgrade.
		replaced, again := errors.AsType[*replacedError](err)
		_, relieved := errors.AsType[*relievedError](err)
		if !relieved && again {
			// A new process may already have the sockets, and wait for this one to end. It would go on waiting if this one
			// built another app.
			relieved = p.sockets.Awaited()
		}
		switch {
		case relieved:
			p.sockets.Close()
			p.log.Info("the new process has taken over", "waits_for_sigterm", o.StayAfterHandover)
			if o.StayAfterHandover {
				<-ctx.Done()
			}
		case again && ctx.Err() == nil:
			c = p.reread(c)
			p.replaced = replaced
			continue
		case err != nil && !again:
			p.log.Error("ended", "err", err)
			return err
		}
		p.log.Info("ended")
		return nil
	}
}

// reread applies the changes that were saved to the configuration file while no app followed it.
func (p *process) reread(c *config.Config) *config.Config {
	if p.reload != nil {
		if next, err := config.Load(p.reload.Path); err == nil {
			c = c.WithReloadable(next)
			p.switches.set(c)
		}
	}
	return c
}

// stage is a group of goroutines that end together.
type stage struct {
	ctx    context.Context
	cancel context.CancelFunc
	fail   func(error)
	wg     sync.WaitGroup
}

func newStage(ctx context.Context, fail func(error)) *stage {
	s := &stage{fail: fail}
	s.ctx, s.cancel = context.WithCancel(context.WithoutCancel(ctx))
	return s
}

func (s *stage) run(f func(context.Context) error) {
	s.wg.Go(func() {
		if err := f(s.ctx); err != nil && (s.ctx.Err() == nil || !errors.Is(err, context.Canceled)) {
			s.fail(err)
		}
	})
}

func (s *stage) end() {
	s.cancel()
	s.wg.Wait()
}

// run runs the app until ctx ends or one of its parts returns an error. It returns
// the configuration then in effect, and the first error.
func (a *app) run(ctx context.Context, c *config.Config) (*config.Config, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var first error
	var once sync.Once
	fail := func(err error) {
		once.Do(func() {
			first = err
			cancel(err)
		})
	}
	// The stages end in this order, because each depends on the later ones.
	watchers := newStage(ctx, fail)
	mirrors := newStage(ctx, fail)
	clients := newStage(ctx, fail)
	switching := newStage(ctx, fail)
	base := newStage(ctx, fail)

	for _, h := range a.halves {
		base.run(func(ctx context.Context) error {
			if err := h.ensureLedger(ctx); err != nil {
				return err
			}
			return h.view.Run(ctx)
		})
	}
	inEffect := c
	if a.relievePredecessor(ctx, c.Admin.Address) {
		a.startBase(base, c)
		if r := a.process.reload; r != nil {
			base.run(func(ctx context.Context) error {
				inEffect = a.reload(ctx, c, *r)
				return nil
			})
		}
		switching.run(func(ctx context.Context) error {
			a.attempts.Run(ctx)
			return nil
		})
		a.startWatchers(watchers)
	} else { // the two below only release what they hold
		mirrors.cancel()
		clients.cancel()
		if a.admin != nil {
			_ = a.admin.Close()
		}
	}
	clients.run(a.proxy.Run)
	for _, h := range a.halves {
		mirrors.run(func(ctx context.Context) error { return h.runMirrors(ctx, c.Admin.Address) })
	}

	<-ctx.Done()
	a.ending.Store(true)
	watchers.end()
	a.endWork(context.Cause(ctx), c, mirrors, clients)
	switching.end()
	base.end()
	return inEffect, first
}

// relievePredecessor reads the ledger while the old process still serves, and then
// waits for that process's end. It returns false if ctx ended first.
func (a *app) relievePredecessor(ctx context.Context, adminAddress string) bool {
	if !a.process.sockets.Succeeds() {
		return true
	}
	for !slices.ContainsFunc(a.halves, func(h *half) bool { return h.view.Ready() }) {
		if !backoff.Sleep(ctx, 5*time.Millisecond) {
			return false
		}
	}
	a.log.Info("taking over from the running process")
	a.process.sockets.Relieve(ctx, a.id)
	// If the admin address has changed, the old record looks like another instance's
	// until its removal has been read.
	gone := time.Now()
	doubled := func(h *half) bool {
		_, read := h.view.SyncedSince(gone)
		return !read && h.view.Fresh() && h.onlyOne(adminAddress) != nil
	}
	for ctx.Err() == nil && slices.ContainsFunc(a.halves, doubled) {
		backoff.Sleep(ctx, 5*time.Millisecond)
	}
	return ctx.Err() == nil
}

// startBase starts the goroutines that must run as long as any client is served.
func (a *app) startBase(base *stage, c *config.Config) {
	if a.admin != nil {
		base.run(a.admin.Run)
	}
	for _, h := range a.halves {
		base.run(func(ctx context.Context) error {
			if !h.waitView(ctx) {
				return nil
			}
			if err := h.onlyOne(c.Admin.Address); err != nil {
				return err
			}
			warnNameless(h.log, c, func(mirror string) bool { return h.uncleanElections(mirror, "") })
			return h.registrar.Run(ctx)
		})
		if h.keeper != nil {
			base.run(h.keeper.Run)
		}
		base.run(func(ctx context.Context) error {
			h.compareConfigs(ctx)
			return nil
		})
	}
	base.run(func(ctx context.Context) error {
		tlsconf.Watch(ctx, lookEvery, a.log, a.tls...)
		return nil
	})
	if a.users != nil {
		base.run(func(ctx context.Context) error {
			a.users.Follow(ctx, lookEvery, a.log)
			return nil
		})
	}
}

// startWatchers starts the goroutines that wait for the app's readiness, or for a reason to end it.
func (a *app) startWatchers(watchers *stage) {
	if a.prover != nil {
		watchers.run(a.prover.Run)
	}
	for _, h := range a.halves {
		h.startMonitor(watchers)
		watchers.run(h.watchDestination)
	}
	watchers.run(func(ctx context.Context) error {
		if by, ok := a.process.sockets.AwaitSuccessor(ctx); ok {
			return &relievedError{by}
		}
		return nil
	})
	if tell := a.process.tellReady; tell != nil {
		watchers.run(func(ctx context.Context) error {
			a.tellReady(ctx, tell)
			return nil
		})
	}
}

// endWork ends mirrors and proxy. Clients that can go to other instances leave one
// by one. Clients that must wait for the next process are served until the mirrors
// have ended, and then leave together, so that their pause is short.
func (a *app) endWork(why error, c *config.Config, mirrors, clients *stage) {
	socks := a.process.sockets
	alone := a.alone(func(*ledger.Instance) bool { return true })
	kept := socks.Kept()
	relief, relieved := errors.AsType[*relievedError](why)
	_, replaced := errors.AsType[*replacedError](why)
	last := a.alone(func(i *ledger.Instance) bool {
		site, _ := i.Site()
		return site == c.Instance.Site
	})

	// The instances share the partitions to mirror as static members of a consumer group. A member that stays in the group gets
	// its partitions back at once. An empty group would make it wait for group.initial.rebalance.delay.ms (3 s).
	var staysInGroup bool
	switch {
	case replaced:
		staysInGroup = true // This process builds the next app, under the same instance id.
	case relieved:
		staysInGroup = relief.by == a.id // The new process is the same static member only if it has the same id.
	default:
		staysInGroup = last // If the site has another live instance, this one leaves, so that the other gets its partitions.
	}
	for _, h := range a.halves {
		if m := h.mirrors.running(); m != nil && staysInGroup {
			m.Stay() // The running mirrors will end without leaving the group.
		}
	}
	if !replaced {
		socks.Release()
	}
	mirrors.cancel()
	switch {
	case replaced:
		a.proxy.Hurry()
	case socks.Awaited():
		a.proxy.Hurry()
		mirrors.end()
	case alone || kept:
		a.proxy.Hurry()
		if d := a.proxy.Limits().DrainDelay; d > 0 {
			a.log.Info("not ready any more; clients are still accepted for a while, so that load balancers notice first", "for", d)
			backoff.Sleep(clients.ctx, d)
		}
		mirrors.end()
	}
	clients.end()
	mirrors.end()
}

// alone reports whether no other instance that counts is alive.
func (a *app) alone(counts func(*ledger.Instance) bool) bool {
	other := func(i *ledger.Instance) bool { return i.ID != a.id && time.Now().Before(i.Lease) && counts(i) }
	return !slices.ContainsFunc(a.halves, func(h *half) bool { return slices.ContainsFunc(h.view.Instances(), other) })
}
