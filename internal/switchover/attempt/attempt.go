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
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/members/seating"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
)

// longestPause bounds --max-pause. It also is the limit of a switch from a lost source, whose clients
// have nothing to return to.
const longestPause = 10 * time.Minute

// attempt drives one try of a switch from ARMED to its decision, which is the ledger write that moves the clients or gives up.
type attempt struct {
	progress
	s        *leader
	m        *switchover.Mirror
	req      request
	from, to side
	other    otherSide     // it is one of the two
	orders   order         // what the request, the gates and the fronts say about the arrival
	st       ledger.Switch // the newest state that the attempt has stored

	fenced   time.Time // when the fence began
	deadline time.Time // of the states behind the fence
	decided  time.Time
	arrival  *arrival      // nil unless the clients come here
	there    arrived       // what the other side has answered instead
	along    arrived       // what the escort has found
	members  arrived       // the warnings about groups that move without their members
	seats    *seating.Move // nil unless the attempt is planned, and at two sites
	behind   unfollowed
	ahead    *producersAhead
	armed    watched
	survey   *survey // nil unless all transactions have ended before it
	handover handover
	silent   []string             // see acks.go
	escort   *escort              // nil unless the mirror's source has other mirrors
	waves    []*switchover.Report // of the attempts that it takes along
	staying  *ledger.Note         // see [otherHalf.arm]
	// bystanders are the transactional ids that only their clients use.
	bystanders map[string]bool
	returning  bool // the clients have been on the destination before; only two ledgers tell that
}

// progress is an attempt's report while it runs.
type progress struct {
	mu     sync.Mutex
	report switchover.Report
}

// begin checks a request, stores the first state of its attempt, and has the attempt run. It does not wait for the end.
func (s *leader) begin(ctx context.Context, r request) (*switchover.Report, error) {
	m, err := s.Mirror(r.Mirror)
	switch {
	case err != nil:
		return nil, err
	case r.Lost && r.To != s.Cluster:
		// The lost cluster has the only ledger, so none is left that could decide.
		return s.fronts.OpenUnread(ctx, r.Move)
	case !r.Lost:
		if err := s.warmUp(ctx, r, m); err != nil {
			return nil, switchover.Unavailable(err)
		}
	}

	p, err := s.planToArm(ctx, r)
	if err != nil {
		return nil, err
	}
	a := &attempt{
		s:     s,
		m:     p.m,
		req:   r,
		other: p.other,
		from:  side{p.other, epoch.SideSource, p.m.Source},
		to:    side{own{}, epoch.SideDestination, p.m.Destination},
	}
	if r.To != s.Cluster {
		a.from, a.to = a.to, a.from
	}
	a.report = switchover.Report{
		Mirror:  r.Mirror,
		Attempt: p.st.Attempt,
		State:   p.st.State(),
		Back:    p.check.Back,
		Way:     s.Way(),
		By:      r.By,
		At:      time.Now().UTC(),
		Check:   p.check,
	}

	if g := switchover.Obstacle(p.check.Gates, r.Force); g != nil {
		a.report.Outcome = switchover.Refused
		a.report.Why = g.Text
		a.report.Commands = g.Commands
		return &a.report, nil
	}
	if left := s.WavesLeft(r.Move); len(left) > 0 {
		cause, remedy := s.Remain(left)
		p.check.Gates = append(p.check.Gates, switchover.Warn("waves", cause+", so the move is not over", remedy))
	}

	// The cluster that clients go to must know what the gates have found.
	for _, g := range p.check.Gates {
		a.orders.Without = append(a.orders.Without, g.Broken...)
		a.orders.Foretold = append(a.orders.Foretold, g.Replaced...)
	}
	a.orders.Force = r.Force
	a.orders.Without = slices.Compact(slices.Sorted(slices.Values(a.orders.Without)))

	// If the attempt is still in its first state after LimitMillis, any instance gives it up (W12).
	a.st.By = r.By
	a.st.LimitMillis = switchover.ArmLimit.Milliseconds()
	if !r.Lost {
		a.ahead = a.readProducersAhead(ctx)
		a.st.LimitMillis = (switchover.ArmLimit + r.MaxPause).Milliseconds()
	}
	if err := a.other.arm(ctx, a, p); err != nil {
		return nil, switchover.Unavailable(err)
	}
	err = a.noteFailover(ctx)
	if err != nil {
		return nil, switchover.Unavailable(err)
	}

	a.report.Attempt = a.st.Attempt
	a.report.Outcome = switchover.Running
	if err := s.Store(ctx, r.Mirror, a.st); err != nil {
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
	return st.Settled() && st.Side == epoch.SideSource && r.To == s.Cluster
}

// warmUp does what a planned switch needs before its check, while no application waits yet.
func (s *leader) warmUp(ctx context.Context, r request, m *switchover.Mirror) (err error) {
	var clients []*kgo.Client
	for h := range s.Ledgers {
		if m, err := h.Mirror(r.Mirror); err == nil {
			clients = append(clients, m.Source, m.Destination)
		}
	}
	if m.RenewProofs != nil && s.awaitsClients(r) && !r.Force {
		err = m.RenewProofs(ctx)
	}
	ask.Connect(ctx, clients...)
	if err == nil && s.awaitsClients(r) {
		s.Control.LookAtSource(ctx, r.Mirror) // the gates name a topic that is still missing afterwards
	}
	return err
}

// abandon gives an attempt up. It returns nil when the ledger shows that the attempt has ended, one way or the other.
//
// A state with a Leader is a copy of what the other cluster's ledger has decided, so it can't be given up here. It is Foreign if a
// separate installation serves that ledger.
func (s *leader) abandon(ctx context.Context, mirror string, attempt int64, why string) error {
	for {
		st := s.State(mirror)
		switch {
		case st.Attempt != attempt || st.Settled():
			return nil // A later attempt has begun, or this one has moved the clients or been given up.
		case st.Leader != "" && !s.Foreign(st):
			return nil // A copy of the other site's later state has replaced the attempt.
		case st.Leader != "":
			return errors.New("the Lockstep in front of the source decides this switch: cancel it there")
		}
		if err := s.giveUp(ctx, mirror, st, why); !errors.Is(err, ledger.ErrOvertaken) {
			return err
		}
	}
}

// run takes an attempt from its first state to its report.
func (a *attempt) run(ctx context.Context) {
	number := a.st.Attempt
	var err error
	var keeping sync.WaitGroup
	defer keeping.Wait()
	undecided, decide := context.WithCancel(ctx)
	a.noteStaying(ctx)
	if a.seats != nil {
		keeping.Go(func() { a.keepSeats(ctx, undecided) })
	}
	a.loseWaves(ctx)

	// The steps end at once if the attempt is given up or replaced elsewhere. An attempt that begins settled has no steps.
	if !a.st.Settled() {
		a.s.While(ctx, a.m.Mirror, func(st ledger.Switch) bool {
			return st.Attempt == number && !st.Settled() && st.Leader == ""
		}, func(ctx context.Context) {
			err = a.drive(ctx)
		})
	}
	if err != nil {
		a.giveUp(ctx, err)
	}

	a.decided = time.Now()
	decide()
	a.conclude(ctx)
	a.awaitWaves(ctx)
	a.finish(ctx)
}

// drive takes the steps up to the decision. internal/switchover/README.md explains them.
func (a *attempt) drive(ctx context.Context) (err error) {
	step := func(name string, f func(context.Context) error) { // none follows one that has failed
		if err == nil {
			err = a.step(ctx, name, f)
		}
	}

	// ARMED: the clients still work, so all is done now that can be done ahead.
	if a.seats != nil {
		step("seat", a.seat)
	}
	step("arm", a.arm)
	limit := longestPause
	if !a.req.Lost {
		limit = a.req.MaxPause
		step("transactions", a.awaitTransactions)
		step("prepare", a.prepare)
	} else if err == nil {
		a.members.Warnings = a.s.skippingAfterLoss(a.m.Mirror)
		a.s.clearSeats(ctx)
	}
	if err != nil {
		return err
	}

	// FENCED: the clients wait, while the cluster that they go to gets all that it lacks.
	a.fenced = time.Now()
	a.deadline = a.fenced.Add(limit)
	ctx, cancel := context.WithDeadline(ctx, a.deadline)
	defer cancel()
	step("fence", a.fence)
	if err != nil {
		return a.overdue(ctx, limit, err)
	}

	// The four goroutines run side by side, and the first error ends the others.
	var got arrived
	var look *seating.Look
	final := a.s.finalEnds(a.m, a.from.client, a.orders.Without)
	final.goOnFrom(a.survey, a.orders.Touched, a.s.View)
	all, shared := errgroup.WithContext(ctx)
	all.Go(func() (err error) {
		got, err = a.to.arrive(shared, a, final)
		return err
	})
	all.Go(func() (err error) {
		a.handover, err = a.handOver(shared, final)
		return err
	})
	all.Go(func() (err error) {
		a.along, err = a.escort.bringAlong(shared)
		return err
	})
	all.Go(func() (err error) {
		look, err = a.lookAtMembers(shared)
		return err
	})
	err = all.Wait()
	if a.seats != nil {
		step("members", func(ctx context.Context) error { return a.finishSeats(ctx, look, got) })
	}

	// Clients ignore metadata with lower leader epochs than they have seen, so the fronts may have to raise them (W11).
	raise := max(got.raise, a.along.raise)
	if err == nil {
		raise = max(raise, a.other.raise(ctx, a))
	}
	a.sumUp(got, err == nil)

	// HELD, then POINTED: neither cluster takes writes, and then the clients go on at the other one.
	step("point", func(ctx context.Context) error {
		if err := a.from.hold(ctx, a, got.Topics); err != nil {
			return err
		}
		a.st.Raise = raise
		return a.advance(ctx)
	})
	return a.overdue(ctx, limit, err)
}

// arm waits until ARMED is in effect everywhere.
func (a *attempt) arm(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, switchover.ArmLimit)
	defer cancel()
	err = a.announce(ctx)
	if err == nil {
		a.armed, err = a.spread(ctx)
	}
	return err
}

// prepare has the cluster that clients go to prepare its stops, and complete the survey.
func (a *attempt) prepare(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, switchover.ArmLimit)
	defer cancel()
	return a.to.prepare(ctx, a)
}

// fence stores FENCED, and waits until every instance has put it into effect. If the source's ends were read earlier, a write could
// land behind them (W7). A switch from a lost source waits only a moment, and only for the fronts.
func (a *attempt) fence(ctx context.Context) error {
	if err := a.advance(ctx); err != nil {
		return err
	}
	fenced, err := a.spread(ctx)
	if a.survey != nil {
		a.orders.Touched = fenced.since(a.armed)
	}
	return err
}

// overdue returns an error, which may be nil, and says so if the end of the pause has caused it.
func (a *attempt) overdue(pause context.Context, limit time.Duration, err error) error {
	if err == nil || !errors.Is(pause.Err(), context.DeadlineExceeded) {
		return err
	}
	if a.escort != nil { // the step that had no time left is not to blame
		err = cmp.Or(a.escort.slow, err)
	}
	return fmt.Errorf("clients would have waited longer than %v (--max-pause): %w%s", limit, err, a.backlogBefore())
}

// giveUp tries until the ledger has a decision. That may be POINTED, if its write has landed without an answer (W8).
func (a *attempt) giveUp(ctx context.Context, cause error) {
	why := cause.Error()
	a.note(func(r *switchover.Report) { r.Commands.Add(problem.CommandsOf(cause)...) })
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
			r.Why = fmt.Sprintf("%s. The ledger can't be written, so the fronts stay shut (docs/how-to/switch.md, "+
				"\"The front stays shut\"): %v", why, err)
		})
	}
}

// conclude waits for the stops that follow a decision for the other cluster, so that all works when the command ends.
func (a *attempt) conclude(ctx context.Context) {
	st := a.s.State(a.m.Mirror)
	switch {
	case st.Attempt != a.st.Attempt || st.Leader != "":
		return // A later attempt, or a copy of the other ledger's state, has replaced this attempt.
	case outcome(st) != switchover.Switched:
		return // The clients have not moved.
	}

	a.st = st
	a.s.While(ctx, a.m.Mirror, func(now ledger.Switch) bool {
		return now.Attempt == st.Attempt && now.Side == st.Side
	}, func(ctx context.Context) {
		a.to.conclude(ctx, a)
	})
}

// sumUp puts what the steps behind the fence have found into the report. done says that none has failed.
func (a *attempt) sumUp(got arrived, done bool) {
	got.Warnings = slices.Concat(got.Warnings, a.along.Warnings, a.behind.warnings)
	if len(a.along.Warnings) > 0 {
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
		r.Writers = got.Writers
		r.Data = got.Data
		r.Warnings = got.Warnings
		r.ZeroLoss = got.zeroLoss
		r.ZeroLossText = got.zeroLossText
		r.Commands.Add(slices.Concat(got.Commands, a.along.Commands)...)
	})
}

// advance stores the next state.
func (a *attempt) advance(ctx context.Context) error {
	next := a.st
	next.Switch = a.st.Next()
	next.LimitMillis = time.Until(a.deadline).Milliseconds()
	return a.store(ctx, next)
}

func (a *attempt) store(ctx context.Context, next ledger.Switch) error {
	if err := a.s.Store(ctx, a.m.Mirror, next); err != nil {
		return err
	}
	a.st = next
	return nil
}

// spread waits until the state is in effect everywhere. The other side comes last, because requests that the fronts have
// passed on may still be on their way through it.
func (a *attempt) spread(ctx context.Context) (all watched, _ error) {
	if a.req.Lost {
		a.callFronts(ctx, a.st)
		return all, ctx.Err()
	}

	// With one ledger, the fronts acknowledge here. At two sites they obey the other ledger, whose half waits for them.
	if a.s.obeyed() == a.s {
		if err := a.s.acknowledged(ctx, a.m.Mirror, a.st); err != nil {
			return all, err
		}
		all.join(a.s.watchedAt(a.m.Mirror, a.st))
	}
	there, err := a.tell(ctx, order{})
	all.join(there.Watched)
	return all, err
}

// step runs one named step, and notes its duration.
func (p *progress) step(ctx context.Context, name string, f func(context.Context) error) error {
	p.note(func(r *switchover.Report) { r.Doing = name })
	began := time.Now()
	if err := f(ctx); err != nil {
		return err
	}
	p.note(func(r *switchover.Report) {
		r.Steps = append(r.Steps, switchover.Step{Name: name, Millis: time.Since(began).Milliseconds()})
	})
	return nil
}

func (p *progress) note(f func(*switchover.Report)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f(&p.report)
}
