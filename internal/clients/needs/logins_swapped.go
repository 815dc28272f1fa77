package needs

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// This file checks swapped logins. The fronts observe which users the clients log in as. Each instance tests those users' credentials from
// the users file at both clusters, and stores the results in its [LoginReport]. The checks here combine the two.

// rolloutTime is how long the instances' users files may differ before a warning is shown. Kubernetes takes up to two minutes to update a
// changed Secret in a pod.
const rolloutTime = 5 * time.Minute

// route returns how Lockstep connects a client with the login l to the given cluster: whether it swaps the login, and which broker port it
// uses.
func (c *Input) route(l Login, side epoch.Side) Route {
	switch {
	case len(c.Routes) > 0:
		return c.Routes.of(l)[side]
	case side == c.To:
		return Route{TLS: c.Destination.TLS, Identity: true}
	}
	return Route{TLS: c.Source.TLS, Identity: true}
}

func (c *Input) clusterLabel(side epoch.Side) string {
	if side == c.To {
		return "the destination"
	}
	return "the source"
}

func (c *Input) tryLoginsCommand() problem.Command {
	return problem.Run("switch --mirror", c.Mirror, "--check", "--try-logins")
}

// testedByFront reports whether a login is checked by a front, which tests the client's own login at the destination. Otherwise the
// instances' tests of the users file decide whether the login works.
func (j *judge) testedByFront(r Row) bool {
	switch {
	case j.route(r.Login, j.To).Swap:
		return false // Lockstep logs in at the destination for the client.
	case r.Kind != LogsIn || !r.verifiable():
		return true // The users file can't have a password for this login, so only a front can test the login.
	}

	// If the listener swaps logins at the source, the instances try the password of the users file at the destination.
	return !swapsLogins(j.Routes.of(r.Login))
}

// reported is a text, such as the digest of a users file, together with the instances that have reported it. It lets one message cover all
// these instances.
type reported struct {
	what      string
	instances []string
}

func addReported(all []reported, what, instance string) []reported {
	i := slices.IndexFunc(all, func(s reported) bool { return s.what == what })
	if i < 0 {
		i = len(all)
		all = append(all, reported{what: what})
	}
	all[i].instances = append(all[i].instances, instance)
	return all
}

// onInstances returns the beginning of a cause that the given instances have reported.
func onInstances(instances []string) string {
	return "on " + countAndList("instance", sorted(instances)) + ", "
}

// loginProblem is the problem that a test of a login or of a broker port has found, together with where it applies.
type loginProblem struct {
	problem.Problem
	Result
	instances []string // the instances that have reported the problem
	rows      []Row    // the observed logins that have the problem
}

// addLoginProblem adds a problem that an instance has reported. Equal problems are merged, so that one message covers all instances.
func addLoginProblem(all []loginProblem, p problem.Problem, r Result, instance string, rows ...Row) []loginProblem {
	i := slices.IndexFunc(all, func(d loginProblem) bool { return d.Result == r && d.Cause == p.Cause })
	if i < 0 {
		i = len(all)
		all = append(all, loginProblem{Problem: p, Result: r})
	}
	all[i].instances = append(all[i].instances, instance)
	all[i].rows = rows
	return all
}

func (d loginProblem) causeOnInstances() string { return onInstances(d.instances) + d.Cause }

// loginProblems returns the problems that the instances report for the logins in rows at one cluster.
func (j *judge) loginProblems(rows []Row, side epoch.Side) (all []loginProblem) {
	for _, p := range j.Seen.Proofs {
		var results []Result
		by := map[Result][]Row{}
		for _, r := range rows {
			got := Result{Side: side, Swap: j.route(r.Login, side).Swap}
			if its := p.Ways.of(r.Login); !swapsLogins(its) || its[side].Swap != got.Swap {
				continue // checkInstancesAgree reports that this instance's listeners differ.
			}
			got.State, got.Why = p.resultOf(loginHash(r.Login), side)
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
			all = addLoginProblem(all, r.explain(countAndList("user", names), j.clusterLabel(side)), r, p.Instance, by[r]...)
		}
	}
	return all
}

// unseenLoginProblems returns the problems that the instances report for entries of the users file whose clients no front has observed.
func (j *judge) unseenLoginProblems() (all []loginProblem) {
	for _, p := range j.Seen.Proofs {
		for _, o := range p.Outcomes {
			if !o.Seen && o.State != Accepted {
				all = addLoginProblem(all, o.Explain(j.clusterLabel(o.Side)), o.Result, p.Instance)
			}
		}
	}
	return all
}

// portProblems returns the problems that the instances report for the broker ports to which their listeners connect at the destination.
func (j *judge) portProblems() (all []loginProblem) {
	for _, p := range j.Seen.Proofs {
		for _, port := range p.Ports {
			if port.Side == j.To && port.State != Accepted {
				all = addLoginProblem(all, port.Explain(j.clusterLabel(j.To)), Result{State: port.State}, p.Instance)
			}
		}
	}
	return all
}

// reportAsWarning adds a finding that the verdict shows as a warning, even if the finding forbids a planned switch.
func (j *judge) reportAsWarning(p problem.Problem, transient bool) {
	j.found = append(j.found, Finding{Problem: p, Gate: GateUsers, Last: j.Now, WarnInVerdict: true, Transient: transient})
}

func (j *judge) reportPending(d loginProblem) {
	p := problem.Problem{
		Kind:    KindUnproven,
		Unknown: UnknownLogins,
		Blocks:  true,
		Title:   "logins not proven yet",
		Cause:   d.causeOnInstances(),
		Remedy:  d.Remedy,
	}
	p.Named = awaitTrialAdvice().Commands.In(p.Remedy)
	j.reportAsWarning(p, true)
}

// checkSwappedLogins checks the observed clients that need an entry in the users file.
func (j *judge) checkSwappedLogins() {
	rows := filterRows(slices.Concat(j.needs[Connects], j.needs[LogsIn]), func(r Row) bool {
		return !j.testedByFront(r) && (r.Kind == LogsIn || r.Mechanism == "")
	})
	j.reportUnverifiable(filterRows(rows, func(r Row) bool { return j.route(r.Login, j.To).Swap }))
	rows = filterRows(rows, func(r Row) bool { return r.verifiable() && j.listenerRefusal(r) == "" })
	// withPassword has the logins whose passwords go to the source's brokers. For these, also check that the source accepts the password in
	// the users file. If it does, the file evidently has the password that the clients use. This matters because, after a switch, Lockstep
	// verifies the clients against the users file.
	withPassword := filterRows(rows, func(r Row) bool { return r.Mechanism != "" && !j.route(r.Login, j.To.Other()).Swap })
	for _, d := range slices.Concat(j.loginProblems(rows, j.To), j.loginProblems(withPassword, j.To.Other())) {
		switch {
		case d.Side != j.To && d.State == Missing:
		case d.State == Failed:
			j.reportUnmet(GateUsers, "logins", d.rows, d.causeOnInstances(), andTry(d.Remedy), j.tryLoginsCommand())
		case d.State == Missing && d.Swap:
			j.reportUnmet(GateUsers, "logins", d.rows, d.causeOnInstances(), d.Remedy, nil)
		case !slices.ContainsFunc(d.rows, j.isCurrent):
		case d.State == PartlyAccepted:
			j.reportAsWarning(problem.Problem{
				Kind:   KindConfig,
				Title:  "a change of password is not finished",
				Cause:  d.causeOnInstances(),
				Remedy: d.Remedy,
			}, false)
		case d.State == Missing, d.State == Unsafe:
			j.reportUnknown(GateUsers, UnknownLogins, d.causeOnInstances(), d.Remedy, nil)
		default:
			j.reportPending(d)
		}
	}
	j.checkIdleLogins(j.To, rows)
	// Warn about logins that fail at the source too. The second argument exempts the logins of running clients, because reportLockedOut
	// reports those.
	j.checkIdleLogins(j.To.Other(), j.activeSwappedAt(j.To.Other()))
}

// checkInstances checks each instance's users file and broker ports, regardless of which clients the fronts have observed.
func (j *judge) checkInstances() {
	// Go through the entries of the users file that no front has seen in use, and whose test login has not succeeded. The field Swap is
	// true if the test used the credentials that Lockstep swaps in, and false if it used the client's own password. The field Felt is true
	// if the login has recently failed for a real client too.
	for _, d := range j.unseenLoginProblems() {
		switch {
		case d.Felt && d.Side != j.To: // reportLockedOut reports this case.
		case d.Swap && d.State == Failed:
			j.reportFailingEntries(d, d.Side == j.To)
		case d.Swap && d.Side == j.To:
			j.reportPending(d)
		case d.Side == j.To || (!d.Swap && d.State != PartlyAccepted):
			// A test login with the client's own password has not succeeded. Only warn, because the test had to guess the SASL mechanism:
			// no front has seen these users log in.
			//
			// An entry in the users file can have two passwords, and PartlyAccepted means that only one of them works. That state is
			// reported only for the destination.
			j.warn(GateUsers, d.causeOnInstances(), d.Remedy, nil)
		}
	}
	for _, d := range j.portProblems() {
		if d.State != Failed {
			j.reportPending(d)
			continue
		}
		j.found = append(j.found, Finding{Gate: GateUsers, Last: j.Now, Problem: problem.Problem{
			Kind:   KindUnmet,
			Blocks: true,
			Title:  "clients would not reach the destination",
			Cause:  d.causeOnInstances(),
			Remedy: d.Remedy,
		}})
	}
	j.checkUsersFiles()
	j.checkInstancesAgree()
}

// reportFailingEntries reports that the test logins of some users in the users file have failed. No client is using these logins at the
// moment.
func (j *judge) reportFailingEntries(d loginProblem, blocks bool) {
	p := problem.Problem{
		Kind:   KindConfig,
		Blocks: blocks,
		Title:  "logins of the users file fail",
		Cause:  d.causeOnInstances(),
		Remedy: d.Remedy,
	}
	if j.Mirror != "" {
		p.Remedy = andTry(p.Remedy)
		p.Command = j.tryLoginsCommand()
	}
	j.reportAsWarning(p, false)
}

func andTry(remedy string) string { return strings.TrimSuffix(remedy, ".") + ", and try again." }

// reportUnverifiable reports the clients whose logins Lockstep can't verify, whatever the users file contains.
func (j *judge) reportUnverifiable(rows []Row) {
	const because = "Lockstep verifies the logins for that cluster, and "
	forEachGroup(rows, func(r Row) string {
		why, _ := r.whyUnverifiable()
		return why
	}, func(why string, rows []Row) {
		_, remedy := rows[0].whyUnverifiable()
		j.reportUnmet(GateUsers, "logins", rows, because+why, remedy, nil)
	})
}

// whyUnverifiable returns the reason why Lockstep refuses a login whatever the users file contains, and a remedy. It returns empty strings
// if there is no such reason.
func (n Need) whyUnverifiable() (why, remedy string) {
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

// checkUsersFiles reports the instances whose users file is broken. That is serious, because an instance may go on using the users that it
// loaded earlier. A user who has been removed from the file could then still log in.
func (j *judge) checkUsersFiles() {
	var broken []reported
	for _, p := range j.Seen.Proofs {
		if p.Broken != "" {
			broken = addReported(broken, p.Broken, p.Instance)
		}
	}
	for _, b := range broken {
		j.found = append(j.found, Finding{Gate: GateUsers, Last: j.Now, Problem: problem.Problem{
			Kind:   KindConfig,
			Blocks: true,
			Title:  "a users file is broken",
			Cause:  onInstances(b.instances) + "the users may not be those that the files list (" + b.what + ")",
			Remedy: "Mend the file. Until then, a user that was removed from it may still log in, and Lockstep can't start.",
		}})
	}
}

// checkInstancesAgree reports the instances that would treat a client differently from the other instances, because their listeners or
// users files differ.
func (j *judge) checkInstancesAgree() {
	var digests []reported
	var changed time.Time
	var unreported, plain, keyed, behind []string
	for _, p := range j.Seen.Proofs {
		if p.Untold {
			unreported = append(unreported, p.Instance)
			continue
		}
		if p.Digest != "" {
			digests = addReported(digests, p.Digest, p.Instance)
			changed = later(changed, p.Since)
		}
		if p.Ways.lack(j.Routes) {
			behind = append(behind, p.Instance)
		}
		for _, o := range j.Seen.Proofs {
			if p.Ways.lack(o.Ways) {
				plain = append(plain, p.Instance)
				keyed = append(keyed, o.Instance)
			}
		}
	}
	if len(unreported) > 0 && len(j.Routes) > 0 {
		j.reportPending(loginProblem{
			Problem:   problem.Problem{Cause: "nothing is proven yet", Remedy: awaitTrialAdvice().Words},
			instances: unreported,
		})
	}
	if len(plain) > 0 {
		j.found = append(j.found, Finding{Gate: GateUsers, Last: j.Now, Problem: problem.Problem{
			Kind: KindUnmet, Blocks: true, Title: "the instances treat logins differently",
			Cause: "logins are swapped, or go to another port, on " +
				countAndList("instance", sorted(keyed)) + " but not on " + countAndList("instance", sorted(plain)),
			Remedy: "Give all instances the same client_logins and the same listeners in the same order, and restart those that you change.",
		}})
	} else if len(behind) > 0 {
		// The configuration being checked swaps logins or sets broker ports, and some running instances don't. Only `lockstep check` can
		// find this, because it can be given a configuration that no running instance uses.
		j.warn(GateUsers, "logins are swapped, or go to another port, in this file but not on "+countAndList("instance", sorted(behind)),
			"Restart each instance with this file.", nil)
	}
	if len(digests) > 1 && j.Now.Sub(changed) > rolloutTime {
		var groups []string
		for _, d := range digests {
			groups = append(groups, countAndList("instance", sorted(d.instances)))
		}
		j.reportAsWarning(problem.Problem{
			Kind:   KindConfig,
			Title:  "the instances have different users",
			Cause:  "the users or their principals differ between " + strings.Join(sorted(groups), " and "),
			Remedy: "Give all instances the same users file.",
		}, false)
	}
}

// lack compares the listeners of two instances or configuration files. It reports whether some listener swaps logins in other but not in w,
// or has a special broker port in other but not in w. With such a difference, a client's treatment depends on the instance that it connects
// to.
//
// lack doesn't compare the ports' numbers, because they may differ between sites.
func (w Routes) lack(other Routes) bool {
	for i, both := range other {
		for side, o := range both {
			own := w.of(Login{Listener: i})[side]
			switch {
			case len(w) > 0 && i >= len(w):
				// w has no such listener, so no client can notice a difference. An empty w means that all listeners have the default
				// settings.
			case o.Swap && !own.Swap:
				return true
			case o.Port != 0 && own.Port == 0:
				return true
			}
		}
	}
	return false
}

// reportLockedOut reports the clients that Lockstep sends to the destination, but can't log in or connect there. It finds them from the
// instances' regular tests of the users file and of the broker ports. Clients can be locked out like this without any switch.
// reportLockedOut returns the logins of these clients.
func (j *judge) reportLockedOut() map[Login]bool {
	named := map[Login]bool{}
	refuses := func(d loginProblem, clients string) {
		j.found = append(j.found, Finding{Last: j.Now, Problem: problem.Problem{
			Kind:   KindRefused,
			Blocks: true,
			Title:  "clients can't use the destination",
			Cause:  d.causeOnInstances() + clients,
			Remedy: d.Remedy,
		}})
	}
	for _, d := range j.loginProblems(j.activeSwappedAt(j.To), j.To) {
		if d.State == Failed || d.State == Missing {
			refuses(d, ", which shuts out "+describeClients(d.rows))
			for _, r := range d.rows {
				named[r.Login] = true
			}
		}
	}
	for _, d := range j.unseenLoginProblems() {
		if d.Side == j.To && d.Felt {
			refuses(d, "")
		}
	}
	for _, d := range j.portProblems() {
		if d.State == Failed {
			refuses(d, "")
		}
	}
	return named
}

// swappedAt returns the clients' logins that Lockstep would swap at the given cluster. The fronts may have observed these logins at either
// cluster. swappedAt omits the kinds of login that the users file doesn't support, such as Kerberos. It also omits logins that have never
// worked for a real client, so that a stranger's failed login is not reported as a problem.
func (j *judge) swappedAt(side epoch.Side) []Row {
	return filterRows(j.Seen.Rows, func(r Row) bool {
		return r.verifiable() && r.acceptedFromClient() && j.route(r.Login, side).Swap
	})
}

// activeSwappedAt returns the logins that Lockstep would swap at the given cluster, and whose clients are running. A client counts as
// running if a front has observed it recently. It also counts as running if its login has recently failed. That rule is for clients that
// have only a certificate, because the fronts store no observation of such a client while the brokers refuse its swapped login.
//
// A login stays in the result even if its client id has since used another login, because different clients can share a default client id.
func (j *judge) activeSwappedAt(side epoch.Side) []Row {
	return filterRows(j.swappedAt(side), func(r Row) bool {
		return j.Now.Sub(r.Last) <= activeTimeout || slices.ContainsFunc(j.Seen.Proofs, func(p LoginReport) bool {
			return p.failedForClient(r.Login, side)
		})
	})
}

// checkIdleLogins warns about swapped logins that fail at the given cluster, but that no client currently depends on there. judged lists
// the logins that clients do depend on. checkIdleLogins skips those, because other checks report them.
func (j *judge) checkIdleLogins(side epoch.Side, judged []Row) {
	named := map[Login]bool{}
	for _, r := range judged {
		named[r.Login] = true
	}
	for _, d := range j.loginProblems(filterRows(j.swappedAt(side), func(r Row) bool { return !named[r.Login] }), side) {
		if d.State == Failed {
			j.reportFailingEntries(d, false)
		}
	}
}

// JudgeWithoutFront returns the problems with the swapped logins and broker ports of an instance that has no front. An instance has no
// front when a migration is over and only one cluster is left. Only fronts observe clients, so the findings rest on p alone, which has the
// results of the instance's own test logins.
func JudgeWithoutFront(p LoginReport, now time.Time) []Finding {
	j := newJudge(Input{Now: now, To: epoch.SideDestination, Routes: p.Ways, Seen: Observations{Proofs: []LoginReport{p}}})
	j.reportLockedOut()
	for _, d := range j.unseenLoginProblems() {
		if d.State == Failed && !d.Felt {
			j.reportFailingEntries(d, false)
		}
	}
	j.checkUsersFiles()
	return j.found
}
