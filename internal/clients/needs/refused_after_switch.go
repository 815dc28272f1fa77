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
	// refusalLife is how long a refusal is shown. Many applications end at the first one, so it must outlast their silence.
	refusalLife = time.Hour
	// closesThatCount tells a broker that refuses from one that restarts.
	closesThatCount = 3
)

// answers are those of one cluster, by the gist of each need.
type answers struct {
	accepted map[Need]time.Time
	refused  map[Need]Row // the newest error
	withheld map[Need]bool
	logins   map[Login]bool // that work with some library
}

func answersOf(rows []Row, side epoch.Side) answers {
	a := answers{map[Need]time.Time{}, map[Need]Row{}, map[Need]bool{}, map[Login]bool{}}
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
		case r.Kind.use():
			accept(n, r.shown())
			n.Kind = Finds
			accept(n, r.shown())
		case r.Kind.lasting():
			accept(n, r.shown())
		default: // while a user is logged in, somebody who guesses its password proves nothing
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

// refusal returns the cluster's last word on a need, if that is an error.
func (a answers) refusal(n Need) string {
	if r := a.refused[n.Gist()]; r.Last.After(a.accepted[n.Gist()]) {
		return r.Refusal
	}
	return ""
}

// Arrived judges clients that have moved to the destination at a time. It names those that are refused what the source had
// accepted. So a stranger with a wrong password, or a client that failed on the source too, raises no alarm.
func Arrived(c Case, moved time.Time) []Finding {
	j := newJudge(c)
	before := answersOf(j.Seen.Rows, c.To.Other())
	const uncreated = "no topic, because auto.create.topics.enable is false there"
	shut := j.shutOut()
	refusal := func(r Row) string {
		n := r.Gist()
		_, worked := before.accepted[n]
		switch {
		case r.Kind.login() && shut[r.Login]:
		case r.Side != c.To, r.Tried, r.Last.Before(moved), c.Now.Sub(r.Last) > refusalLife, c.Now.Sub(moved) > waves.Memory:
		case r.Kind == Creates && j.neverCreated(r):
			return uncreated
		case r.Refusal == Closed && (r.Times < closesThatCount || !r.Last.After(c.Silent)): // a load balancer closes while the brokers are down
		case !worked, before.refused[n].Refusal == r.Refusal && !r.Kind.login():
		case r.Last.After(j.there.accepted[n]) && (!r.Kind.lasting() || !j.next.replaced(r)): // clients with other logins share default ids
			return r.Refusal
		}
		return ""
	}
	byLockstep := func(r Row) bool { return r.Kind.login() && j.way(r.Login, c.To).Swap }
	j.unverified(where(j.Seen.Rows, func(r Row) bool { return byLockstep(r) && refusal(r) != "" }))
	each(where(j.Seen.Rows, func(r Row) bool { return !byLockstep(r) }), refusal, func(refusal string, rows []Row) {
		cause := "since the switch, the destination answers " + who(rows) + " with " + refusal
		if users := where(rows, func(r Row) bool { return r.User != "" }); len(users) > 0 {
			cause += ", for " + usersOf(users)
		}
		if named := where(rows, func(r Row) bool { return r.Name != "" }); len(named) > 0 {
			cause += " (asked for " + problem.ListFirst(sorted(namesOf(named)), examples) + ")"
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
	j.unserved()
	return j.found
}

// unverified names the clients that Lockstep itself has refused in the destination's place.
func (j *judge) unverified(rows []Row) {
	const unlisted = "the users file lacks the entry or the password"
	each(rows, func(r Row) string {
		why, _ := r.beyondEntries()
		return cmp.Or(why, unlisted)
	}, func(why string, rows []Row) {
		_, remedy := rows[0].beyondEntries()
		if why == unlisted {
			why = why + " of " + usersOf(rows)
			remedy = "Correct the users file."
		}
		j.found = append(j.found, Finding{Last: j.Now, Problem: problem.Problem{
			Kind:    KindRefused,
			Blocks:  true,
			Title:   "Lockstep refuses clients",
			Cause:   "since the switch, Lockstep refuses " + who(rows) + ", because " + why,
			Remedy:  remedy + " Then restart the clients that have ended, or move them all back.",
			Command: problem.Run("switch --mirror", j.Mirror, "--back"),
		}})
	})
}

// neverCreated reports whether a client waits in vain for a topic that the source would have created.
// r says that the client has asked for the metadata of the absent topic r.Name.
func (j *judge) neverCreated(r Row) bool {
	_, exists := j.Destination.Topics[r.Name]
	switch {
	case exists:
		return false
	case !j.Source.is(autoCreate, "true") || !j.Destination.is(autoCreate, "false"):
		return false // The source would not have created it either, or the destination still may.
	}

	// The destination's list of topics may be out of date. The other rows say what the fronts have seen clients do. If the
	// destination (j.To) has accepted a request for that name, such as a write or a read, the topic is taken to exist.
	return !slices.ContainsFunc(j.Seen.Rows, func(o Row) bool {
		usesTopic := o.Side == j.To && o.Kind.use() && o.Name == r.Name
		return usesTopic && o.Refusal == ""
	})
}

// Awaited counts the logins that were in use at a switch, and that the destination has neither accepted nor refused since.
// The report of a switch waits a little for them. moved is the time of the switch, and c.To is the destination. Each row is one
// login with one client library at one cluster.
func Awaited(c Case, moved time.Time) int {
	rows := where(c.Seen.Rows, func(r Row) bool { return r.Kind == LogsIn && !r.Tried && !r.Last.Before(moved) })
	answered := map[Need]bool{}
	users := map[Login]bool{}
	awaited := map[Login]bool{}
	for _, r := range rows {
		if r.Side == c.To {
			answered[r.Gist()] = true
			users[r.Login] = true
		}
	}
	for _, r := range rows {
		switch {
		case r.Refusal != "":
			// No client was working with a login that was refused, so none is expected to come with it.
		case !users[r.Login]:
			awaited[r.Login] = true // The destination has not seen this login with any library.
		case r.Value == WrongNonce && !answered[r.Gist()]:
			// librdkafka before 2.6.1 sends a wrong nonce in its SCRAM login, which Kafka 4 refuses. So the same user's success
			// with another library proves nothing for it. Other libraries are not told apart, because franz-go 1.20 names
			// itself only on its first connections, and so would be awaited under that name for ever.
			awaited[r.Login] = true
		}
	}
	return len(awaited)
}
