package cutover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/cmd/internal/operate/control"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

const (
	// armLimit is how long instances get to acknowledge ARMED. Only transactions that would begin wait meanwhile.
	armLimit = 15 * time.Second
	// longestPause bounds Request.MaxPauseMillis. It also is the limit of a switch from a lost source, whose clients
	// have nothing to return to.
	longestPause = 10 * time.Minute
)

// attempt drives one switch from ARMED to its decision.
type attempt struct {
	s    *Service
	m    *Mirror
	req  Request
	peer *Peer         // nil if this Lockstep switches alone
	st   ledger.Switch // the newest state that the attempt has stored

	fenced   time.Time // when the fence began
	deadline time.Time // of the states behind the fence
	handover handover
	silent   []string  // see silent.go
	escort   *escort   // nil unless the mirror's source has other mirrors
	waves    []*Report // of the attempts that it takes along
	// bystanders are the transactional ids that only their clients use.
	bystanders map[string]bool
	returning  bool // the clients have been on the destination before; only a half knows that

	mu     sync.Mutex
	report Report
}

// Begin checks the gates and arms a switch, which then goes on without the caller.
func (s *Service) Begin(ctx context.Context, r Request) (*Report, error) {
	if _, err := s.requested(r); err != nil {
		return nil, err
	}
	if r.DestinationLost {
		return s.openUnread(ctx, r)
	}
	if st := s.o.View.Switch(r.Mirror); st.State() == "FREE" && !r.Back && !r.SourceLost {
		s.o.Control.LookAtSource(ctx, r.Mirror) // the gates name a topic that is still missing afterwards
	}
	p, err := s.planToArm(ctx, r)
	if err != nil {
		return nil, err
	}
	report := Report{Mirror: r.Mirror, Attempt: p.st.Attempt, State: p.st.State(), Back: r.Back, Way: s.Way(), By: r.By, At: time.Now().UTC(), Check: p.check}
	if g := obstacle(p.check.Gates, r.Force); g != nil {
		report.Outcome, report.Why = Refused, g.Text
		return &report, nil
	}
	if s.pair != nil && r.SourceLost && !r.along {
		r.joint = s.jointClaim(p.m)
	}
	next := ledger.Switch{Switch: s.arm(r, p), By: r.By, Peer: p.peer != nil, LimitMillis: (armLimit + r.maxPause()).Milliseconds()}
	if r.SourceLost {
		next.LimitMillis = armLimit.Milliseconds()
	}
	if report.Attempt, report.Outcome = next.Attempt, Running; s.pair != nil && next.Settled() && s.mayHaveLeft(p) {
		report.Data = "The clients may have been on the source. " + missingAfter(p.st.At)
		report.Warnings, _ = s.noteReturn(ctx, p.m, next.Seq, true)
	}
	if err := s.propose(ctx, r.Mirror, next); err != nil {
		return nil, unavailable(err)
	}
	a := &attempt{s: s, m: p.m, req: r, peer: p.peer, st: next, report: report, returning: s.pair != nil && s.wereHere(r.Mirror)}
	select {
	case s.attempts <- a:
	case <-ctx.Done(): // upkeep gives the attempt up
		return nil, unavailable(ctx.Err())
	}
	s.mu.Lock()
	s.driven[r.Mirror] = a
	s.mu.Unlock()
	return s.Report(r.Mirror)
}

// requested validates a request and returns its mirror.
func (s *Service) requested(r Request) (*Mirror, error) {
	bad := func(text, remedy string) error {
		return &control.Error{Kind: control.BadRequest, Cause: text, Remedy: remedy}
	}
	switch {
	case r.To != "":
		return nil, bad("there is no cluster "+quote(r.To)+", because the configuration has no key clusters", "write --to destination or --to source")
	case r.Back && r.SourceLost:
		return nil, bad("clients can't go back to a source that is lost", "leave out --back or --source-lost")
	case r.DestinationLost && r.SourceLost:
		return nil, bad("clients need one of the two clusters", "leave out --source-lost or --destination-lost")
	case r.DiscardLocal && !r.Back:
		return nil, bad("--discard-local goes with --back only", "leave it out")
	case r.MaxPauseMillis < 0 || r.MaxPauseMillis > longestPause.Milliseconds():
		return nil, bad("--max-pause is out of range", "choose at most "+longestPause.String())
	}
	return s.mirror(r.Mirror)
}

func (r Request) maxPause() time.Duration {
	return cmp.Or(time.Duration(r.MaxPauseMillis)*time.Millisecond, DefaultMaxPause)
}

func unavailable(err error) error {
	return &control.Error{Kind: control.Unavailable, Cause: err.Error(), Remedy: "look at `lockstep status`, then run it again"}
}

// Cancel gives an attempt up, unless it has been decided.
func (s *Service) Cancel(ctx context.Context, c Cancel) (*Report, error) {
	ctx, cancel := context.WithTimeout(ctx, control.MaxWait)
	defer cancel()
	if err := s.abandon(ctx, c.Mirror, c.Attempt, "it was cancelled by "+cmp.Or(c.By, "an operator")); err != nil {
		return nil, unavailable(err)
	}
	return s.Report(c.Mirror)
}

// abandon returns nil when the ledger shows that an attempt has ended, one way or the other.
func (s *Service) abandon(ctx context.Context, mirror string, attempt int64, why string) error {
	for {
		st := s.o.View.Switch(mirror)
		switch {
		case st.Attempt != attempt || st.Settled() || st.Leader != "" && s.pair != nil:
			return nil
		case st.Leader != "":
			return errors.New("the Lockstep in front of the source decides this switch: cancel it there")
		}
		if err := s.giveUp(ctx, mirror, st, why); !errors.Is(err, ledger.ErrOvertaken) {
			return err
		}
	}
}

func (a *attempt) run(ctx context.Context) {
	number := a.st.Attempt
	var err error
	if a.loseWaves(ctx); !a.st.Settled() {
		a.s.while(ctx, a.m.Mirror, func(st ledger.Switch) bool { return st.Attempt == number && !st.Settled() && st.Leader == "" }, func(ctx context.Context) {
			err = a.drive(ctx)
		})
	}
	if err != nil {
		a.giveUp(ctx, err)
	}
	a.awaitWaves(ctx)
	a.finish(ctx)
}

// giveUp tries until the ledger has a decision. That may be POINTED, if its write has landed without an answer (W8).
func (a *attempt) giveUp(ctx context.Context, cause error) {
	why := cause.Error()
	if ctx.Err() != nil {
		why = "instance " + a.s.o.ID + " was shut down"
	}
	for {
		try, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Second)
		err := a.s.abandon(try, a.m.Mirror, a.st.Attempt, why)
		cancel()
		if err == nil || !backoff.Sleep(ctx, retryPause) {
			return
		}
		a.note(func(r *Report) {
			r.Why = fmt.Sprintf("%s. The ledger can't be written, so the fronts stay shut (docs/how-to/switch.md, \"The front stays shut\"): %v", why, err)
		})
	}
}

func (a *attempt) drive(ctx context.Context) error {
	if err := a.step("arm", func() error {
		ctx, cancel := context.WithTimeout(ctx, armLimit)
		defer cancel()
		if !a.req.SourceLost {
			a.peer = a.peer.forAttempt(ctx, a.m)
		}
		if err := a.announce(ctx); err != nil {
			return err
		}
		return a.spread(ctx)
	}); err != nil {
		return err
	}
	limit := a.req.maxPause()
	if a.req.SourceLost {
		limit = longestPause
	} else if err := a.step("transactions", func() error { return a.awaitTransactions(ctx, limit) }); err != nil {
		return err
	}
	a.fenced = time.Now()
	a.deadline = a.fenced.Add(limit)
	ctx, cancel := context.WithDeadline(ctx, a.deadline)
	defer cancel()
	err := a.behindFence(ctx)
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return fmt.Errorf("clients would have waited longer than %v (--max-pause): %w%s", limit, err, a.backlogBefore())
	}
	return err
}

func (a *attempt) behindFence(ctx context.Context) error {
	if err := a.step("fence", func() error {
		if err := a.advance(ctx); err != nil {
			return err
		}
		return a.spread(ctx)
	}); err != nil {
		return err
	}
	var got, along arrived
	from, _ := a.clusters()
	final := a.s.finalEnds(a.m, from, a.without())
	both, shared := errgroup.WithContext(ctx)
	both.Go(func() (err error) { a.handover, err = a.handOver(shared, final); return err })
	both.Go(func() (err error) { got, err = a.prepare(shared, final); return err })
	both.Go(func() (err error) { along, err = a.escort.bringAlong(shared); return err })
	err := both.Wait()
	raise := max(a.st.Raise, got.raise, along.raise)
	if got.Warnings = append(got.Warnings, along.Warnings...); len(along.Warnings) > 0 {
		got.Data = cmp.Or(got.Facts, got.Data)
	}
	if err == nil {
		if a.s.pair != nil {
			raise = max(a.unfollowed(ctx, &got), along.raise, a.req.joint.raise)
		}
		a.handover.tell(&got)
	}
	a.note(func(r *Report) {
		r.Writers, r.Data, r.Warnings, r.ZeroLoss, r.zeroLossText = got.Writers, got.Data, got.Warnings, got.zeroLoss, got.zeroLossText
	})
	if err != nil {
		return err
	}
	return a.step("point", func() error {
		if a.req.Back {
			if err := a.s.leave(ctx, a.m, a.st.Seq, got.Topics); err != nil {
				return err
			}
		}
		if err := a.advance(ctx); err != nil { // HELD
			return err
		}
		if !a.req.Back {
			if _, err := a.tell(ctx, order{Topics: got.Topics}); err != nil {
				return err
			}
		}
		a.st.Raise = raise
		return a.advance(ctx)
	})
}

// prepare makes the side that clients go to complete.
func (a *attempt) prepare(ctx context.Context, final *finalEnds) (got arrived, err error) {
	switch {
	case !a.req.Back:
		return a.s.arrive(ctx, a.m, a.st, a.req.Force, final, a.step)
	case a.peer == nil:
		return a.returnAtOnce(ctx)
	}
	a.note(func(r *Report) { r.Doing = "catch up" })
	answer, err := a.tell(ctx, order{Arrive: true, Force: a.req.Force, Without: a.without()})
	a.note(func(r *Report) { r.Steps = append(r.Steps, answer.Steps...) })
	there := problem.Wording{Command: func(c problem.Command) problem.Command { return c.With("--admin", a.peer.Address) }}
	for i, w := range answer.Arrived.Warnings { // the operator talks to this Lockstep
		answer.Arrived.Warnings[i] = there.Text(w)
	}
	return answer.Arrived, err
}

// advance stores the next state.
func (a *attempt) advance(ctx context.Context) error {
	next := a.st
	next.Switch, next.LimitMillis = a.st.Next(), time.Until(a.deadline).Milliseconds()
	if err := a.s.propose(ctx, a.m.Mirror, next); err != nil {
		return err
	}
	a.st = next
	return nil
}

// spread waits until the state is in effect everywhere. The peer comes last, because requests that the fronts have
// passed on may still be on their way through it.
func (a *attempt) spread(ctx context.Context) error {
	switch {
	case a.req.SourceLost:
		a.callFronts(ctx, a.st)
		return ctx.Err()
	case a.s.pair == nil: // otherwise the fronts obey the peer's ledger
		if err := a.s.acknowledged(ctx, a.m.Mirror, a.st); err != nil {
			return err
		}
	}
	_, err := a.tell(ctx, order{})
	return err
}

// tell hands the state to the peer, if one takes part.
func (a *attempt) tell(ctx context.Context, o order) (answer, error) {
	if a.peer == nil || a.req.SourceLost {
		return answer{}, nil
	}
	o.State, o.By = &a.st.Switch, a.req.By
	return a.peer.ask(ctx, a.m, o)
}

// stepper runs one named step and notes its duration.
type stepper func(name string, f func() error) error

func (a *attempt) step(name string, f func() error) error {
	a.note(func(r *Report) { r.Doing = name })
	began := time.Now()
	if err := f(); err != nil {
		return err
	}
	a.note(func(r *Report) { r.Steps = append(r.Steps, Step{name, time.Since(began).Milliseconds()}) })
	return nil
}

func (a *attempt) note(f func(*Report)) {
	a.mu.Lock()
	defer a.mu.Unlock()
	f(&a.report)
}
