package usercheck

import (
	"context"
	"maps"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
)

const (
	stepInterval = time.Second
	// atOnce is how many login tests run concurrently for one cluster and SASL mechanism. A test counts towards this limit only until the
	// scheduler's next tick (stepInterval), so hanging tests don't delay other tests. The timeout trialLimit still bounds the number of
	// hanging tests.
	atOnce     = 8
	trialLimit = 12 * time.Second
)

// queueKey identifies a queue of test logins that depend on the same servers: one cluster, and the issuer of one SASL mechanism's
// credentials. Each queue has its own limit on concurrent tests.
type queueKey struct {
	side      epoch.Side
	mechanism string
}

func (t *task) queueKey() queueKey {
	if a := t.account(); a != nil {
		return queueKey{t.route().side, a.Mechanism()}
	}
	return queueKey{side: t.route().side}
}

// scheduler is the state of the loop that runs the periodic tests of users' logins and of brokers' ports. It decides which tests are due,
// and publishes their results. Only the goroutine of [Checker.Run] or [Checker.Once] uses it.
type scheduler struct {
	*Checker
	table      *users.Table
	seenLogins map[needs.Login]bool
	ports      []*task
	tasks      []*task // first the tasks for ports, then for users whose clients the fronts have seen, then for the other users
	byKey      map[taskKey]*task
	missing    []needs.Login
	// for each account, the time of the last login whose outcome the scheduler has processed
	lastOutcomeAt map[*users.Account]time.Time

	next  needs.LoginReport
	stale bool // a result has changed, so the report in the field next must be rebuilt
	// request is the time of the operator's last request to repeat all tests, by the requester's clock. requestSeenAt is when the scheduler
	// noticed that request, by the local clock.
	request, requestSeenAt time.Time
}

func (p *Checker) newScheduler() *scheduler {
	r := &scheduler{Checker: p, lastOutcomeAt: map[*users.Account]time.Time{}, next: needs.LoginReport{Ways: p.listenerSettings}}
	for _, both := range p.routes {
		for _, w := range both {
			if w.Port != 0 {
				r.ports = append(r.ports, &task{attempts: []attempt{{route: w}}, result: result{state: needs.Pending}})
			}
		}
	}
	return r
}

// Run tests the logins and ports repeatedly, until ctx ends.
func (p *Checker) Run(ctx context.Context) error {
	p.newScheduler().work(ctx, false)
	return nil
}

// Once tests each login and port once, or as many as it can before ctx ends, and returns the results.
func (p *Checker) Once(ctx context.Context) *needs.LoginReport {
	r := p.newScheduler()
	r.work(ctx, true)
	r.publish()
	return p.Report()
}

// finishedTrial is the message with which a goroutine reports a finished test of a login or a port to the scheduler. It holds the task and
// the result.
type finishedTrial struct {
	*task
	got result
}

func (r *scheduler) work(ctx context.Context, once bool) {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var stepped time.Time
	var queues map[queueKey][]*task
	ends := make(chan finishedTrial)
	running := 0
	begin := func(l queueKey) {
		if len(queues[l]) == 0 {
			return
		}
		t := queues[l][0]
		queues[l] = queues[l][1:]
		t.running = true
		t.begun = time.Now()
		running++
		wg.Go(func() {
			select {
			case ends <- finishedTrial{t, r.try(ctx, t)}:
			case <-ctx.Done():
			}
		})
	}
	step := time.NewTimer(0)
	defer step.Stop()
	// A trial is one test of a login or a port. If once is set, the loop ends when every task has had a trial. Otherwise it runs until ctx
	// ends.
	for !once || r.unfinished(stepped, running) {
		select {
		case <-ctx.Done():
			return
		case <-step.C:
			stepped = time.Now()
			r.refresh(stepped, r.o.Seen(stepped))
			queues = r.dueQueues(stepped, once)
			for l := range queues {
				for range atOnce {
					begin(l)
				}
			}
			step.Reset(stepInterval)
		case e := <-ends:
			r.end(e, time.Now())
			if e.got.state != needs.Pending && !e.begun.Before(stepped) {
				// The test had a clear result, so start the next test from the same queue at once. A test without a clear result starts no
				// successor, and its queue waits for the timer. That limits the rate of tests at a dead cluster.
				begin(e.queueKey())
			}
			running--
			if running == 0 {
				r.publish()
			}
		}
	}
}

// unfinished reports whether [Checker.Once] has more to do. stepped is when the step timer last fired, or zero before the first step.
func (r *scheduler) unfinished(stepped time.Time, running int) bool {
	switch {
	case stepped.IsZero():
		return true // The first step, which plans the tasks, is still to come.
	case running > 0:
		return true // Tests are under way.
	}
	return slices.ContainsFunc(r.tasks, r.needsTrial) // A login or a port may still be waiting for its test.
}

// try runs a task's test once. It runs outside the scheduler's goroutine, so it reads only the task's fields that don't change during a
// test.
func (p *Checker) try(ctx context.Context, t *task) result {
	ctx, cancel := context.WithTimeout(ctx, trialLimit)
	defer cancel()
	if t.user == nil {
		return t.route().tryPort(ctx, p.o.Own[t.route().side])
	}
	return tryAny(ctx, t.user, t.attempts)
}

func (r *scheduler) end(e finishedTrial, now time.Time) {
	before := r.reportedResult(e.task)
	if e.account() != nil && e.got.state == needs.Failed {
		// Begin with a different login method next time. A refusal of the first method starts a back-off, which may have kept the other
		// methods from being tested.
		e.attempts = slices.Concat(e.attempts[1:], e.attempts[:1])
	}
	e.running = false
	e.tried = e.begun
	e.storeResult(e.got, now)
	if e.account() != nil && e.got.state != needs.Pending {
		r.lastOutcomeAt[e.account()] = e.account().Last().At
	}
	r.stale = r.stale || r.reportedResult(e.task) != before
}

// needsTrial reports whether the test of a login or a port has yet to run for the first time. After an operator's request to repeat all
// tests, earlier runs don't count.
func (r *scheduler) needsTrial(t *task) bool {
	return r.o.Own[t.route().side] != nil && (t.tried.IsZero() || t.tried.Before(r.requestSeenAt))
}

// reportedResult returns the result to publish for a task. If the operator has requested new tests, a success from before that request is
// reported as pending. With many users, the operator's check may stop waiting before all tests have been repeated, and it must not rely on
// old successes.
func (r *scheduler) reportedResult(t *task) result {
	if t.state == needs.Accepted && t.tried.Before(r.requestSeenAt) {
		return result{state: needs.Pending}
	}
	return t.result
}

// dueQueues returns the tests of logins and ports that are due, in one queue for each cluster and SASL mechanism. A queue begins with the
// tests that have never run, or that an operator wants repeated. The other tests follow, with the most overdue first.
func (r *scheduler) dueQueues(now time.Time, once bool) map[queueKey][]*task {
	var untested, others []*task
	for _, t := range r.tasks {
		switch {
		case t.running:
		case r.needsTrial(t):
			untested = append(untested, t)
		case !once && !t.tried.IsZero() && !now.Before(t.due):
			others = append(others, t)
		}
	}
	slices.SortStableFunc(others, func(a, b *task) int { return a.due.Compare(b.due) })
	queues := map[queueKey][]*task{}
	for _, t := range append(untested, others...) {
		queues[t.queueKey()] = append(queues[t.queueKey()], t)
	}
	return queues
}

// refresh updates the tasks and the published results. It reads the users file, the logins that fronts have seen, the operator's request to
// repeat all tests, and the outcomes of real clients' logins.
func (r *scheduler) refresh(now time.Time, seen []needs.Observations) {
	table := r.o.Users.Table()
	seenLogins := map[needs.Login]bool{}
	for _, s := range seen {
		s.Claims(r.listenerSettings, now, seenLogins)
	}
	if table != r.table {
		if digest := digestOf(table); digest != r.next.Digest {
			r.next.Digest = digest
			r.next.Since = now.UTC()
		}
	}
	if r.byKey == nil || table != r.table || !maps.Equal(seenLogins, r.seenLogins) {
		r.plan(table, seenLogins)
		r.stale = true
	}
	if requested := *r.recheckRequested.Load(); !requested.Equal(r.request) {
		r.request = requested
		r.requestSeenAt = now
		r.stale = true
	}
	r.next.Broken = ""
	if err := r.o.Users.Broken(); err != nil {
		r.next.Broken = errorText(err)
	}
	r.sampleClientLogins(now)
	r.publish()
}

// sampleClientLogins uses the outcomes of the logins that the proxy has made for real clients to update the results of the periodic login
// tests.
//
// An account may have several tests, one for each listener, and an outcome doesn't show through which listener the client came. For such an
// account, the outcome changes no result, and only makes the tests run again sooner.
func (r *scheduler) sampleClientLogins(now time.Time) {
	for _, t := range r.tasks {
		a := t.account()
		if a == nil || t.running {
			continue
		}
		if !t.clientFailedAt.IsZero() && now.Sub(t.clientFailedAt) > clientFailureTTL {
			t.clientFailedAt = time.Time{}
			r.stale = true
		}
		if t.state == needs.Accepted && now.Sub(t.begun) >= afterFailure && a.BrokeOffSince(t.begun) {
			t.due = now // a connection broke during a real client's login, and only a test can show why
		}
		last := a.Last()
		got := result{state: needs.Accepted}
		if !last.At.After(r.lastOutcomeAt[a]) {
			continue
		}
		if last.Err != nil {
			got = failed(last.Err)
			r.stale = r.stale || t.clientFailedAt.IsZero()
			t.clientFailedAt = now
		}
		if t.soleForAccount {
			r.lastOutcomeAt[a] = last.At
			r.stale = r.stale || got != t.result
			t.storeResult(got, now)
		} else if got.state != t.state && now.Sub(t.begun) >= afterFailure {
			t.due = now
		}
	}
}

func (r *scheduler) publish() {
	if !slices.ContainsFunc(r.tasks, r.needsTrial) {
		r.next.Asked = r.request
	}
	if r.stale {
		r.stale = false
		r.next.Ports, r.next.Outcomes = r.results()
	}
	if next := r.next; !reflect.DeepEqual(&next, r.report.Load()) {
		r.report.Store(&next)
	}
}

func (r *scheduler) results() (ports []needs.Port, _ []needs.Outcome) {
	var tally needs.Tally
	for _, l := range r.missing {
		for _, w := range r.routes[r.listenerSettings.Index(l)] {
			tally.Add(l, needs.Result{Side: w.side, Swap: w.Swap, State: needs.Missing, Seen: true})
		}
	}
	for _, t := range r.tasks {
		w := t.route()
		is := r.reportedResult(t)
		got := needs.Result{
			Side:  w.side,
			Swap:  w.Swap,
			State: is.state,
			Why:   is.why,
			Seen:  len(t.seenLogins) > 0,
			Felt:  t.state == needs.Failed && !t.clientFailedAt.IsZero(),
		}
		switch {
		case t.user == nil:
			ports = append(ports, needs.Port{Side: w.side, Listener: w.listener, Number: w.Port, State: is.state, Why: is.why})
		case !got.Seen:
			tally.Add(needs.Login{User: t.user.Username, Subject: t.user.Subject}, got)
		}
		for _, l := range t.seenLogins {
			tally.Add(l, got)
		}
	}
	return ports, tally.Outcomes()
}
