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

// These are the pauses before the next trial. After a failure or a silence they double, from the first to the second.
const (
	afterSuccess                = time.Hour
	afterFailure, afterFailures = time.Minute, 5 * time.Minute // without clients, up to afterSuccess
	afterSilence, afterSilences = 2 * time.Second, 30 * time.Second
	portPace                    = 15 * time.Second
	feltFor                     = 10 * time.Minute // how long a client's failed login counts
)

// task is one thing to try: a user's login by one way, an unseen user's by any, or a port.
type task struct {
	user     *users.User // nil for a port
	attempts []attempt
	claims   []needs.Login // the seen logins that it proves
	sole     bool          // no other task uses its account

	result
	due          time.Time
	begun, tried time.Time // when the last trial began, and the last one that has ended
	felt         time.Time // when it last failed for a client
	repeats      int       // trials in a row that have ended as the last one
	last         needs.State
	running      bool
}

// taskKey has a zero attempt for a user that was not seen.
type taskKey struct {
	id   users.ID
	side epoch.Side
	attempt
}

func (t *task) way() *way { return t.attempts[0].way }

// account returns nil unless the task tries a login that Lockstep also makes for clients.
func (t *task) account() *users.Account {
	if t.user == nil || !t.way().Swap {
		return nil
	}
	return t.user.Accounts[t.way().side]
}

// take notes a result. A cluster that does not answer leaves the one before in force.
func (t *task) take(r result, now time.Time) {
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
		pause = backoff.Doubled(t.repeats, afterSilence, afterSilences)
	case t.user == nil:
		pause = portPace
	case r.state == needs.Failed && len(t.claims) > 0:
		pause = backoff.Doubled(t.repeats, afterFailure, afterFailures)
	case r.state == needs.Failed:
		pause = backoff.Doubled(t.repeats, afterFailures, afterSuccess)
	}
	t.due = now.Add(pause)
}

func idOf(l needs.Login) users.ID { return users.ID{Username: l.User, Subject: l.Claim().Subject} }

// plan makes the tasks for a table of users. claims holds the seen logins, which are those that clients have lately made through
// Lockstep. The tasks of an entry that has not changed keep their results.
func (r *run) plan(table *users.Table, claims map[needs.Login]bool) {
	was := r.byKey
	r.table = table
	r.claims = claims
	r.byKey = map[taskKey]*task{}
	r.tasks = slices.Clone(r.ports)
	r.missing = nil

	add := func(u *users.User, k taskKey, attempts ...attempt) *task {
		if r.byKey[k] == nil {
			t := was[k]
			if t == nil || !u.Alike(t.user) {
				t = &task{user: u, attempts: attempts, result: result{state: needs.Pending}}
			}
			t.claims = nil
			r.byKey[k] = t
			r.tasks = append(r.tasks, t)
		}
		return r.byKey[k]
	}
	seen := map[*users.User]bool{}
	for _, l := range slices.SortedFunc(maps.Keys(claims), compareLogins) {
		u := table.Find(idOf(l))
		seen[u] = true
		if u == nil {
			r.missing = append(r.missing, l)
			continue
		}
		for _, w := range r.ways[r.told.Index(l)] {
			a := attempt{way: w}
			if !w.Swap {
				a.mechanism = l.Mechanism
			}
			if w.Swap || a.mechanism != "" { // only a front can try a certificate that passes
				t := add(u, taskKey{u.ID, w.side, a}, a)
				t.claims = append(t.claims, l)
			}
		}
	}
	for side := range epoch.Side(2) {
		attempts := r.guesses(side)
		for _, u := range table.All() {
			// Nothing has to be guessed for a seen user, whose clients' real logins are tried above. And attempts is empty if no listener
			// that swaps logins has an address on this side's cluster, so that there is nowhere to try a user.
			if seen[u] || len(attempts) == 0 {
				continue
			}
			// A user with only a certificate can be tried only where logins are swapped, because Lockstep lacks the client's key.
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
		t.sole = uses[t.account()] == 1
	}
	maps.DeleteFunc(r.heard, func(a *users.Account, _ time.Time) bool { return uses[a] == 0 })
}

func compareLogins(a, b needs.Login) int {
	return cmp.Or(cmp.Compare(a.User, b.User), cmp.Compare(a.Subject, b.Subject),
		cmp.Compare(a.Mechanism, b.Mechanism), a.Listener-b.Listener)
}

// guesses returns how the clients of an unseen user might enter a side. They may never take a way that is less protected than
// another, so no secret goes there.
func (p *Prover) guesses(side epoch.Side) (attempts []attempt) {
	var ways []*way
	for _, both := range p.ways {
		if w := both[side]; (both[0].Swap || both[1].Swap) && len(w.bootstrap) > 0 {
			ways = append(ways, w)
		}
	}
	for i, w := range ways {
		switch {
		case slices.ContainsFunc(ways, w.yieldsTo):
		case slices.ContainsFunc(ways[:i], func(o *way) bool { return o.Route == w.Route && o.safe == w.safe }):
		case w.Swap:
			attempts = append(attempts, attempt{way: w})
		default:
			for _, m := range slices.Backward(users.Mechanisms()) {
				attempts = append(attempts, attempt{way: w, mechanism: m, guessed: true})
			}
		}
	}
	return attempts
}

// yieldsTo reports whether another way into the same cluster is the better guess, or the more careful one.
func (w *way) yieldsTo(o *way) bool {
	switch {
	case o.Swap != w.Swap:
		return o.Swap
	case o.protection != w.protection:
		return o.protection > w.protection
	}
	return !w.Swap && w.safe && !o.safe
}

// digestOf does not depend on the order of the entries, nor on any secret.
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
