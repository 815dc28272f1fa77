package cutover

import (
	"context"
	"errors"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/operate/control"
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// An instance that starts while the destination is down can't read where the clients are. Nothing at the source proves
// it either, not even a peer, which a switch from a lost source doesn't wait for. So its fronts open by its predecessor's
// word (proof.go), or else by an operator's.

// unreadWait is how long the ledger gets before a front does without it.
const unreadWait = 5 * time.Second

// AwaitLedger waits until the ledger has been read, and reports whether it has. Meanwhile it opens the fronts that are
// proven to show the source, and says how to open the others.
func (s *Service) AwaitLedger(ctx context.Context) bool {
	proven := map[string]proof{}
	for mirror := range s.layout.Load().fronts {
		if p, ok := s.readProof(mirror); ok {
			proven[mirror] = p
		}
	}
	for first := true; ; first = false {
		soon, cancel := context.WithTimeout(ctx, unreadWait)
		err := s.o.View.WaitReady(soon)
		cancel()
		switch {
		case err == nil:
			s.takeOverFronts(ctx)
			return true
		case !errors.Is(soon.Err(), context.DeadlineExceeded), ctx.Err() != nil:
			return false
		}
		for mirror, front := range s.layout.Load().fronts {
			p, ok := proven[mirror]
			if ok {
				s.renewProof(mirror, p.Raise)
			}
			switch {
			case !first:
			case ok:
				front.Open(epoch.SideSource, p.Raise)
				s.setOpen(mirror, true)
				s.o.Logger.Warn("the front shows the source without the ledger, because no switch can have been made without this instance", "mirror", mirror)
			default:
				s.o.Logger.Warn("the front is shut until the ledger on the destination is read; if its clients are on the source, a command opens it",
					"mirror", mirror, "command", command(mirror, "--destination-lost").String())
			}
		}
	}
}

// openUnread opens this instance's front to the source, on the operator's word that the clients are there.
func (s *Service) openUnread(ctx context.Context, r Request) (*Report, error) {
	refuse := func(text, remedy string) (*Report, error) {
		return nil, &control.Error{Kind: control.Refused, Cause: text, Remedy: remedy}
	}
	if s.front(r.Mirror) == nil {
		return refuse("this instance has no front of mirror "+r.Mirror, "ask an instance that has one, with --admin")
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), electionPause)
	defer cancel()
	_ = s.o.View.WaitReady(ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.o.View.Ready() { // asked under the lock, so takeOverFronts misses no front
		return refuse("this instance has read the ledger, so it knows where the clients are",
			"look at `lockstep status`; if a switch was under way, see docs/how-to/switch.md, \"The front stays shut\"")
	}
	if !s.open[r.Mirror] {
		s.front(r.Mirror).Open(epoch.SideSource, 0)
	}
	s.open[r.Mirror] = true
	s.o.Logger.Warn("the front shows the source without the ledger's word, until that is read", "mirror", r.Mirror, "by", r.By)
	return &Report{
		Mirror: r.Mirror, State: "FREE", Back: true, By: r.By, At: time.Now().UTC(), Outcome: Switched,
		Warnings: []string{"this holds for instance " + s.o.ID + " alone, until it can read the ledger; restart the clients that have ever been on the destination"},
	}, nil
}

// takeOverFronts puts the fronts that an operator has opened under the ledger's rule. One that shows the wrong cluster
// is shut at once, because its member opens it again only after a write to the ledger.
func (s *Service) takeOverFronts(ctx context.Context) {
	s.mu.Lock()
	var wrong []string
	for mirror, open := range s.open {
		if st := s.o.View.Switch(mirror); open && (st.Err != nil || !st.Settled() || st.Side != epoch.SideSource) {
			wrong, s.open[mirror] = append(wrong, mirror), false
		}
	}
	s.mu.Unlock()
	for _, mirror := range wrong {
		_ = shutFront(ctx, s.front(mirror))
		s.o.Logger.Error("the front was opened to the source, but the clients had been switched; what they wrote there since is not on the destination",
			"mirror", mirror, "command", problem.Run("late list --mirror", mirror).String())
	}
}
