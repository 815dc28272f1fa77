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

// longestPause is the upper limit of --max-pause. It is also the time limit of a switch from a lost source, whose clients have no cluster
// to return to.
const longestPause = 10 * time.Minute

// attempt is one try of a switch, run by the instance that received the command. It takes the switch from the state ARMED to the decision,
// which is the ledger write that either moves the clients or gives the switch up.
type attempt struct {
	attemptProgress
	s        *switchLeader
	m        *switchover.Mirror
	req      request
	from, to attemptCluster
	// Each state of the switch is first stored in one cluster's ledger. The field other represents the remaining cluster, which may be the
	// one that the clients leave or the one that they move to.
	other otherCluster
	// copyRequest holds the options for completing the copy. They come from the operator's request, the gates and the fronts.
	copyRequest followRequest
	st          ledger.Switch // the newest state that the attempt has stored

	fencedAt  time.Time // when the state FENCED began
	deadline  time.Time // the time limit for the states FENCED and HELD
	decidedAt time.Time
	failover  *switchFailover // failover is nil unless the clients move to the cluster whose ledger decides the switch.
	// If the clients move to the cluster in the field other, peerResult is that cluster's response to the request to complete its copy.
	peerResult failoverResult
	// siblingsResult is the result of moving the clients' group offsets in topics that belong to other mirrors or waves.
	siblingsResult failoverResult
	// membersResult has the warnings about consumer groups that get no seats, so that their consumers lose their partitions.
	membersResult failoverResult
	seats         *seating.Mover // nil unless the switch is planned and the installation has two sites
	unmirrored    unmirroredReturn
	prefetched    *prefetchedProducers
	armedWrites   trackedWrites
	// preFence holds the log ends that were read before the state FENCED. It is nil unless all transactions had ended by then.
	preFence    *preFenceEnds
	handover    txnHandover
	silent      []string             // the instances whose fronts have not responded to a switch with --lost
	siblings    *siblingWaves        // nil unless the mirror's source has other mirrors
	waveReports []*switchover.Report // waveReports has the reports of the other waves that a switch with --lost moves too.
	// noMoveNote is the ledger note that says that a switch with --lost has moved no client. [otherSite.arm] sets it.
	noMoveNote *ledger.Note
	// unmovedTxnIDs are the transactional ids that are used only by the clients of other mirrors and waves. This switch doesn't move those
	// ids.
	unmovedTxnIDs map[string]bool
	// returning is true if the clients go back to a cluster that they may have used before this switch. It is computed only if both
	// clusters have a ledger, and is false otherwise.
	returning bool
}

// attemptProgress holds the report of a running switch behind a mutex, so that the switch's steps can update the report while the admin API
// reads it.
type attemptProgress struct {
	mu     sync.Mutex
	report switchover.Report
}

// begin checks a request, stores the first state of a new attempt, and starts the attempt in the background. It does not wait for the
// attempt to end.
func (s *switchLeader) begin(ctx context.Context, r request) (*switchover.Report, error) {
	m, err := s.Mirror(r.Mirror)
	switch {
	case err != nil:
		return nil, err
	case r.Lost && r.To != s.Cluster:
		// The clients go back to the source, because the destination is lost. This installation's only ledger is on the destination, so the
		// switch can't be stored.
		return s.fronts.OpenWithoutLedger(ctx, r.Move)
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
		from:  attemptCluster{p.other, epoch.SideSource, p.m.Source},
		to:    attemptCluster{leaderSteps{}, epoch.SideDestination, p.m.Destination},
	}
	if r.To != s.Cluster {
		a.from, a.to = a.to, a.from
	}
	a.report = switchover.Report{
		Mirror:    r.Mirror,
		Attempt:   p.st.Attempt,
		State:     p.st.State(),
		Back:      p.check.Back,
		Direction: s.Direction(),
		By:        r.By,
		At:        time.Now().UTC(),
		Check:     p.check,
	}

	if g := switchover.Obstacle(p.check.Gates, r.Force); g != nil {
		a.report.Outcome = switchover.Refused
		a.report.Why = g.Text
		a.report.Commands = g.Commands
		return &a.report, nil
	}
	if left := s.WavesLeft(r.Move); len(left) > 0 {
		cause, remedy := s.DescribeRemaining(left)
		p.check.Gates = append(p.check.Gates, switchover.Warn("waves", cause+", so the move is not over", remedy))
	}

	// The cluster that the clients move to needs the gates' findings: the broken partitions, and the topics that were created again.
	for _, g := range p.check.Gates {
		a.copyRequest.Skipped = append(a.copyRequest.Skipped, g.Broken...)
		a.copyRequest.WarnedRecreated = append(a.copyRequest.WarnedRecreated, g.Replaced...)
	}
	a.copyRequest.Force = r.Force
	a.copyRequest.Skipped = slices.Compact(slices.Sorted(slices.Values(a.copyRequest.Skipped)))

	// If the attempt is still in its first state after LimitMillis, any instance gives it up (W12).
	a.st.By = r.By
	a.st.LimitMillis = switchover.ArmTimeout.Milliseconds()
	if !r.Lost {
		a.prefetched = a.prefetchProducers(ctx)
		a.st.LimitMillis = (switchover.ArmTimeout + r.MaxPause).Milliseconds()
	}
	if err := a.other.arm(ctx, a, p); err != nil {
		return nil, switchover.Unavailable(err)
	}
	err = a.storeEvictionNote(ctx)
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
	case <-ctx.Done(): // runUpkeep will give the stored attempt up
		return nil, switchover.Unavailable(ctx.Err())
	}
	s.mu.Lock()
	s.newestAttempts[r.Mirror] = a
	s.mu.Unlock()
	return s.report(r.Mirror)
}

// bringsClients reports whether two things are true: r requests a switch to this cluster, and the clients are on the source with no switch
// under way.
func (s *switchLeader) bringsClients(r request) bool {
	st := s.State(r.Mirror)
	return st.Settled() && st.Side == epoch.SideSource && r.To == s.Cluster
}

// warmUp does a planned switch's slow preparations before the gates are checked, so that clients don't wait for them. It tests the clients'
// swapped logins, connects to the brokers, and makes the mirror look for new topics.
func (s *switchLeader) warmUp(ctx context.Context, r request, m *switchover.Mirror) (err error) {
	var clients []*kgo.Client
	for h := range s.Ledgers {
		if m, err := h.Mirror(r.Mirror); err == nil {
			clients = append(clients, m.Source, m.Destination)
		}
	}
	if m.RetestLogins != nil && s.bringsClients(r) && !r.Force {
		err = m.RetestLogins(ctx)
	}
	ask.Connect(ctx, clients...)
	if err == nil && s.bringsClients(r) {
		s.Control.DiscoverNewTopics(ctx, r.Mirror) // if a topic is still missing afterwards, the gates report it
	}
	return err
}

// abandon gives up one attempt at a switch. It returns nil when the ledger shows that the attempt has ended, whether or not the clients
// have moved.
//
// This ledger may hold only a copy of a switch that runs from the other cluster's ledger. Such a switch can't be given up here. If a
// separate Lockstep installation runs that switch, abandon returns an error that says where to cancel it.
func (s *switchLeader) abandon(ctx context.Context, mirror string, attempt int64, why string) error {
	for {
		st := s.State(mirror)
		switch {
		case st.Attempt != attempt || st.Settled():
			return nil // A later attempt has begun, or this attempt has moved the clients or been given up.
		case st.Leader != "" && !s.IsForeign(st):
			return nil // A later switch from the other site has overwritten this attempt's state in the ledger.
		case st.Leader != "":
			return errors.New("the Lockstep in front of the source decides this switch: cancel it there")
		}
		if err := s.giveUp(ctx, mirror, st, why); !errors.Is(err, ledger.ErrOvertaken) {
			return err
		}
	}
}

// run runs an attempt, from its first state until its report is stored.
func (a *attempt) run(ctx context.Context) {
	number := a.st.Attempt
	var err error
	var keeping sync.WaitGroup
	defer keeping.Wait()
	undecided, decide := context.WithCancel(ctx)
	a.storeNoMoveNote(ctx)
	if a.seats != nil {
		keeping.Go(func() { a.keepSeats(ctx, undecided) })
	}
	a.beginLostWaves(ctx)

	// Run the switch's steps, and cancel them at once if another instance gives the attempt up or replaces it. A switch with --lost has no
	// steps if the ledger already shows the clients on this cluster: its first state is then final.
	if !a.st.Settled() {
		a.s.While(ctx, a.m.Mirror, func(st ledger.Switch) bool {
			return st.Attempt == number && !st.Settled() && st.Leader == ""
		}, func(ctx context.Context) {
			err = a.runSteps(ctx)
		})
	}
	if err != nil {
		a.giveUp(ctx, err)
	}

	a.decidedAt = time.Now()
	decide()
	a.conclude(ctx)
	a.awaitWaves(ctx)
	a.finish(ctx)
}

// runSteps runs the attempt's steps up to the ledger write that moves the clients. internal/switchover/README.md explains the steps.
func (a *attempt) runSteps(ctx context.Context) (err error) {
	step := func(name string, f func(context.Context) error) { // after a step has failed, all later steps are skipped
		if err == nil {
			err = a.runStep(ctx, name, f)
		}
	}

	// ARMED: the clients are still working, so as much as possible is done now, before they have to wait.
	if a.seats != nil {
		step("seat", a.createSeats)
	}
	step("arm", a.arm)
	limit := longestPause
	if !a.req.Lost {
		limit = a.req.MaxPause
		step("transactions", a.awaitTransactions)
		step("prepare", a.prepare)
	} else if err == nil {
		a.membersResult.Warnings = a.s.skippingWarnings(a.m.Mirror)
		a.s.clearSeats(ctx)
	}
	if err != nil {
		return err
	}

	// FENCED: the clients wait, while the missing data is copied to the cluster that they move to.
	a.fencedAt = time.Now()
	a.deadline = a.fencedAt.Add(limit)
	ctx, cancel := context.WithDeadline(ctx, a.deadline)
	defer cancel()
	step("fence", a.fence)
	if err != nil {
		return a.explainTimeout(ctx, limit, err)
	}

	// Four tasks run concurrently: completing the copy, moving the transactional ids, moving the group offsets in other mirrors' topics,
	// and reading the groups' members. The first task to fail cancels the others.
	var got failoverResult
	var groups *seating.GroupSnapshot
	final := a.s.newEndsReader(a.m, a.from.client, a.copyRequest.Skipped)
	final.reusePreFence(a.preFence, a.copyRequest.Touched, a.s.View)
	all, shared := errgroup.WithContext(ctx)
	all.Go(func() (err error) {
		got, err = a.to.completeCopy(shared, a, final)
		return err
	})
	all.Go(func() (err error) {
		a.handover, err = a.handOverTxns(shared, final)
		return err
	})
	all.Go(func() (err error) {
		a.siblingsResult, err = a.siblings.syncInputs(shared)
		return err
	})
	all.Go(func() (err error) {
		groups, err = a.describeGroups(shared)
		return err
	})
	err = all.Wait()
	if a.seats != nil {
		step("members", func(ctx context.Context) error { return a.finishSeats(ctx, groups, got) })
	}

	// Clients ignore metadata whose leader epochs are lower than the epochs that they have already seen. So the fronts may have to raise
	// the leader epochs (W11).
	raise := max(got.raise, a.siblingsResult.raise)
	if err == nil {
		raise = max(raise, a.other.epochRaise(ctx, a))
	}
	a.reportResult(got, err == nil)

	// In the state HELD, neither cluster accepts writes. In the next state, POINTED, the clients continue on the new cluster.
	step("point", func(ctx context.Context) error {
		if err := a.from.enterHeld(ctx, a, got.Topics); err != nil {
			return err
		}
		a.st.Raise = raise
		return a.advance(ctx)
	})
	return a.explainTimeout(ctx, limit, err)
}

// arm waits until every instance has put the state ARMED into effect.
func (a *attempt) arm(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, switchover.ArmTimeout)
	defer cancel()
	err = a.announceGroups(ctx)
	if err == nil {
		a.armedWrites, err = a.propagateState(ctx)
	}
	return err
}

// prepare does work in the state ARMED, so that clients wait less later. On the cluster that the clients move to, it stores each
// partition's failover command, which is not carried out yet. It also finds the topics that are completely copied and get no writes.
func (a *attempt) prepare(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, switchover.ArmTimeout)
	defer cancel()
	return a.to.prepare(ctx, a)
}

// fence stores the state FENCED, and waits until every instance has put that state into effect. Only then is it safe to read the source's
// log end offsets, because until then a client's write may still be appended (W7). A switch from a lost source waits only briefly, and
// ignores instances that have no front.
func (a *attempt) fence(ctx context.Context) error {
	if err := a.advance(ctx); err != nil {
		return err
	}
	fenced, err := a.propagateState(ctx)
	if a.preFence != nil {
		a.copyRequest.Touched = fenced.touchedSince(a.armedWrites)
	}
	return err
}

// explainTimeout adds an explanation to err if the clients' pause has exceeded its time limit. Otherwise it returns err, which may be nil,
// unchanged.
func (a *attempt) explainTimeout(pause context.Context, limit time.Duration, err error) error {
	if err == nil || !errors.Is(pause.Err(), context.DeadlineExceeded) {
		return err
	}
	if a.siblings != nil {
		// The moving clients may read other mirrors' topics, whose copies must catch up too. If that used up the time, report it as the
		// cause.
		err = cmp.Or(a.siblings.slowErr, err)
	}
	return fmt.Errorf("clients would have waited longer than %v (--max-pause): %w%s", limit, err, a.backlogHint())
}

// giveUp abandons this switch. It retries until the ledger shows that the switch has ended. The clients may have moved nevertheless,
// because an earlier write of the state POINTED may have succeeded although its response was lost (W8).
func (a *attempt) giveUp(ctx context.Context, cause error) {
	why := cause.Error()
	a.updateReport(func(r *switchover.Report) { r.Commands.Add(problem.CommandsOf(cause)...) })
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
		a.updateReport(func(r *switchover.Report) {
			r.Why = fmt.Sprintf("%s. The ledger can't be written, so the fronts stay shut (docs/how-to/switch.md, "+
				"\"The front stays shut\"): %v", why, err)
		})
	}
}

// conclude waits for the partitions that fail over after the clients have moved, so that every partition is usable when the command
// returns.
func (a *attempt) conclude(ctx context.Context) {
	st := a.s.State(a.m.Mirror)
	switch {
	case st.Attempt != a.st.Attempt || st.Leader != "":
		// A later switch, stored in this ledger or copied from the other cluster's ledger, has overwritten this switch's state.
		return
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

// reportResult updates the switch's report with the data and the warnings that the steps have produced. done is true if no step has failed.
func (a *attempt) reportResult(got failoverResult, done bool) {
	got.Warnings = slices.Concat(got.Warnings, a.siblingsResult.Warnings, a.unmirrored.warnings)
	if len(a.siblingsResult.Warnings) > 0 {
		got.Data = cmp.Or(got.Facts, got.Data)
	}
	if a.unmirrored.found {
		got.Data = got.withZeroLossText(sinceClientsLeft)
		got.Facts = got.Data
	}
	if done {
		a.handover.addTo(&got)
		got.Warnings = append(got.Warnings, a.membersResult.Warnings...)
	}
	a.updateReport(func(r *switchover.Report) {
		r.Writers = got.Writers
		r.Data = got.Data
		r.Warnings = got.Warnings
		r.ZeroLoss = got.zeroLoss
		r.ZeroLossText = got.zeroLossText
		r.Commands.Add(slices.Concat(got.Commands, a.siblingsResult.Commands)...)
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

// propagateState waits until every instance has put the switch's current state into effect, and then sends the state to the other cluster.
//
// The order matters if that cluster has a Lockstep proxy of its own, through which the fronts forward requests. The fronts' last requests
// must have passed through that proxy before it gets the new state.
func (a *attempt) propagateState(ctx context.Context) (all trackedWrites, _ error) {
	if a.req.Lost {
		a.awaitFrontsBriefly(ctx, a.st)
		return all, ctx.Err()
	}

	// With a single ledger, the fronts acknowledge the state in that ledger, so wait for them here. With two sites, the fronts use the
	// ledger of the cluster that the clients leave. The call of sendState below then includes the wait.
	if a.s.frontsLeader() == a.s {
		if err := a.s.awaitAcks(ctx, a.m.Mirror, a.st); err != nil {
			return all, err
		}
		all.join(a.s.readTrackedWrites(a.m.Mirror, a.st))
	}
	there, err := a.sendState(ctx, followRequest{})
	all.join(there.TrackedWrites)
	return all, err
}

// runStep runs f as the step called name. If f succeeds, runStep adds the step's duration to the report.
func (p *attemptProgress) runStep(ctx context.Context, name string, f func(context.Context) error) error {
	p.updateReport(func(r *switchover.Report) { r.CurrentStep = name })
	began := time.Now()
	if err := f(ctx); err != nil {
		return err
	}
	p.updateReport(func(r *switchover.Report) {
		r.Steps = append(r.Steps, switchover.Step{Name: name, Millis: time.Since(began).Milliseconds()})
	})
	return nil
}

func (p *attemptProgress) updateReport(f func(*switchover.Report)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f(&p.report)
}
