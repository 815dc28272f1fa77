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
	pace = time.Second
	// atOnce is how many trials a lane runs. A trial gives its place up at the next step of the pace, so those that hang hold no other
	// up, and trialLimit still bounds their number.
	atOnce     = 8
	trialLimit = 12 * time.Second
)

// lane holds the trials that depend on the same servers: a cluster, and whoever issues one mechanism's credentials.
type lane struct {
	side      epoch.Side
	mechanism string
}

func (t *task) lane() lane {
	if a := t.account(); a != nil {
		return lane{t.way().side, a.Mechanism()}
	}
	return lane{side: t.way().side}
}

// run is the state of [Prover.Run]. Only its goroutine uses it.
type run struct {
	*Prover
	table   *users.Table
	claims  map[needs.Login]bool
	ports   []*task
	tasks   []*task // the ports, the seen users, and the others
	byKey   map[taskKey]*task
	missing []needs.Login
	heard   map[*users.Account]time.Time // of each one's last outcome that is accounted for

	next           needs.LoginReport
	stale          bool      // next lacks a result
	request, again time.Time // the operator's last request by its own clock, and by this one
}

func (p *Prover) newRun() *run {
	r := &run{Prover: p, heard: map[*users.Account]time.Time{}, next: needs.LoginReport{Ways: p.told}}
	for _, both := range p.ways {
		for _, w := range both {
			if w.Port != 0 {
				r.ports = append(r.ports, &task{attempts: []attempt{{way: w}}, result: result{state: needs.Pending}})
			}
		}
	}
	return r
}

// Run makes the trials until ctx ends.
func (p *Prover) Run(ctx context.Context) error {
	p.newRun().work(ctx, false)
	return nil
}

// Once tries everything once, or as much as it can before ctx ends.
func (p *Prover) Once(ctx context.Context) *needs.LoginReport {
	r := p.newRun()
	r.work(ctx, true)
	r.publish()
	return p.Proof()
}

type ending struct {
	*task
	got result
}

func (r *run) work(ctx context.Context, once bool) {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var stepped time.Time
	var queues map[lane][]*task
	ends := make(chan ending)
	running := 0
	begin := func(l lane) {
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
			case ends <- ending{t, r.try(ctx, t)}:
			case <-ctx.Done():
			}
		})
	}
	step := time.NewTimer(0)
	defer step.Stop()
	// A trial is one test of a login or a port. With once, the loop ends when each has been tested, and otherwise only with ctx.
	for !once || r.unfinished(stepped, running) {
		select {
		case <-ctx.Done():
			return
		case <-step.C:
			stepped = time.Now()
			r.review(stepped, r.o.Seen(stepped))
			queues = r.due(stepped, once)
			for l := range queues {
				for range atOnce {
					begin(l)
				}
			}
			step.Reset(pace)
		case e := <-ends:
			r.end(e, time.Now())
			if e.got.state != needs.Pending && !e.begun.Before(stepped) { // a dead cluster is not asked any faster than the pace
				begin(e.lane())
			}
			running--
			if running == 0 {
				r.publish()
			}
		}
	}
}

// unfinished reports whether [Prover.Once] has more to do. stepped is when the step timer last fired, or zero before that.
func (r *run) unfinished(stepped time.Time, running int) bool {
	switch {
	case stepped.IsZero():
		return true // The first step, which plans the tasks, is still to come.
	case running > 0:
		return true // Trials are under way.
	}
	return slices.ContainsFunc(r.tasks, r.owed) // A login or a port may still be waiting for its trial.
}

// try reads only those fields of a task that stay as they are while it runs.
func (p *Prover) try(ctx context.Context, t *task) result {
	ctx, cancel := context.WithTimeout(ctx, trialLimit)
	defer cancel()
	if t.user == nil {
		return t.way().tryPort(ctx, p.o.Own[t.way().side])
	}
	return tryAny(ctx, t.user, t.attempts)
}

func (r *run) end(e ending, now time.Time) {
	before := r.standing(e.task)
	if e.account() != nil && e.got.state == needs.Failed { // a refusal by the first way may have held the others back
		e.attempts = slices.Concat(e.attempts[1:], e.attempts[:1])
	}
	e.running = false
	e.tried = e.begun
	e.take(e.got, now)
	if e.account() != nil && e.got.state != needs.Pending {
		r.heard[e.account()] = e.account().Last().At
	}
	r.stale = r.stale || r.standing(e.task) != before
}

// owed reports whether a task has had no trial since the start, or since the operator's request.
func (r *run) owed(t *task) bool {
	return r.o.Own[t.way().side] != nil && (t.tried.IsZero() || t.tried.Before(r.again))
}

// standing withholds a success from before the operator's request, because the trials of many users outlast the check that waits.
func (r *run) standing(t *task) result {
	if t.state == needs.Accepted && t.tried.Before(r.again) {
		return result{state: needs.Pending}
	}
	return t.result
}

// due puts those first that are owed, and then those that have waited longest.
func (r *run) due(now time.Time, once bool) map[lane][]*task {
	var owed, others []*task
	for _, t := range r.tasks {
		switch {
		case t.running:
		case r.owed(t):
			owed = append(owed, t)
		case !once && !t.tried.IsZero() && !now.Before(t.due):
			others = append(others, t)
		}
	}
	slices.SortStableFunc(others, func(a, b *task) int { return a.due.Compare(b.due) })
	queues := map[lane][]*task{}
	for _, t := range append(owed, others...) {
		queues[t.lane()] = append(queues[t.lane()], t)
	}
	return queues
}

// review takes in what has happened besides the trials.
func (r *run) review(now time.Time, seen []needs.Observations) {
	table := r.o.Users.Table()
	claims := map[needs.Login]bool{}
	for _, s := range seen {
		s.Claims(r.told, now, claims)
	}
	if table != r.table {
		if digest := digestOf(table); digest != r.next.Digest {
			r.next.Digest = digest
			r.next.Since = now.UTC()
		}
	}
	if r.byKey == nil || table != r.table || !maps.Equal(claims, r.claims) {
		r.plan(table, claims)
		r.stale = true
	}
	if asked := *r.asked.Load(); !asked.Equal(r.request) {
		r.request = asked
		r.again = now
		r.stale = true
	}
	r.next.Broken = ""
	if err := r.o.Users.Broken(); err != nil {
		r.next.Broken = words(err)
	}
	r.overhear(now)
	r.publish()
}

// overhear takes the outcomes of the logins that the proxy has made for clients. They don't tell the way, so for an account with
// several they only bring the trials forward.
func (r *run) overhear(now time.Time) {
	for _, t := range r.tasks {
		a := t.account()
		if a == nil || t.running {
			continue
		}
		if !t.felt.IsZero() && now.Sub(t.felt) > feltFor {
			t.felt = time.Time{}
			r.stale = true
		}
		if t.state == needs.Accepted && now.Sub(t.begun) >= afterFailure && a.BrokeOffSince(t.begun) {
			t.due = now // only a trial can tell why
		}
		last := a.Last()
		got := result{state: needs.Accepted}
		if !last.At.After(r.heard[a]) {
			continue
		}
		if last.Err != nil {
			got = failed(last.Err)
			r.stale = r.stale || t.felt.IsZero()
			t.felt = now
		}
		if t.sole {
			r.heard[a] = last.At
			r.stale = r.stale || got != t.result
			t.take(got, now)
		} else if got.state != t.state && now.Sub(t.begun) >= afterFailure {
			t.due = now
		}
	}
}

func (r *run) publish() {
	if !slices.ContainsFunc(r.tasks, r.owed) {
		r.next.Asked = r.request
	}
	if r.stale {
		r.stale = false
		r.next.Ports, r.next.Outcomes = r.results()
	}
	if next := r.next; !reflect.DeepEqual(&next, r.proof.Load()) {
		r.proof.Store(&next)
	}
}

func (r *run) results() (ports []needs.Port, _ []needs.Outcome) {
	var tally needs.Tally
	for _, l := range r.missing {
		for _, w := range r.ways[r.told.Index(l)] {
			tally.Add(l, needs.Result{Side: w.side, Swap: w.Swap, State: needs.Missing, Seen: true})
		}
	}
	for _, t := range r.tasks {
		w := t.way()
		is := r.standing(t)
		got := needs.Result{
			Side:  w.side,
			Swap:  w.Swap,
			State: is.state,
			Why:   is.why,
			Seen:  len(t.claims) > 0,
			Felt:  t.state == needs.Failed && !t.felt.IsZero(),
		}
		switch {
		case t.user == nil:
			ports = append(ports, needs.Port{Side: w.side, Listener: w.listener, Number: w.Port, State: is.state, Why: is.why})
		case !got.Seen:
			tally.Add(needs.Login{User: t.user.Username, Subject: t.user.Subject}, got)
		}
		for _, l := range t.claims {
			tally.Add(l, got)
		}
	}
	return ports, tally.Outcomes()
}
