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

// With one ledger, an instance that starts while the destination is down can't read where the clients are. Nothing at the source
// proves it either, not even a peer, which a switch from a lost source doesn't wait for. So its fronts open by its predecessor's
// word (restart_file.go), or else by an operator's.

// oneLedger are the rules if the source is only read.
type oneLedger struct{ s *Service }

// WithOneLedger returns a service for such a source, which does nothing until Run.
func WithOneLedger(halves [2]*routing.Service, o Options) *Service {
	return newService(halves, o, func(s *Service) rules { return oneLedger{s} })
}

// Driven includes the switches of which this instance has no front, because its other listeners may pass writes on.
func (r oneLedger) Driven() []string                               { return r.s.second.Joined() }
func (oneLedger) decide(f sites.Facts) sites.Course                { return sites.DecideAlone(f) }
func (oneLedger) refuses(ledger.Switch) bool                       { return false }
func (oneLedger) warnIfShut(context.Context, string, sites.Course) {} // doWithoutLedger and attend name the cause

func (oneLedger) cutOut(ctx context.Context, h *routing.Service, wave, mirror string) error {
	return h.CutOut(ctx, wave, mirror)
}

// unreadWait is how long a ledger gets before a front does without it.
const unreadWait = timing.ProofRenewal

func (s *Service) voucher(mirror string) *int32 {
	found, _ := s.vouchers.Load(mirror)
	raise, _ := found.(*int32)
	return raise
}

func (s *Service) vouch(mirror string, raise int32) {
	s.vouchers.LoadOrStore(mirror, &raise)
	if d := s.driver(mirror); d != nil {
		d.wake()
	}
}

// doWithoutLedger returns when the ledger has been read. Meanwhile it opens the fronts that are proven to show the source, and
// says how to open the others.
func (r oneLedger) doWithoutLedger(ctx context.Context) {
	s := r.s
	proven := map[string]proof{}
	for mirror := range s.second.AllFronts() {
		if p, ok := s.readProof(mirror); ok {
			proven[mirror] = p
		}
	}
	for first := true; ctx.Err() == nil; first = false {
		soon, cancel := context.WithTimeout(ctx, unreadWait)
		err := s.second.View.WaitReady(soon)
		cancel()
		if err == nil || s.proving.Take(ctx) != nil {
			return
		}
		for mirror := range s.second.AllFronts() {
			p, ok := proven[mirror]
			if ok && !s.second.View.Ready() {
				s.renewProof(mirror, p.Raise)
			}
			switch {
			case !first || ctx.Err() != nil:
			case ok:
				s.vouch(mirror, p.Raise)
				s.o.Logger.Warn("the front shows the source without the ledger, because no switch can have been made without this instance",
					"mirror", mirror)
			default:
				s.o.Logger.Warn("the front is shut until the ledger on the destination is read; if its clients are on the source, a command opens it",
					"mirror", mirror, "command", s.second.Towards(mirror, sites.First).With("--lost").String())
			}
		}
		s.proving.End()
	}
}

// OpenUnread opens this instance's front to the source, on the operator's word that the clients are there.
func (s *Service) OpenUnread(ctx context.Context, r switchover.Move) (*switchover.Report, error) {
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
		s.vouch(r.Mirror, 0)
	}
	s.o.Logger.Warn("the front shows the source without the ledger's word, until that is read", "mirror", r.Mirror, "by", r.By)
	return &switchover.Report{
		Mirror: r.Mirror, State: "FREE", Back: true, Way: s.second.Way(), By: r.By, At: time.Now().UTC(), Outcome: switchover.Switched,
		Warnings: []string{
			"this holds for instance " + s.ID +
				" alone, until it can read the ledger; restart the clients that have ever been on the destination",
		},
	}, nil
}

// attend first waits while a lost ledger leaves it unknown where the front's clients are,
// because the front would send clients that were switched back to the source.
func (oneLedger) attend(ctx context.Context, d *driver, h *routing.Service) {
	view := d.second.View
	if d.voucher(d.mirror) != nil && d.second.State(d.mirror).State() != "FREE" {
		d.o.Logger.Error("the front was opened to the source, but the clients had been switched; "+
			"what they wrote there since is not on the destination",
			"mirror", d.mirror, "command", problem.Run("late list --mirror", d.mirror).String())
	}
	known := func() bool {
		return d.front == nil || view.ClientLocation(d.mirror).Known || !slices.ContainsFunc(view.All(), lost)
	}
	if !known() {
		d.o.Logger.Error("the front stays shut until the ledger is imported or rebuilt, "+
			"because only that knew on which cluster its clients are", "mirror", d.mirror)
	}
	if view.UntilSwitch(ctx, known) {
		d.acknowledge(ctx, h)
	}
}

func lost(p *ledger.Partition) bool { return p.Lost() != nil }
