package needs

import (
	"cmp"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

const (
	// refusalLife is how long a refusal is reported after it last occurred. The time is long, because many applications exit at the first
	// refusal and send no further requests.
	refusalLife = time.Hour
	// minClosesForRefusal is how often a cluster must close a client's connection without responding before the client counts as refused.
	// Fewer closes may only mean that a broker is restarting.
	minClosesForRefusal = 3
)

// clusterResults says when one cluster last accepted and last refused each thing that clients rely on, such as a login or an API version.
// It is used to find out whether the cluster's latest response was a refusal.
type clusterResults struct {
	accepted map[Need]time.Time
	refused  map[Need]Row // the latest refusal of each need
	withheld map[Need]bool
	logins   map[Login]bool // the logins that work with at least one client library
}

func resultsAt(rows []Row, side epoch.Side) clusterResults {
	a := clusterResults{map[Need]time.Time{}, map[Need]Row{}, map[Need]bool{}, map[Login]bool{}}
	accept := func(n Need, at time.Time) { a.accepted[n] = later(a.accepted[n], at) }
	for _, r := range rows {
		n := r.Gist()
		switch {
		case r.Side != side, r.Refusal == Closed:
		case r.Refusal == Withheld:
			a.withheld[n] = true
		case r.Refusal != "":
			if r.Last.After(a.refused[n].Last) {
				a.refused[n] = r
			}
		case r.Kind.isAccess():
			accept(n, r.lastRequested())
			n.Kind = Finds
			accept(n, r.lastRequested())
		case r.Kind.isSentOnce():
			accept(n, r.lastRequested())
		default:
			// Whichever is later, the acceptance or the refusal, decides whether a login or API version works. r.Last is the current time
			// while a connection is open, so the acceptance stays the later one. A stranger's wrong password therefore doesn't make a
			// logged-in user count as refused.
			accept(n, r.Last)
		}
	}
	for n := range a.accepted {
		if n.Kind == LogsIn && a.refusal(n) == "" {
			a.logins[n.Login] = true
		}
	}
	return a
}

// refusal returns the error in the cluster's latest response to the login or request n, or "" if that response was not an error.
func (a clusterResults) refusal(n Need) string {
	if r := a.refused[n.Gist()]; r.Last.After(a.accepted[n.Gist()]) {
		return r.Refusal
	}
	return ""
}

// JudgeAfterSwitch checks the clients that have moved to the destination. moved is the time of their switch. It reports a refused login or
// request only if the source had accepted the same one. So a stranger with a wrong password, or a client that failed on the source too,
// raises no alarm.
func JudgeAfterSwitch(c Input, moved time.Time) []Finding {
	j := newJudge(c)
	before := resultsAt(j.Seen.Rows, c.To.Other())
	const uncreated = "no topic, because auto.create.topics.enable is false there"
	lockedOut := j.reportLockedOut()
	refusal := func(r Row) string {
		n := r.Gist()
		_, worked := before.accepted[n]
		switch {
		case r.Kind.isLogin() && lockedOut[r.Login]:
		case r.Side != c.To, r.Tried, r.Last.Before(moved), c.Now.Sub(r.Last) > refusalLife, c.Now.Sub(moved) > waves.Memory:
		case r.Kind == Creates && j.neverCreated(r):
			return uncreated
		case r.Refusal == Closed && (r.Times < minClosesForRefusal || !r.Last.After(c.UnreachableAt)):
			// Ignore closed connections if they are few, or if Lockstep itself has since failed to reach the cluster. They need not be
			// refusals, because a load balancer closes connections while the brokers are down.
		case !worked, before.refused[n].Refusal == r.Refusal && !r.Kind.isLogin():
		case r.Last.After(j.destResults.accepted[n]) && (!r.Kind.isSentOnce() || !j.latest.replaced(r)):
			// Report a refused login even if its client id has since used another login, because different clients can share a default
			// client id.
			return r.Refusal
		}
		return ""
	}
	byLockstep := func(r Row) bool { return r.Kind.isLogin() && j.route(r.Login, c.To).Swap }
	j.reportRefusedByLockstep(filterRows(j.Seen.Rows, func(r Row) bool { return byLockstep(r) && refusal(r) != "" }))
	forEachGroup(filterRows(j.Seen.Rows, func(r Row) bool { return !byLockstep(r) }), refusal, func(refusal string, rows []Row) {
		cause := "since the switch, the destination answers " + describeClients(rows) + " with " + refusal
		if users := filterRows(rows, func(r Row) bool { return r.User != "" }); len(users) > 0 {
			cause += ", for " + usersOf(users)
		}
		if named := filterRows(rows, func(r Row) bool { return r.Name != "" }); len(named) > 0 {
			cause += " (asked for " + problem.ListFirst(sorted(namesOf(named)), maxExamples) + ")"
		}
		j.found = append(j.found, Finding{Last: c.Now, Problem: problem.Problem{
			Kind:    KindRefused,
			Blocks:  true,
			Title:   "the destination refuses clients",
			Cause:   cause,
			Remedy:  "Mend that there and restart the clients that have ended, or move them all back.",
			Command: problem.Run("switch --mirror", c.Mirror, "--back"),
		}})
	})
	j.checkUnserved()
	return j.found
}

// reportRefusedByLockstep reports the clients that Lockstep itself has refused. This can happen where logins are swapped for the
// destination, because Lockstep then verifies the clients' credentials.
func (j *judge) reportRefusedByLockstep(rows []Row) {
	const unlisted = "the users file lacks the entry or the password"
	forEachGroup(rows, func(r Row) string {
		why, _ := r.whyUnverifiable()
		return cmp.Or(why, unlisted)
	}, func(why string, rows []Row) {
		_, remedy := rows[0].whyUnverifiable()
		if why == unlisted {
			why = why + " of " + usersOf(rows)
			remedy = "Correct the users file."
		}
		j.found = append(j.found, Finding{Last: j.Now, Problem: problem.Problem{
			Kind:    KindRefused,
			Blocks:  true,
			Title:   "Lockstep refuses clients",
			Cause:   "since the switch, Lockstep refuses " + describeClients(rows) + ", because " + why,
			Remedy:  remedy + " Then restart the clients that have ended, or move them all back.",
			Command: problem.Run("switch --mirror", j.Mirror, "--back"),
		}})
	})
}

// neverCreated reports whether a client is waiting in vain for the missing topic r.Name to be created automatically. That is the case if
// the source would have created the topic, and the destination won't. The caller must pass a row of the kind [Creates].
func (j *judge) neverCreated(r Row) bool {
	_, exists := j.Destination.Topics[r.Name]
	switch {
	case exists:
		return false
	case !j.Source.hasSetting(autoCreate, "true") || !j.Destination.hasSetting(autoCreate, "false"):
		return false // The source would not have created the topic either, or the destination may still create it.
	}

	// The destination's list of topics may be out of date, so check the requests that the fronts have observed. If the destination (j.To)
	// has accepted a request for that name, such as a write or a read, assume that the topic exists.
	return !slices.ContainsFunc(j.Seen.Rows, func(o Row) bool {
		usesTopic := o.Side == j.To && o.Kind.isAccess() && o.Name == r.Name
		return usesTopic && o.Refusal == ""
	})
}

// CountAwaitedLogins counts the logins that clients were using when they were switched, and that the destination has neither accepted nor
// refused since. A switch waits briefly for these logins before it reports its result. moved is the time of the switch, and c.To is the
// destination.
func CountAwaitedLogins(c Input, moved time.Time) int {
	rows := filterRows(c.Seen.Rows, func(r Row) bool { return r.Kind == LogsIn && !r.Tried && !r.Last.Before(moved) })
	responded := map[Need]bool{}
	users := map[Login]bool{}
	awaited := map[Login]bool{}
	for _, r := range rows {
		if r.Side == c.To {
			responded[r.Gist()] = true
			users[r.Login] = true
		}
	}
	for _, r := range rows {
		switch {
		case r.Refusal != "":
			// This login was refused, so it doesn't show that a working client exists. Don't wait for it.
		case !users[r.Login]:
			awaited[r.Login] = true // The destination has not seen this login with any library.
		case r.Value == WrongNonce && !responded[r.Gist()]:
			// librdkafka before 2.6.1 sends a wrong nonce in its SCRAM login, which Kafka 4 refuses. So wait for a login from this very
			// library, even if the same user has logged in with another library.
			//
			// Don't do so for all libraries. franz-go 1.20 sends the library's name only on its first connections, so that name would never
			// reach the destination.
			awaited[r.Login] = true
		}
	}
	return len(awaited)
}
