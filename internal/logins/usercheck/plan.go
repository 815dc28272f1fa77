package usercheck

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
)

// These are the pauses before a login or a port is tested again. After repeated failures or unknown outcomes, the pause doubles from its
// initial value up to its maximum.
const (
	afterSuccess = time.Hour
	// afterFailure and maxAfterFailure are the first and the longest pause after failed tests of a login that real clients use. A login
	// that no client uses is tested less often. Its pause begins at maxAfterFailure, and grows to an hour (afterSuccess).
	afterFailure, maxAfterFailure = time.Minute, 5 * time.Minute
	afterUnknown, maxAfterUnknown = 2 * time.Second, 30 * time.Second
	portInterval                  = 15 * time.Second
	clientFailureTTL              = 10 * time.Minute // how long a real client's failed login stays in the results
)

// task is one test that is repeated periodically, with its latest result and the time at which it is due again. It tests either a user's
// login at a cluster, or whether the brokers accept connections on a port. If the fronts have seen clients of the user, the task connects
// as these clients do. Otherwise the task succeeds if any plausible way to connect works.
type task struct {
	user           *users.User // nil if the task tests a port
	attempts       []attempt
	seenLogins     []needs.Login // the real clients' logins that this task reproduces
	soleForAccount bool          // no other task uses this task's account

	result
	due            time.Time
	begun, tried   time.Time // when the last test run began, and when the last finished test run began
	clientFailedAt time.Time // when a login with the account last failed for a real client
	repeats        int       // how many test runs in a row have ended in the same state as the run before
	last           needs.State
	running        bool
}

// taskKey identifies a periodic login test by its user, cluster and login method. With this key, a test keeps its result when the list of
// tests is rebuilt. The field attempt holds the login method that the user's clients use. It is zero if the fronts have seen no such
// client, so that the method is unknown.
type taskKey struct {
	id   users.ID
	side epoch.Side
	attempt
}

func (t *task) route() *route { return t.attempts[0].route }

// account returns the account that the task tests, if Lockstep also logs in with that account on behalf of clients. Otherwise it returns
// nil.
func (t *task) account() *users.Account {
	if t.user == nil || !t.route().Swap {
		return nil
	}
	return t.user.Accounts[t.route().side]
}

// storeResult stores the result of one test run, and schedules the next run. If the cluster did not respond, the previous result is kept.
func (t *task) storeResult(r result, now time.Time) {
	t.repeats++
	if r.state != t.last {
		t.last = r.state
		t.repeats = 0
	}
	if r.state != needs.Pending || t.state == needs.Pending {
		t.result = r
	}
	pause := afterSuccess
	switch {
	case r.state == needs.Pending:
		pause = backoff.Doubled(t.repeats, afterUnknown, maxAfterUnknown)
	case t.user == nil:
		pause = portInterval
	case r.state == needs.Failed && len(t.seenLogins) > 0:
		pause = backoff.Doubled(t.repeats, afterFailure, maxAfterFailure)
	case r.state == needs.Failed:
		pause = backoff.Doubled(t.repeats, maxAfterFailure, afterSuccess)
	}
	t.due = now.Add(pause)
}

func idOf(l needs.Login) users.ID { return users.ID{Username: l.User, Subject: l.Claim().Subject} }

// plan rebuilds the list of periodic login tests (tasks), for the users in table. seenLogins has the logins that clients have recently made
// through Lockstep. If a user's entry has not changed, its tests keep their results.
func (r *scheduler) plan(table *users.Table, seenLogins map[needs.Login]bool) {
	was := r.byKey
	r.table = table
	r.seenLogins = seenLogins
	r.byKey = map[taskKey]*task{}
	r.tasks = slices.Clone(r.ports)
	r.missing = nil

	add := func(u *users.User, k taskKey, attempts ...attempt) *task {
		if r.byKey[k] == nil {
			t := was[k]
			if t == nil || !u.Alike(t.user) {
				t = &task{user: u, attempts: attempts, result: result{state: needs.Pending}}
			}
			t.seenLogins = nil
			r.byKey[k] = t
			r.tasks = append(r.tasks, t)
		}
		return r.byKey[k]
	}
	seen := map[*users.User]bool{}
	for _, l := range slices.SortedFunc(maps.Keys(seenLogins), compareLogins) {
		u := table.Find(idOf(l))
		seen[u] = true
		if u == nil {
			r.missing = append(r.missing, l)
			continue
		}
		for _, w := range r.routes[r.listenerSettings.Index(l)] {
			a := attempt{route: w}
			if !w.Swap {
				a.mechanism = l.Mechanism
			}
			if w.Swap || a.mechanism != "" {
				// If a client logs in by certificate and the login is not swapped, the test needs that certificate. Only a front has the
				// certificate, so skip the login here.
				t := add(u, taskKey{u.ID, w.side, a}, a)
				t.seenLogins = append(t.seenLogins, l)
			}
		}
	}
	for side := range epoch.Side(2) {
		attempts := r.guessAttempts(side)
		for _, u := range table.All() {
			// Skip a user whose clients the fronts have seen, because the loop above has planned tests of their real logins. If attempts is
			// empty, skip all users, because no listener that swaps logins connects to this cluster.
			if seen[u] || len(attempts) == 0 {
				continue
			}
			// A user with only a certificate can be tested only at a cluster where logins are swapped, because Lockstep lacks the client's
			// private key.
			if u.Username != "" || (u.Subject != "" && attempts[0].Swap) {
				add(u, taskKey{id: u.ID, side: side}, attempts...)
			}
		}
	}
	uses := map[*users.Account]int{}
	for _, t := range r.tasks {
		uses[t.account()]++
	}
	for _, t := range r.tasks {
		t.soleForAccount = uses[t.account()] == 1
	}
	maps.DeleteFunc(r.lastOutcomeAt, func(a *users.Account, _ time.Time) bool { return uses[a] == 0 })
}

func compareLogins(a, b needs.Login) int {
	return cmp.Or(cmp.Compare(a.User, b.User), cmp.Compare(a.Subject, b.Subject),
		cmp.Compare(a.Mechanism, b.Mechanism), a.Listener-b.Listener)
}

// guessAttempts returns the ways to log in that are tested at a cluster for a user whose clients the fronts have not seen. Each way
// combines a SASL mechanism with one listener's settings for connecting to the brokers, such as port and TLS. Settings that swap logins are
// preferred to those that don't. Among the remaining settings, the less secure ones are left out. The user's clients might never use those
// listeners, so the test must not expose the user's secret through them.
func (p *Checker) guessAttempts(side epoch.Side) (attempts []attempt) {
	var routes []*route
	for _, both := range p.routes {
		if w := both[side]; (both[0].Swap || both[1].Swap) && len(w.bootstrap) > 0 {
			routes = append(routes, w)
		}
	}
	for i, w := range routes {
		switch {
		case slices.ContainsFunc(routes, w.outrankedBy):
		case slices.ContainsFunc(routes[:i], func(o *route) bool { return o.Route == w.Route && o.safe == w.safe }):
		case w.Swap:
			attempts = append(attempts, attempt{route: w})
		default:
			for _, m := range slices.Backward(users.Mechanisms()) {
				attempts = append(attempts, attempt{route: w, mechanism: m, guessed: true})
			}
		}
	}
	return attempts
}

// outrankedBy compares two listeners' settings for connecting to the same cluster, when it is unknown which listener a user's clients use.
// It reports whether the user's login should be tested with o instead of w. A listener that swaps logins is preferred, because the clients
// more likely use it. Otherwise the settings with the more secure connection are preferred.
func (w *route) outrankedBy(o *route) bool {
	switch {
	case o.Swap != w.Swap:
		return o.Swap
	case o.protection != w.protection:
		return o.protection > w.protection
	}
	return !w.Swap && w.safe && !o.safe
}

// digestOf returns a hash of the users' names, subjects and principals. The hash depends neither on the order of the entries nor on any
// secret.
func digestOf(table *users.Table) string {
	if table == nil {
		return ""
	}
	var lines []string
	for _, u := range table.All() {
		lines = append(lines, fmt.Sprintf("%q %q %q", u.Username, u.Subject, u.Principals))
	}
	slices.Sort(lines)
	return fmt.Sprintf("%.8x", sha256.Sum256([]byte(strings.Join(lines, "\n"))))
}
