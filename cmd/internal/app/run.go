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

// process holds the state that lasts as long as the Lockstep process, such as the instance id, the logger and the listening sockets. This
// state survives when the other components are rebuilt, for example because the destination cluster was replaced.
type process struct {
	id          string
	net         network.Net
	log         *slog.Logger
	settings    *runtimeSettings
	sockets     *sockets.Set
	reload      *Reload
	signalReady func()            // nil if nobody waits for readiness
	replaced    *replacedError    // the latest replacement of a destination or its ledger, or nil
	unsaved     [2]mirror.Unsaved // indexed like app.parts

	setGCPercent func(percent int) // may be nil
}

// listen opens a listening port. It opens a real socket through p.sockets, which can pass the socket on to systemd or to the next Lockstep
// process at a restart. A socket of a simulated network can't be passed on.
func (p *process) listen(kind, address string) (net.Listener, error) {
	if _, simulated := p.net.(network.Simulated); simulated {
		return p.net.Listen(kind, address)
	}
	return p.sockets.Listen(kind, address)
}

// handoverError is the error that makes a running instance shut down because a new Lockstep process is ready to take over its listening
// sockets, as in an upgrade.
type handoverError struct{ successorID string }

func (e *handoverError) Error() string { return "instance " + e.successorID + " takes over" }

// Run runs a Lockstep instance until ctx ends or a new process takes over. It returns after everything has been handed over and closed. Run
// fails at once for mistakes that it can detect at startup. After later errors it retries, and reports the errors in /readyz, the log and
// the metrics.
func Run(ctx context.Context, c *config.Config, o Options) error {
	p := &process{id: instanceID(c), net: network.Of(ctx), settings: newRuntimeSettings(c), reload: o.Reload, setGCPercent: o.SetGCPercent}
	p.log = newLogger(c.Log, &p.settings.level, o.LogTo)
	p.sockets = sockets.Open(o.Sockets, p.log)
	defer p.sockets.Close()
	if o.Ready != nil {
		p.signalReady = sync.OnceFunc(func() { close(o.Ready) })
	}
	for {
		a, err := build(c, p)
		if err != nil {
			return err
		}
		p.sockets.FinishListening()
		p.log.Info("starting", "instance", p.id, "version", version.String(), "mirrors", len(c.Mirrors))
		c, err = a.run(ctx, c)
		a.close()
		// Some errors are not failures. They ask for the instance's components to be rebuilt. Or they are a handoverError, which means that
		// a new Lockstep process takes over the listening sockets, as in an upgrade.
		again := startsOver(err)
		_, handedOver := errors.AsType[*handoverError](err)
		if !handedOver && again {
			// A new process may already have the sockets, and be waiting for this process to end. It would keep waiting if this process
			// built another app.
			handedOver = p.sockets.HasSuccessor()
		}
		switch {
		case handedOver:
			p.sockets.Close()
			p.log.Info("the new process has taken over", "waits_for_sigterm", o.StayAfterHandover)
			if o.StayAfterHandover {
				<-ctx.Done()
			}
		case again && ctx.Err() == nil:
			c = p.reread(c)
			if replaced, ok := errors.AsType[*replacedError](err); ok {
				p.replaced = replaced
			} else {
				p.log.Warn("starting over", "why", err)
			}
			continue
		case err != nil && !again:
			p.log.Error("ended", "err", err)
			return err
		}
		p.log.Info("ended")
		return nil
	}
}

// startsOver reports whether an app has ended because what it knows is no longer valid, so that the process must build a new one. Either the
// destination is now a different cluster or has a new ledger, or the other instances have forgotten this one.
func startsOver(why error) bool {
	_, replaced := errors.AsType[*replacedError](why)
	return replaced || errors.Is(why, ledger.ErrForgotten)
}

// reread reads the configuration file again, and applies the settings that can change without a restart. It is called before the instance's
// components are rebuilt. The file is not watched during a rebuild, so a change could otherwise be missed.
func (p *process) reread(c *config.Config) *config.Config {
	if p.reload != nil {
		if next, err := config.Load(p.reload.Path); err == nil {
			c = c.WithReloadable(next)
			p.settings.set(c)
		}
	}
	return c
}

// stage is a group of goroutines that are cancelled and awaited together. An instance runs its components in several stages, so that it can
// shut them down in the order of their dependencies.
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

// run runs the app until ctx ends or one of its components returns an error. It returns the configuration that is then in effect, and the
// first error.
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
	// The stages are shut down in the order in which they are declared, because each stage depends on the stages below it.
	watchers := newStage(ctx, fail)
	mirrors := newStage(ctx, fail)
	clients := newStage(ctx, fail)
	switching := newStage(ctx, fail)
	base := newStage(ctx, fail)

	for _, h := range a.parts {
		base.run(func(ctx context.Context) error {
			if err := h.ensureLedger(ctx); err != nil {
				return err
			}
			return h.view.Run(ctx)
		})
	}
	inEffect := c
	if a.takeOverFromPredecessor(ctx, c.Admin.Address) {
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
	} else { // ctx has ended. The proxy and the mirrors are still run below, but only to release their resources.
		mirrors.cancel()
		clients.cancel()
		if a.admin != nil {
			_ = a.admin.Close()
		}
	}
	clients.run(a.proxy.Run)
	for _, h := range a.parts {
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

// takeOverFromPredecessor reads the ledger while the old process is still serving. It then tells the old process to end, and waits until
// that process has ended. It returns false if ctx ends first.
func (a *app) takeOverFromPredecessor(ctx context.Context, adminAddress string) bool {
	if !a.process.sockets.HasPredecessor() {
		return true
	}
	for !slices.ContainsFunc(a.parts, func(h *clusterPart) bool { return h.view.Ready() }) {
		if !backoff.Sleep(ctx, 5*time.Millisecond) {
			return false
		}
	}
	a.log.Info("taking over from the running process")
	a.process.sockets.EndPredecessor(ctx, a.id)
	// The old process deletes its registration from the ledger when it ends, but this process may not have read the deletion yet. If the
	// admin address has changed, the outdated registration looks like another instance with the same id. In that case, wait until the
	// ledger has been read to its end.
	gone := time.Now()
	seemsDuplicate := func(h *clusterPart) bool {
		_, read := h.view.SyncedSince(gone)
		return !read && h.view.Fresh() && h.checkUniqueID(adminAddress) != nil
	}
	for ctx.Err() == nil && slices.ContainsFunc(a.parts, seemsDuplicate) {
		backoff.Sleep(ctx, 5*time.Millisecond)
	}
	return ctx.Err() == nil
}

// startBase starts the goroutines that must run as long as any client is served.
func (a *app) startBase(base *stage, c *config.Config) {
	if a.admin != nil {
		base.run(a.admin.Run)
	}
	for _, h := range a.parts {
		base.run(func(ctx context.Context) error {
			if !h.waitView(ctx) {
				return nil
			}
			if err := h.checkUniqueID(c.Admin.Address); err != nil {
				return err
			}
			if a.promise == nil {
				warnMissingID(h.log, c, func(mirror string) bool { return h.uncleanElections(mirror, "") })
			}
			return h.registrar.Run(ctx)
		})
		if h.enforcer != nil {
			base.run(h.enforcer.Run)
		}
		base.run(func(ctx context.Context) error {
			h.compareConfigs(ctx)
			return nil
		})
	}
	base.run(func(ctx context.Context) error {
		tlsconf.Watch(ctx, filePollInterval, a.log, a.tls...)
		return nil
	})
	if a.users != nil {
		base.run(func(ctx context.Context) error {
			a.users.Follow(ctx, filePollInterval, a.log)
			return nil
		})
	}
}

// startWatchers starts the goroutines that wait for the app's readiness, for a reason to end it, or for the end of other instances.
func (a *app) startWatchers(watchers *stage) {
	if a.loginChecker != nil {
		watchers.run(a.loginChecker.Run)
	}
	var writers []*ledger.Writer
	for _, h := range a.parts {
		h.startMonitor(watchers)
		watchers.run(h.watchDestination)
		writers = append(writers, h.writer)
	}
	watchers.run(ledger.NewForgetter(a.id, a.log, writers...).Run)
	watchers.run(func(ctx context.Context) error {
		if by, ok := a.process.sockets.AwaitSuccessor(ctx); ok {
			return &handoverError{by}
		}
		return nil
	})
	if signal := a.process.signalReady; signal != nil {
		watchers.run(func(ctx context.Context) error {
			a.signalWhenReady(ctx, signal)
			return nil
		})
	}
}

// endWork shuts down the mirrors and the proxy.
//
// If other instances can take the clients over, the proxy disconnects the clients gradually. In a restart or an upgrade, the clients may
// instead have to wait for the process that replaces this one. To keep that wait short, the proxy serves them until the mirrors have ended,
// and then disconnects them all at once.
func (a *app) endWork(why error, c *config.Config, mirrors, clients *stage) {
	socks := a.process.sockets
	alone := a.isAlone(func(*ledger.Instance) bool { return true })
	kept := socks.KeptBySystemd()
	handover, handedOver := errors.AsType[*handoverError](why)
	again := startsOver(why)
	last := a.isAlone(func(i *ledger.Instance) bool {
		site, _ := i.Site()
		return site == c.Instance.Site
	})

	// Decide whether this instance stays in the consumer group through which the instances divide the mirrored partitions. The instances
	// are static members, so one that stays gets its partitions back at once after a restart. If the last instance left, the group would be
	// empty, and the restart would have to wait for group.initial.rebalance.delay.ms (3 s).
	var staysInGroup bool
	switch {
	case again:
		// This process rebuilds its components, and rejoins as the same static member.
		staysInGroup = true
	case handedOver:
		staysInGroup = handover.successorID == a.id // The new process is the same static member only if it has the same id.
	default:
		// If the site has another live instance, this instance leaves the group, so that the other instance gets its partitions.
		staysInGroup = last
	}
	for _, h := range a.parts {
		if m := h.mirrors.running(); m != nil && staysInGroup {
			m.Stay() // The running mirrors will end without leaving the group.
		}
	}
	if !again {
		socks.Release()
	}
	mirrors.cancel()
	switch {
	case again:
		a.proxy.Hurry()
	case socks.HasSuccessor():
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

// isAlone reports whether this instance is the only live one among the instances for which match returns true.
func (a *app) isAlone(match func(*ledger.Instance) bool) bool {
	other := func(i *ledger.Instance) bool { return i.ID != a.id && time.Now().Before(i.Lease) && match(i) }
	return !slices.ContainsFunc(a.parts, func(h *clusterPart) bool { return slices.ContainsFunc(h.view.Instances(), other) })
}
