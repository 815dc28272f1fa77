package needs

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// A row is something that a front has seen clients rely on, such as a login. Where a listener swaps logins, the rows only say
// who the clients are. Whether they work is in each instance's [Proof]: its results of trying the credentials of its users file
// at both clusters.

// rollout is how long the instances' users may differ. Kubernetes takes up to two minutes to bring a changed Secret into a pod.
const rollout = 5 * time.Minute

// way returns how Lockstep connects the clients of a login to one cluster: whether it swaps the login, and at which port. c.To
// is the destination's side.
func (c *Case) way(l Login, side epoch.Side) Way {
	switch {
	case len(c.Ways) > 0:
		return c.Ways.of(l)[side]
	case side == c.To:
		return Way{TLS: c.Destination.TLS, Identity: true}
	}
	return Way{TLS: c.Source.TLS, Identity: true}
}

func (c *Case) role(side epoch.Side) string {
	if side == c.To {
		return "the destination"
	}
	return "the source"
}

func (c *Case) try() problem.Command {
	return problem.Run("switch --mirror", c.Mirror, "--check", "--try-logins")
}

// passes reports whether a login is judged by a front's trial, in which the client's own login is tested at the destination.
// Otherwise the instances' proofs decide.
func (j *judge) passes(r Row) bool {
	switch {
	case j.way(r.Login, j.To).Swap:
		return false // Lockstep logs in at the destination for the client.
	case r.Kind != LogsIn || !r.verifiable():
		return true // The users file can have no password for it, so only a front can try it.
	}

	// If the listener swaps logins at the source, the instances try the password of the users file at the destination.
	return !swaps(j.Ways.of(r.Login))
}

// shared is something that several instances have found.
type shared[T comparable] struct {
	what      T
	instances []string
	rows      []Row
}

func share[T comparable](all []shared[T], what T, instance string, rows ...Row) []shared[T] {
	i := slices.IndexFunc(all, func(s shared[T]) bool { return s.what == what })
	if i < 0 {
		i = len(all)
		all = append(all, shared[T]{what: what})
	}
	all[i].instances = append(all[i].instances, instance)
	all[i].rows = rows
	return all
}

func (s shared[T]) on() string { return "on " + some("instance", sorted(s.instances)) + ", " }

// doubt is a result other than [Accepted], in words.
type doubt struct {
	Result
	cause, remedy string
}

// doubts returns what the instances lack for the logins of some rows at a side.
func (j *judge) doubts(rows []Row, side epoch.Side) (all []shared[doubt]) {
	for _, p := range j.Seen.Proofs {
		var results []Result
		by := map[Result][]Row{}
		for _, r := range rows {
			got := Result{Side: side, Swap: j.way(r.Login, side).Swap}
			if its := p.Ways.of(r.Login); !swaps(its) || its[side].Swap != got.Swap {
				continue // alike names that instance
			}
			got.State, got.Why = p.resultOf(markOf(r.Login), side)
			if got.State != Accepted {
				by[got] = append(by[got], r)
				if len(by[got]) == 1 {
					results = append(results, got)
				}
			}
		}
		for _, r := range results {
			var names []string
			for _, row := range by[r] {
				names = append(names, quoted(cmp.Or(row.User, row.Subject)))
			}
			cause, remedy := r.explain(some("user", names), j.role(side))
			all = share(all, doubt{r, cause, remedy}, p.Instance, by[r]...)
		}
	}
	return all
}

// unseen returns the same for the entries whose clients no front has seen.
func (j *judge) unseen() (all []shared[doubt]) {
	for _, p := range j.Seen.Proofs {
		for _, o := range p.Outcomes {
			if !o.Seen && o.State != Accepted {
				cause, remedy := o.Explain(j.role(o.Side))
				all = share(all, doubt{o.Result, cause, remedy}, p.Instance)
			}
		}
	}
	return all
}

// ports returns the same for the listeners' ports at the destination.
func (j *judge) ports() (all []shared[doubt]) {
	for _, p := range j.Seen.Proofs {
		for _, port := range p.Ports {
			if port.Side == j.To && port.State != Accepted {
				cause, remedy := port.Explain(j.role(j.To))
				all = share(all, doubt{Result{State: port.State}, cause, remedy}, p.Instance)
			}
		}
	}
	return all
}

// lacks adds a finding that the verdict shows as a warning, even if it forbids a planned switch.
func (j *judge) lacks(p problem.Problem, passing bool) {
	j.found = append(j.found, Finding{Problem: p, Gate: GateUsers, Last: j.Now, Mild: true, Passing: passing})
}

func (j *judge) awaits(d shared[doubt]) {
	p := problem.Problem{
		Kind:    KindUnproven,
		Unknown: UnknownLogins,
		Blocks:  true,
		Title:   "logins not proven yet",
		Cause:   d.on() + d.what.cause,
		Remedy:  d.what.remedy,
	}
	p.Named = awaitTrial().Commands.In(p.Remedy)
	j.lacks(p, true)
}

// swapped judges the clients that the users file must know.
func (j *judge) swapped() {
	rows := where(slices.Concat(j.needs[Connects], j.needs[LogsIn]), func(r Row) bool {
		return !j.passes(r) && (r.Kind == LogsIn || r.Mechanism == "")
	})
	j.unverifiable(where(rows, func(r Row) bool { return j.way(r.Login, j.To).Swap }))
	rows = where(rows, func(r Row) bool { return r.verifiable() && j.barred(r) == "" })
	// A password that the source accepts is the one that its clients have, and that Lockstep will ask them for.
	asked := where(rows, func(r Row) bool { return r.Mechanism != "" && !j.way(r.Login, j.To.Other()).Swap })
	for _, d := range slices.Concat(j.doubts(rows, j.To), j.doubts(asked, j.To.Other())) {
		switch w := d.what; {
		case w.Side != j.To && w.State == Missing:
		case w.State == Failed:
			j.unmet(GateUsers, "logins", d.rows, d.on()+w.cause, andTry(w.remedy), j.try())
		case w.State == Missing && w.Swap:
			j.unmet(GateUsers, "logins", d.rows, d.on()+w.cause, w.remedy, nil)
		case !slices.ContainsFunc(d.rows, j.current):
		case w.State == Partly:
			j.lacks(problem.Problem{
				Kind:   KindConfig,
				Title:  "a change of password is not finished",
				Cause:  d.on() + w.cause,
				Remedy: w.remedy,
			}, false)
		case w.State == Missing, w.State == Unsafe:
			j.notKnown(GateUsers, UnknownLogins, d.on()+w.cause, w.remedy, nil)
		default:
			j.awaits(d)
		}
	}
	j.idle(j.To, rows)
	j.idle(j.To.Other(), j.working(j.To.Other())) // see shutOut
}

// prepared judges the entries, ports and files of each instance, whichever clients were seen.
func (j *judge) prepared() {
	// Each w is about entries of the users file that a cluster has not accepted. Swap says that the login in question is the
	// one that Lockstep makes there, and not the client's own. Felt says that it has lately failed for a client too.
	for _, d := range j.unseen() {
		switch w := d.what; {
		case w.Felt && w.Side != j.To: // see shutOut
		case w.Swap && w.State == Failed:
			j.failing(d, w.Side == j.To)
		case w.Swap && w.Side == j.To:
			j.awaits(d)
		case w.Side == j.To || (!w.Swap && w.State != Partly):
			// A client's own password is in doubt. No front has seen these logins, so their SASL mechanism is a guess, and the
			// check only warns. Partly means that only one of an entry's two passwords works, which is reported only for the
			// destination.
			j.warn(GateUsers, d.on()+w.cause, w.remedy, nil)
		}
	}
	for _, d := range j.ports() {
		if d.what.State != Failed {
			j.awaits(d)
			continue
		}
		j.found = append(j.found, Finding{Gate: GateUsers, Last: j.Now, Problem: problem.Problem{
			Kind:   KindUnmet,
			Blocks: true,
			Title:  "clients would not reach the destination",
			Cause:  d.on() + d.what.cause,
			Remedy: d.what.remedy,
		}})
	}
	j.files()
	j.alike()
}

// failing names entries that no client needs right now.
func (j *judge) failing(d shared[doubt], blocks bool) {
	p := problem.Problem{
		Kind:   KindConfig,
		Blocks: blocks,
		Title:  "logins of the users file fail",
		Cause:  d.on() + d.what.cause,
		Remedy: d.what.remedy,
	}
	if j.Mirror != "" {
		p.Remedy = andTry(p.Remedy)
		p.Command = j.try()
	}
	j.lacks(p, false)
}

func andTry(remedy string) string { return strings.TrimSuffix(remedy, ".") + ", and try again." }

// unverifiable names the clients that no entry could help.
func (j *judge) unverifiable(rows []Row) {
	const because = "Lockstep verifies the logins for that cluster, and "
	each(rows, func(r Row) string {
		why, _ := r.beyondEntries()
		return why
	}, func(why string, rows []Row) {
		_, remedy := rows[0].beyondEntries()
		j.unmet(GateUsers, "logins", rows, because+why, remedy, nil)
	})
}

// beyondEntries says why Lockstep refuses a login whatever the users file has, or returns "".
func (n Need) beyondEntries() (why, remedy string) {
	const other = "Give those clients a password or a certificate that the users file has, or a listener with client_logins: pass."
	switch {
	case n.Value == WrongNonce:
		return "the library sends a wrong nonce in its SCRAM login",
			"Upgrade the library, in the case of librdkafka to 2.6.1 or later, or use PLAIN."
	case n.Value == Delegated:
		return "it can't verify delegation tokens", "Give those clients a login of their own."
	case n.Mechanism+n.Subject == "":
		return "it takes no client without a login", other
	case n.Mechanism != "" && n.Mechanism != "PLAIN" && !n.SCRAM():
		return "it can't verify " + n.Mechanism, other
	}
	return "", ""
}

// files names the instances whose users file is broken. That is serious, because a user may be revoked only in the file.
func (j *judge) files() {
	var broken []shared[string]
	for _, p := range j.Seen.Proofs {
		if p.Broken != "" {
			broken = share(broken, p.Broken, p.Instance)
		}
	}
	for _, b := range broken {
		j.found = append(j.found, Finding{Gate: GateUsers, Last: j.Now, Problem: problem.Problem{
			Kind:   KindConfig,
			Blocks: true,
			Title:  "a users file is broken",
			Cause:  b.on() + "the users may not be those that the files list (" + b.what + ")",
			Remedy: "Mend the file. Until then, a user that was removed from it may still log in, and Lockstep can't start.",
		}})
	}
}

// alike names the instances that would treat a client otherwise than the others do.
func (j *judge) alike() {
	var digests []shared[string]
	var changed time.Time
	var untold, plain, keyed, behind []string
	for _, p := range j.Seen.Proofs {
		if p.Untold {
			untold = append(untold, p.Instance)
			continue
		}
		if p.Digest != "" {
			digests = share(digests, p.Digest, p.Instance)
			changed = later(changed, p.Since)
		}
		if p.Ways.lack(j.Ways) {
			behind = append(behind, p.Instance)
		}
		for _, o := range j.Seen.Proofs {
			if p.Ways.lack(o.Ways) {
				plain = append(plain, p.Instance)
				keyed = append(keyed, o.Instance)
			}
		}
	}
	if len(untold) > 0 && len(j.Ways) > 0 {
		j.awaits(shared[doubt]{what: doubt{cause: "nothing is proven yet", remedy: awaitTrial().Words}, instances: untold})
	}
	if len(plain) > 0 {
		j.found = append(j.found, Finding{Gate: GateUsers, Last: j.Now, Problem: problem.Problem{
			Kind: KindUnmet, Blocks: true, Title: "the instances treat logins differently",
			Cause: "logins are swapped, or go to another port, on " +
				some("instance", sorted(keyed)) + " but not on " + some("instance", sorted(plain)),
			Remedy: "Give all instances the same client_logins and the same listeners in the same order, and restart those that you change.",
		}})
	} else if len(behind) > 0 { // only `lockstep check` has a file with which no instance runs
		j.warn(GateUsers, "logins are swapped, or go to another port, in this file but not on "+some("instance", sorted(behind)),
			"Restart each instance with this file.", nil)
	}
	if len(digests) > 1 && j.Now.Sub(changed) > rollout {
		var groups []string
		for _, d := range digests {
			groups = append(groups, some("instance", sorted(d.instances)))
		}
		j.lacks(problem.Problem{
			Kind:   KindConfig,
			Title:  "the instances have different users",
			Cause:  "the users or their principals differ between " + strings.Join(sorted(groups), " and "),
			Remedy: "Give all instances the same users file.",
		}, false)
	}
}

// lack reports whether some listener swaps logins or leads to a special port of the brokers in other, but not in w. Each has
// the listeners of one instance or file, so a client would be treated differently depending on where it connects. Port 0 is the
// one that Lockstep itself uses. Other ports' numbers may differ between sites.
func (w Ways) lack(other Ways) bool {
	for i, both := range other {
		for side, o := range both {
			own := w.of(Login{Listener: i})[side]
			switch {
			case len(w) > 0 && i >= len(w):
				// w has no such listener, so no client can meet a difference. An empty w stands for listeners that all have the
				// defaults.
			case o.Swap && !own.Swap:
				return true
			case o.Port != 0 && own.Port == 0:
				return true
			}
		}
	}
	return false
}

// shutOut names the clients that can't use the destination, on which they are, by the instances' proofs. That needs no switch. It
// returns their logins.
func (j *judge) shutOut() map[Login]bool {
	named := map[Login]bool{}
	refuses := func(d shared[doubt], clients string) {
		j.found = append(j.found, Finding{Last: j.Now, Problem: problem.Problem{
			Kind:   KindRefused,
			Blocks: true,
			Title:  "clients can't use the destination",
			Cause:  d.on() + d.what.cause + clients,
			Remedy: d.what.remedy,
		}})
	}
	for _, d := range j.doubts(j.working(j.To), j.To) {
		if d.what.State == Failed || d.what.State == Missing {
			refuses(d, ", which shuts out "+who(d.rows))
			for _, r := range d.rows {
				named[r.Login] = true
			}
		}
	}
	for _, d := range j.unseen() {
		if d.what.Side == j.To && d.what.Felt {
			refuses(d, "")
		}
	}
	for _, d := range j.ports() {
		if d.what.State == Failed {
			refuses(d, "")
		}
	}
	return named
}

// swappedAt returns the logins that Lockstep would verify for a side, wherever they were seen. It takes only those that the
// users file can have, and with which a real client has logged in, so that a stranger's failed login raises no alarm.
func (j *judge) swappedAt(side epoch.Side) []Row {
	return where(j.Seen.Rows, func(r Row) bool {
		return r.verifiable() && r.acceptedFromClient() && j.way(r.Login, side).Swap
	})
}

// working returns those whose clients run. One with only a certificate renews no row while the brokers refuse its user, so the
// proofs count too. It does not ask whether a login was replaced, because clients with other logins share default ids.
func (j *judge) working(side epoch.Side) []Row {
	return where(j.swappedAt(side), func(r Row) bool {
		return j.Now.Sub(r.Last) <= atWork || slices.ContainsFunc(j.Seen.Proofs, func(p Proof) bool { return p.felt(r.Login, side) })
	})
}

// idle warns of the failing logins at a side that are not among the rows which another rule judges.
func (j *judge) idle(side epoch.Side, judged []Row) {
	named := map[Login]bool{}
	for _, r := range judged {
		named[r.Login] = true
	}
	for _, d := range j.doubts(where(j.swappedAt(side), func(r Row) bool { return !named[r.Login] }), side) {
		if d.what.State == Failed {
			j.failing(d, false)
		}
	}
}

// Alone judges an instance in front of the one cluster that a migration has left. It has no front, so it knows no clients.
func Alone(p Proof, now time.Time) []Finding {
	j := newJudge(Case{Now: now, To: epoch.SideDestination, Ways: p.Ways, Seen: Seen{Proofs: []Proof{p}}})
	j.shutOut()
	for _, d := range j.unseen() {
		if d.what.State == Failed && !d.what.Felt {
			j.failing(d, false)
		}
	}
	j.files()
	return j.found
}
