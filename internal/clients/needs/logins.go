package needs

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// TLSAlertPrefix begins the description of a refused connection if the broker has aborted the TLS handshake with an alert.
const TLSAlertPrefix = "the alert "

// Entrance returns the part of a login that can be tested without a secret: the SASL mechanism, the certificate's subject and the listener.
func (l Login) Entrance() Need {
	return Need{Kind: Connects, Login: Login{Mechanism: l.Mechanism, Subject: l.Subject, Listener: l.Listener}}
}

func (l Login) describe() string {
	switch {
	case l.User != "":
		return quoted(l.User) + " with " + l.Mechanism
	case l.Mechanism != "":
		return "of " + l.Mechanism
	case l.Subject != "":
		return quoted(l.Subject)
	}
	return "ANONYMOUS"
}

func usersOf(rows []Row) string {
	var names []string
	for _, r := range rows {
		names = append(names, r.describe())
	}
	return countAndList("user", names)
}

// loginStatus says whether a client's login would work on the destination, or why it would fail, or that it is untested. After loginWorks,
// the values are ordered from the most to the least serious.
type loginStatus int

const (
	loginWorks loginStatus = iota
	usesDelegationToken
	userMissing
	nonceRefused
	loginRefused
	untried
	untriable
)

// listenerRefusal returns the reason why the destination's listener would refuse this kind of login for every user. It returns "" if no
// such reason is known.
func (j *judge) listenerRefusal(r Row) string {
	route := j.route(r.Login, j.To)
	switch known := len(j.Destination.APIs) > 0 && route.Port == 0; {
	case route.Swap:
		return ""
	case known && r.Mechanism == "" && j.Destination.SASL:
		return "only the brokers there demand a SASL login"
	case known && r.Mechanism != "" && !j.Destination.SASL:
		return "the listener there takes no SASL login"
	}
	if no := j.destResults.refusal(r.Entrance()); no != "" {
		return "the brokers there have answered a trial with " + no
	}
	return ""
}

// loginStatusOf determines whether a login that the source has accepted would work on the destination. It uses the destination's responses
// to clients and to trials. In a trial, a front tests a client's login at the other cluster.
func (j *judge) loginStatusOf(r Row) loginStatus {
	knows := func(o Offer) bool { return slices.Contains(o.Users[r.User], r.Mechanism) }
	_, accepted := j.destResults.accepted[r.Gist()]
	no := j.destResults.refusal(r.Need) // the error, if the destination's latest response was an error
	// Users has the SCRAM users that a cluster lists, and is nil if the list could not be read. A managed cluster stores its users
	// elsewhere, and may list none. In that case only a test login shows whether the user exists.
	lacks := r.SCRAM() && j.Destination.Users != nil && !knows(j.Destination)
	listsAny := len(j.Destination.Users) > 0
	openAndListsOthers := listsAny && r.Open
	works := accepted && no == ""
	// librdkafka before 2.6.1 sends a wrong nonce in its SCRAM login, which Kafka 4 refuses. Library is empty if the client has not sent
	// its library's name to the brokers.
	namelessWrongNonce := r.Value == WrongNonce && r.Library == ""
	switch {
	case j.listenerRefusal(r) != "":
		return loginWorks // Another finding already reports that the listener refuses this kind of login.
	case r.Value == Delegated:
		return usesDelegationToken
	case lacks && listsAny && knows(j.Source):
		return userMissing // Both clusters list their users, and only the source has this user.
	case lacks && !accepted && knows(j.Source):
		return userMissing // Only the source lists the user, and no login has worked at the destination.
	case lacks && !accepted && openAndListsOthers:
		// A client is currently logged in with this user name. The destination lists only other users, and has never accepted the login.
		return userMissing
	case works && (!namelessWrongNonce || !j.Destination.hasKafka4()):
		// The destination has accepted the login, so the login works. The condition excludes a library that sends no name and a wrong SCRAM
		// nonce, if the destination runs Kafka 4. Results are stored by library name, so the accepted login may have come from another
		// nameless library that sends a correct nonce.
		return loginWorks
	case r.Value == WrongNonce && j.Destination.hasKafka4():
		return nonceRefused
	case no != "":
		return loginRefused
	case r.SCRAM() && j.destResults.logins[r.Login]:
		// The destination has accepted this user from a client with another library. Both clients log in successfully at the source, so
		// they have the same password.
		return loginWorks
	case r.Triable() && !swapsLogins(j.Routes.of(r.Login)) && !j.destResults.withheld[r.Gist()]:
		return untried
	}
	return untriable
}

// ProvenBefore reports whether some instance's results for the logins in its users file are outdated. requested is the time at which all
// instances were told to test these logins again. An instance's results are outdated until it has finished those tests.
func (s Observations) ProvenBefore(requested time.Time) bool {
	return slices.ContainsFunc(s.Proofs, func(p LoginReport) bool { return len(p.Ways) > 0 && p.Asked.Before(requested) })
}

// AwaitsTrials reports whether the test of some login at the destination is still outstanding. It considers the logins that are in use and
// can be tested. Tests from before the given time don't count.
func AwaitsTrials(c Input, since time.Time) bool {
	tried := map[Need]bool{}
	users := map[Login]bool{}
	for _, r := range c.Seen.Rows {
		if r.Tried && r.Side == c.To && !r.Last.Before(since) {
			tried[r.Need] = true
			users[r.Login] = true
		}
	}
	j := newJudge(c)
	if c.Seen.ProvenBefore(since) {
		return true
	}
	// stillRefused reports whether the destination has refused a combination of SASL mechanism and certificate, and no front has tested
	// that combination again yet. A new test must show whether the problem has been fixed.
	stillRefused := func(r Row) bool {
		if !j.testedByFront(r) || r.Last.Before(since) {
			// No front tests this login, because Lockstep swaps it, or because no client has used it since the given time.
			return false
		}
		return !tried[r.Gist()] && j.destResults.refusal(r.Need) != ""
	}
	awaitsTrial := func(r Row) bool {
		switch {
		case swapsLogins(j.Routes.of(r.Login)):
			return false // The client's listener swaps logins, so the instances test the credentials of the users file instead.
		case r.Last.Before(since):
			return false // The login is not in use.
		case !r.Triable() || tried[r.Gist()]:
			return false // The login can't be tested, or has been tested already.
		}

		// Fronts test each login separately for each client library's name, but one test of the login is normally enough. Waiting for every
		// name could take for ever, because franz-go 1.20 sends its name only on its first connections.
		//
		// Two kinds of library do need their own test. One sends a wrong nonce in its SCRAM login, which Kafka 4 refuses whatever the
		// password is. The other is a library whose login the destination has refused before.
		return r.Value == WrongNonce || !users[r.Login] || j.destResults.refusal(r.Need) != ""
	}
	return slices.ContainsFunc(j.needs[Connects], stillRefused) || slices.ContainsFunc(j.needs[LogsIn], awaitsTrial)
}

// CurrentLogins returns the SASL logins that the source's clients currently use. A switch is forbidden if the destination lacks one of
// them. Each login in the result has only its mechanism and user.
func CurrentLogins(c Input) map[Login]bool {
	j := newJudge(c)
	all := map[Login]bool{}
	for _, r := range filterRows(j.needs[LogsIn], j.isCurrent) {
		all[Login{Mechanism: r.Mechanism, User: r.User}] = true
	}
	return all
}

func (j *judge) checkLogins() {
	const what = "logins"
	try := j.tryLoginsCommand()
	forEachGroup(j.needs[Connects], j.listenerRefusal, func(why string, rows []Row) {
		if r := rows[0]; r.Subject != "" && strings.Contains(why, TLSAlertPrefix) {
			j.reportUnmet(GateUsers, what, rows, why,
				"Add the issuer of the certificate "+quoted(r.Subject)+" to the truststore of those brokers, and try again.", try)
			return
		}
		if len(j.Routes) > 0 {
			j.reportUnmet(GateUsers, what, rows, why,
				fmt.Sprintf("Put a port of the destination that takes this kind of login into listeners[%d].at.",
					j.Routes.Index(rows[0].Login)), nil)
			return
		}
		j.reportUnmet(GateUsers, what, rows, why,
			"Give the destination a listener with the source's kind of login, and put its address into Lockstep's file.", nil)
	})
	// A client without SASL has no password that could be wrong, but its connection to the destination can fail for other reasons.
	// withoutSASL has the clients for which that is possible. route says how Lockstep would connect a client to the destination.
	withoutSASL := filterRows(j.needs[Connects], func(r Row) bool {
		route := j.route(r.Login, j.To)
		if r.Mechanism != "" {
			return false // The client uses SASL, so its full login with the user name (LogsIn) is checked instead.
		}

		// The destination may refuse the TLS certificate that Lockstep presents for the client. A non-zero route.Port is a risk too. It
		// means that clients are connected to a different broker port than Lockstep itself uses, so Lockstep's own connections have not
		// tested that port.
		showsCertificate := r.Subject+route.Subject != "" && route.TLS
		return showsCertificate || route.Port != 0
	})
	forEachGroup(filterRows(slices.Concat(j.needs[LogsIn], withoutSASL), j.testedByFront),
		j.loginStatusOf, func(s loginStatus, rows []Row) {
			first := rows[0]
			switch s {
			case usesDelegationToken:
				j.reportUnmet(GateUsers, what, rows, "delegation tokens are valid only on the source",
					"Give those clients a login of their own, or end them for the switch.", nil)
			case userMissing:
				j.reportUnmet(GateUsers, what, rows, "the brokers there lack "+usersOf(rows),
					"Create each user there with the same password.",
					j.Destination.Tool("kafka-configs.sh", "--alter", "--entity-type", "users",
						"--entity-name", first.User, "--add-config", first.Mechanism+"=[password=PASSWORD]"))
			case nonceRefused:
				j.reportUnmet(GateUsers, what, rows, "the library sends a wrong nonce in its SCRAM login, which Kafka 4 no longer accepts",
					"Upgrade the library, in the case of librdkafka to 2.6.1 or later.", nil)
			case loginRefused:
				j.reportUnmet(GateUsers, what, rows, "the brokers there have refused the login of "+usersOf(rows),
					"Give each user the same credentials there, and try again.", try)
			default:
				j.reportUntested(filterRows(rows, j.isCurrent), s == untried, try)
			}
		})
}

func (j *judge) reportUntested(rows []Row, triable bool, try problem.Command) {
	if len(rows) == 0 {
		return
	}
	f := Finding{Gate: GateUsers, Problem: problem.Problem{
		Kind:    KindUnproven,
		Unknown: UnknownLogins,
		Title:   "logins not proven on the destination",
		Remedy:  "Try each login on the destination yourself.",
		Cause:   "it is not known whether the destination accepts the login of " + usersOf(rows) + ", as used by " + describeClients(rows),
	}}
	if slices.ContainsFunc(rows, func(r Row) bool { return j.destResults.withheld[r.Gist()] }) {
		f.Remedy = "Try each login yourself, because Lockstep sends a login that came with TLS only to brokers whose certificate it verifies."
	}
	if slices.ContainsFunc(rows, func(r Row) bool { return r.Value == Fragile }) {
		f.Remedy += " Lockstep tries no SCRAM login of kafkajs or kafka-python, because their clients could stop."
	}
	if triable {
		f.Remedy = "Try the logins while the clients run, which closes one connection of each user and library."
		f.Command = try
		f.Last = lastUsed(filterRows(rows, func(r Row) bool { return r.Open }))
	}
	j.found = append(j.found, f)
}
