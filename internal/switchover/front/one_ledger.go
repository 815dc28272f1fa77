package front

import (
	"context"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/internal/waves/routing"
)

// With one ledger, an instance that starts while the destination is down can't read which cluster the clients use. The source doesn't have
// that information either. Even a Lockstep in front of the source may be outdated, because a switch from a lost source doesn't wait for
// that Lockstep. So a front opens only if the instance's previous process has left a restart file (restart_file.go), or if an operator
// orders it.

// oneLedger decides when the fronts open and shut in an installation where only the destination has a ledger. Lockstep only reads from the
// source of such an installation.
type oneLedger struct{ s *Service }

// WithOneLedger returns a service for an installation whose source has no ledger. The service does nothing until Run is called.
func WithOneLedger(routers [2]*routing.Service, o Options) *Service {
	return newService(routers, o, func(s *Service) rules { return oneLedger{s} })
}

// Driven returns the mirrors and waves in whose switches this instance takes part. That includes those for which it has no front, because
// its other listeners may pass on writes to their topics.
func (r oneLedger) Driven() []string                                 { return r.s.second.SwitchesJoined() }
func (oneLedger) decide(f sites.Facts) sites.Decision                { return sites.DecideAlone(f) }
func (oneLedger) refuses(ledger.Switch) bool                         { return false }
func (oneLedger) warnIfShut(context.Context, string, sites.Decision) {} // doWithoutLedger and attend log the cause instead

func (oneLedger) splitOffWave(ctx context.Context, h *routing.Service, wave, mirror string) error {
	return h.InitWave(ctx, wave, mirror)
}

// ledgerWait is how long a front waits for a ledger to be read before it decides without that ledger.
const ledgerWait = timing.RestartFileRenewal

func (s *Service) sourceOverride(mirror string) *int32 {
	found, _ := s.sourceOverrides.Load(mirror)
	raise, _ := found.(*int32)
	return raise
}

func (s *Service) overrideToSource(mirror string, raise int32) {
	s.sourceOverrides.LoadOrStore(mirror, &raise)
	if d := s.driver(mirror); d != nil {
		d.wake()
	}
}

// doWithoutLedger lets fronts serve clients while the ledger can't be read, and returns when the ledger has been read. The instance's
// previous process may have left a file which says that a mirror's clients are on the source. If so, that mirror's front passes clients to
// the source. For the other fronts, doWithoutLedger logs the command with which an operator can order the same.
func (r oneLedger) doWithoutLedger(ctx context.Context) {
	s := r.s
	files := map[string]restartFile{}
	for mirror := range s.second.AllFronts() {
		if p, ok := s.readRestartFile(mirror); ok {
			files[mirror] = p
		}
	}
	for first := true; ctx.Err() == nil; first = false {
		soon, cancel := context.WithTimeout(ctx, ledgerWait)
		err := s.second.View.WaitReady(soon)
		cancel()
		if err == nil || s.restartFileLock.Acquire(ctx) != nil {
			return
		}
		for mirror := range s.second.AllFronts() {
			p, ok := files[mirror]
			if ok && !s.second.View.Ready() {
				s.writeRestartFile(mirror, p.Raise)
			}
			switch {
			case !first || ctx.Err() != nil:
			case ok:
				s.overrideToSource(mirror, p.Raise)
				s.o.Logger.Warn("the front shows the source without the ledger, because no switch can have been made without this instance",
					"mirror", mirror)
			default:
				s.o.Logger.Warn("the front is shut until the ledger on the destination is read; if its clients are on the source, a command opens it",
					"mirror", mirror, "command", s.second.SwitchCommand(mirror, sites.First).With("--lost").String())
			}
		}
		s.restartFileLock.Release()
	}
}

// OpenWithoutLedger opens this instance's front to the source although the ledger has not been read. It relies on the operator's statement
// that the clients are on the source.
func (s *Service) OpenWithoutLedger(ctx context.Context, r switchover.Move) (*switchover.Report, error) {
	if s.second.Front(r.Mirror) == nil {
		return nil, &control.Error{
			Kind:   control.Refused,
			Cause:  "this instance has no front of mirror " + r.Mirror,
			Remedy: "ask an instance that has one, with --admin",
		}
	}
	for opened := false; !opened; opened = s.IsOpen(r.Mirror) {
		if !backoff.Sleep(ctx, switchover.QuickPause) || s.second.View.Ready() {
			return nil, control.Error{
				Kind: control.Refused, Cause: "this instance has read the ledger, so it knows where the clients are",
			}.Advise("look at %s; if a switch was under way, see docs/how-to/switch.md, \"The front stays shut\"", problem.Run("status"))
		}
		s.overrideToSource(r.Mirror, 0)
	}
	s.o.Logger.Warn("the front shows the source without the ledger's word, until that is read", "mirror", r.Mirror, "by", r.By)
	return &switchover.Report{
		Mirror:    r.Mirror,
		State:     "FREE",
		Back:      true,
		Direction: s.second.Direction(),
		By:        r.By,
		At:        time.Now().UTC(),
		Outcome:   switchover.Switched,
		Warnings: []string{
			"this holds for instance " + s.ID +
				" alone, until it can read the ledger; restart the clients that have ever been on the destination",
		},
	}, nil
}

// attend acknowledges the switch's states. If the ledger was lost, attend first waits until it is known again which cluster the clients
// use. Otherwise the front would pass clients to the source, even if they had been switched to the destination.
func (oneLedger) attend(ctx context.Context, d *driver, h *routing.Service) {
	view := d.second.View
	if d.sourceOverride(d.mirror) != nil && d.second.State(d.mirror).State() != "FREE" {
		d.o.Logger.Error("the front was opened to the source, but the clients had been switched; "+
			"what they wrote there since is not on the destination",
			"mirror", d.mirror, "command", problem.Run("late list --mirror", d.mirror).String())
	}
	known := func() bool {
		return d.front == nil || view.ClientLocation(d.mirror).Known || !slices.ContainsFunc(view.All(), entriesLost)
	}
	if !known() {
		d.o.Logger.Error("the front stays shut until the ledger is imported or rebuilt, "+
			"because only that knew on which cluster its clients are", "mirror", d.mirror)
	}
	if view.UntilSwitch(ctx, known) {
		d.acknowledge(ctx, h)
	}
}

func entriesLost(p *ledger.Partition) bool { return p.Lost() != nil }
