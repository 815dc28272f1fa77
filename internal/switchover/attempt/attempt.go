package attempt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/seating"
)

// longestPause bounds Request.MaxPauseMillis. It also is the limit of a switch from a lost source, whose clients
// have nothing to return to.
const longestPause = 10 * time.Minute

// attempt drives one switch from ARMED to its decision.
type attempt struct {
	s    *leader
	m    *switchover.Mirror
	req  request
	peer *peer         // nil if this Lockstep switches alone
	st   ledger.Switch // the newest state that the attempt has stored

	fenced   time.Time // when the fence began
	deadline time.Time // of the states behind the fence
	decided  time.Time
	arrival  *arrival      // nil unless the clients come here
	there    arrived       // what the peer has answered instead
	along    arrived       // what the escort has found
	members  arrived       // the warnings about groups that move without their members
	seats    *seating.Move // nil unless the attempt is planned, and at two sites
	behind   unfollowed
	ahead    *producersAhead
	armed    watched
	survey   *survey // nil unless all transactions have ended before it
	handover handover
	silent   []string             // see silent.go
	escort   *escort              // nil unless the mirror's source has other mirrors
	waves    []*switchover.Report // of the attempts that it takes along
	staying  *ledger.Note         // see stayed.go
	// bystanders are the transactional ids that only their clients use.
	bystanders map[string]bool
	returning  bool // the clients have been on the destination before; only a half knows that

	mu     sync.Mutex
	report switchover.Report
}

func (s *leader) begin(ctx context.Context, r request) (*switchover.Report, error) {
	m, err := s.requested(r)
	if err != nil {
		return nil, err
	}
	if r.DestinationLost {
		return s.fronts.OpenUnread(ctx, r.Request)
	}
	if m.RenewProofs != nil && s.awaitsClients(r) && !r.SourceLost && !r.Force {
		if err := m.RenewProofs(ctx); err != nil {
			return nil, switchover.Unavailable(err)
		}
	}
	if !r.SourceLost {
		ask.Connect(ctx, append(s.clientsOf(r.Mirror), s.other.clientsOf(r.Mirror)...)...) // while no application waits yet
	}
	if st := s.State(r.Mirror); st.State() == "FREE" && !r.Back && !r.SourceLost {
		s.Control.LookAtSource(ctx, r.Mirror) // the gates name a topic that is still missing afterwards
	}
	p, err := s.planToArm(ctx, r)
	if err != nil {
		return nil, err
	}
	report := switchover.Report{Mirror: r.Mirror, Attempt: p.st.Attempt, State: p.st.State(), Back: r.Back, Way: s.Way(), By: r.By, At: time.Now().UTC(), Check: p.check}
	if g := switchover.Obstacle(p.check.Gates, r.Force); g != nil {
		report.Outcome, report.Why = switchover.Refused, g.Text
		return &report, nil
	}
	if left := s.WavesLeft(r.Request); len(left) > 0 {
		cause, remedy := s.Remain(left)
		p.check.Gates = append(p.check.Gates, switchover.Warn("waves", cause+", so the move is not over", remedy))
	}
	if s.Paired() && r.SourceLost && !r.along {
		r.joint = s.jointClaim(p.m)
	}
	next := ledger.Switch{Switch: s.arm(r, p), By: r.By, Peer: p.peer != nil, LimitMillis: (switchover.ArmLimit + r.MaxPause()).Milliseconds()}
	if r.SourceLost {
		next.LimitMillis = switchover.ArmLimit.Milliseconds()
	}
	report.Attempt, report.Outcome = next.Attempt, switchover.Running
	a := &attempt{s: s, m: p.m, req: r, peer: p.peer, st: next, report: report, staying: s.staying(r, p, next), returning: s.Paired() && s.wereHere(r.Mirror)}
	if s.Paired() && next.Settled() && s.mayHaveLeft(p) {
		if err := a.takeBack(ctx, p.st); err != nil {
			return nil, switchover.Unavailable(err)
		}
	}
	a.ahead = s.readProducersAhead(ctx, p.m, r)
	if err := s.Store(ctx, r.Mirror, next); err != nil {
		return nil, switchover.Unavailable(err)
	}
	select {
	case s.attempts <- a:
	case <-ctx.Done(): // upkeep gives the attempt up
		return nil, switchover.Unavailable(ctx.Err())
	}
	s.mu.Lock()
	s.driven[r.Mirror] = a
	s.mu.Unlock()
	return s.report(r.Mirror)
}

// awaitsClients reports whether a request would bring clients here that are at rest on the source.
func (s *leader) awaitsClients(r request) bool {
	st := s.State(r.Mirror)
	return st.Settled() && st.Side == epoch.SideSource && !r.Back
}

// clientsOf returns the clients with which a half, which may be nil, switches a mirror.
func (s *leader) clientsOf(mirror string) []*kgo.Client {
	if s == nil {
		return nil
	}
	m, err := s.Mirror(mirror)
	if err != nil {
		return nil
	}
	return []*kgo.Client{m.Source, m.Destination}
}

// requested validates a request and returns its mirror.
func (s *leader) requested(r request) (*switchover.Mirror, error) {
	bad := func(text, remedy string) error {
		return &control.Error{Kind: control.BadRequest, Cause: text, Remedy: remedy}
	}
	switch {
	case r.To != "":
		return nil, bad("there is no cluster "+switchover.Quote(r.To)+", because the configuration has no key clusters", "write --to destination or --to source")
	case r.Back && r.SourceLost:
		return nil, bad("clients can't go back to a source that is lost", "leave out --back or --source-lost")
	case r.DestinationLost && r.SourceLost:
		return nil, bad("clients need one of the two clusters", "leave out --source-lost or --destination-lost")
	case r.DiscardLocal && !r.Back:
		return nil, bad("--discard-local goes with --back only", "leave it out")
	case r.MaxPauseMillis < 0 || r.MaxPauseMillis > longestPause.Milliseconds():
		return nil, bad("--max-pause is out of range", "choose at most "+longestPause.String())
	}
	return s.Mirror(r.Mirror)
}

// abandon returns nil when the ledger shows that an attempt has ended, one way or the other.
func (s *leader) abandon(ctx context.Context, mirror string, attempt int64, why string) error {
	for {
		st := s.State(mirror)
		switch {
		case st.Attempt != attempt || st.Settled() || st.Leader != "" && s.Paired():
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
	a.noteStaying(ctx)
	if a.loseWaves(ctx); !a.st.Settled() {
		a.s.While(ctx, a.m.Mirror, func(st ledger.Switch) bool { return st.Attempt == number && !st.Settled() && st.Leader == "" }, func(ctx context.Context) {
			err = a.drive(ctx)
		})
	}
	if err != nil {
		a.giveUp(ctx, err)
	}
	a.decided = time.Now()
	var leaving sync.WaitGroup
	defer leaving.Wait()
	leaving.Go(func() { a.leaveSeats(ctx) })
	a.conclude(ctx)
	a.awaitWaves(ctx)
	a.finish(ctx)
}

// conclude waits for the stops that follow a decision for the other side, so that all works when the command ends.
func (a *attempt) conclude(ctx context.Context) {
	st := a.s.State(a.m.Mirror)
	if st.Attempt != a.st.Attempt || st.Leader != "" || outcome(st) != switchover.Switched {
		return
	}
	a.s.While(ctx, a.m.Mirror, func(now ledger.Switch) bool { return now.Attempt == st.Attempt && now.Side == st.Side }, func(ctx context.Context) {
		switch a.st = st; {
		case a.req.Back && a.peer != nil:
			_ = a.step("open", func() error { return a.concludeThere(ctx) }) // finish tells the decision again, and names an error
		case a.arrival != nil && (!a.req.SourceLost || a.arrival.stopsLater()):
			_ = a.step("open", func() error { a.arrival.conclude(ctx); return nil })
			a.sumUp(a.arrival.told(), true)
		}
	})
}

// concludeTries bounds the orders that it takes to reach one of a peer's instances through their balancer.
const concludeTries = 40

// concludeThere has the peer conclude its arrival.
func (a *attempt) concludeThere(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, longestPause)
	defer cancel()
	var got arrived
	for n := 1; n <= concludeTries; n++ {
		o := order{Instance: a.there.Instance}
		if n == concludeTries { // any instance can wait for the stops
			o.Instance = ""
		}
		if got, err = a.arriveThere(ctx, o); err != nil || got.Instance == o.Instance || o.Instance == "" {
			break
		}
	}
	if got.Data == "" {
		if got = a.there; got.Instance != "" {
			got.Warnings = append(got.Warnings, "it is not known whether every copy is whole, because instance "+got.Instance+
				" did not compare the clusters after the decision: `lockstep status` names records that have stayed behind")
		}
	}
	a.sumUp(got, true)
	return err
}

// giveUp tries until the ledger has a decision. That may be POINTED, if its write has landed without an answer (W8).
func (a *attempt) giveUp(ctx context.Context, cause error) {
	why := cause.Error()
	if ctx.Err() != nil {
		why = "instance " + a.s.ID + " was shut down"
	}
	for {
		try, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Second)
		err := a.s.abandon(try, a.m.Mirror, a.st.Attempt, why)
		cancel()
		if err == nil || !backoff.Sleep(ctx, switchover.RetryPause) {
			return
		}
		a.note(func(r *switchover.Report) {
			r.Why = fmt.Sprintf("%s. The ledger can't be written, so the fronts stay shut (docs/how-to/switch.md, \"The front stays shut\"): %v", why, err)
		})
	}
}

func (a *attempt) drive(ctx context.Context) error {
	if a.s.Paired() && !a.req.SourceLost {
		defer a.beginSeating(ctx)()
		if err := a.step("seat", func() error { return a.seat(ctx) }); err != nil {
			return err
		}
	}
	if err := a.step("arm", func() (err error) {
		ctx, cancel := context.WithTimeout(ctx, switchover.ArmLimit)
		defer cancel()
		if !a.req.SourceLost {
			a.peer = a.peer.forAttempt(ctx, a.m)
		}
		if err := a.announce(ctx); err != nil {
			return err
		}
		a.armed, err = a.spread(ctx)
		return err
	}); err != nil {
		return err
	}
	limit := a.req.MaxPause()
	if a.req.SourceLost {
		limit, a.members.Warnings = longestPause, a.s.skippingAfterLoss(a.m.Mirror)
		a.s.clearSeats(ctx)
	} else if err := a.step("transactions", func() error { return a.awaitTransactions(ctx, limit) }); err != nil {
		return err
	} else if err := a.step("prepare", func() error { return a.prepare(ctx) }); err != nil {
		return err
	}
	a.fenced = time.Now()
	a.deadline = a.fenced.Add(limit)
	ctx, cancel := context.WithDeadline(ctx, a.deadline)
	defer cancel()
	err := a.behindFence(ctx)
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		if a.escort != nil { // the step that had no time left is not to blame
			err = cmp.Or(a.escort.slow, err)
		}
		return fmt.Errorf("clients would have waited longer than %v (--max-pause): %w%s", limit, err, a.backlogBefore())
	}
	return err
}

func (a *attempt) behindFence(ctx context.Context) error {
	var touched *ledger.Touched
	if err := a.step("fence", func() error {
		if err := a.advance(ctx); err != nil {
			return err
		}
		fenced, err := a.spread(ctx)
		if a.survey != nil {
			touched = fenced.since(a.armed)
		}
		return err
	}); err != nil {
		return err
	}
	var got arrived
	from, _ := a.clusters()
	final := a.s.finalEnds(a.m, from, a.without())
	final.goOnFrom(a.survey, touched, a.s.View)
	both, shared := errgroup.WithContext(ctx)
	both.Go(func() (err error) { a.handover, err = a.handOver(shared, final); return err })
	both.Go(func() (err error) { got, err = a.arrive(shared, final, touched); return err })
	both.Go(func() (err error) { a.along, err = a.escort.bringAlong(shared); return err })
	var look *seating.Look
	both.Go(func() (err error) { look, err = a.lookAtMembers(shared); return err })
	err := both.Wait()
	if err == nil && a.seats != nil {
		err = a.step("members", func() error { return a.finishSeats(ctx, look, got) })
	}
	raise := max(a.st.Raise, got.raise, a.along.raise)
	if err == nil && a.s.Paired() {
		raise = max(a.unfollowed(ctx), a.along.raise, a.req.joint.raise)
	}
	if a.sumUp(got, err == nil); err != nil {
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

// sumUp puts what the steps behind the fence have found into the report. done says that none has failed.
func (a *attempt) sumUp(got arrived, done bool) {
	if got.Warnings = slices.Concat(got.Warnings, a.along.Warnings, a.behind.warnings); len(a.along.Warnings) > 0 {
		got.Data = cmp.Or(got.Facts, got.Data)
	}
	if a.behind.found {
		got.Data = got.besideZeroLoss(sinceClientsLeft)
		got.Facts = got.Data
	}
	if done {
		a.handover.tell(&got)
		got.Warnings = append(got.Warnings, a.members.Warnings...)
	}
	a.note(func(r *switchover.Report) {
		r.Writers, r.Data, r.Warnings, r.ZeroLoss, r.ZeroLossText = got.Writers, got.Data, got.Warnings, got.zeroLoss, got.zeroLossText
	})
}

// prepare has the side that clients go to prepare its stops, and complete the survey.
func (a *attempt) prepare(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, switchover.ArmLimit)
	defer cancel()
	if a.req.Back {
		_, err = a.tell(ctx, order{Arrive: true, Without: a.without()})
	} else if err = a.s.prepare(ctx, a.m, a.st, a.without()); err == nil && a.survey != nil {
		a.survey = a.s.surveyArrival(ctx, a.m, a.st, a.survey.ends)
	}
	return err
}

// arrive makes the side that clients go to complete.
func (a *attempt) arrive(ctx context.Context, final *finalEnds, touched *ledger.Touched) (got arrived, err error) {
	o := order{Force: a.req.Force, Without: a.without(), Foretold: a.foretold(), Touched: touched}
	switch {
	case !a.req.Back:
		a.arrival, err = a.s.arrive(ctx, a.m, a.st, o, final, a.step)
		return a.arrival.toldUnless(err), err
	case a.peer == nil:
		return a.returnAtOnce(ctx)
	}
	a.note(func(r *switchover.Report) { r.Doing = "catch up" })
	a.there, err = a.arriveThere(ctx, o)
	return a.there, err
}

// arriveThere has the peer do its part of the arrival in the present state.
func (a *attempt) arriveThere(ctx context.Context, o order) (arrived, error) {
	o.Arrive = true
	answer, err := a.tell(ctx, o)
	a.note(func(r *switchover.Report) { r.Steps = append(r.Steps, answer.Steps...) })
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
	return a.store(ctx, next)
}

func (a *attempt) store(ctx context.Context, next ledger.Switch) error {
	if err := a.s.Store(ctx, a.m.Mirror, next); err != nil {
		return err
	}
	a.st = next
	return nil
}

// spread waits until the state is in effect everywhere. The peer comes last, because requests that the fronts have
// passed on may still be on their way through it.
func (a *attempt) spread(ctx context.Context) (all watched, _ error) {
	switch {
	case a.req.SourceLost:
		a.callFronts(ctx, a.st)
		return all, ctx.Err()
	case !a.s.Paired(): // otherwise the fronts obey the peer's ledger
		if err := a.s.acknowledged(ctx, a.m.Mirror, a.st); err != nil {
			return all, err
		}
		all.join(a.s.watchedAt(a.m.Mirror, a.st))
	}
	there, err := a.tell(ctx, order{})
	if a.peer != nil {
		all.join(there.Watched)
	}
	return all, err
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
	a.note(func(r *switchover.Report) { r.Doing = name })
	began := time.Now()
	if err := f(); err != nil {
		return err
	}
	a.note(func(r *switchover.Report) {
		r.Steps = append(r.Steps, switchover.Step{Name: name, Millis: time.Since(began).Milliseconds()})
	})
	return nil
}

func (a *attempt) note(f func(*switchover.Report)) {
	a.mu.Lock()
	defer a.mu.Unlock()
	f(&a.report)
}
