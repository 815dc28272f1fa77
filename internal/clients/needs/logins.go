package needs

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Alert begins the refusal of a broker that has ended a TLS handshake.
const Alert = "the alert "

// Entrance returns the part of a login that needs no secret.
func (l Login) Entrance() Need {
	return Need{Kind: Connects, Login: Login{Mechanism: l.Mechanism, Subject: l.Subject, Listener: l.Listener}}
}

func (l Login) named() string {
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
		names = append(names, r.named())
	}
	return some("user", names)
}

// standing is what is known of a login at the destination. The gravest comes first.
type standing int

const (
	proven standing = iota
	delegated
	absent
	strictNonce
	rejected
	untried
	untriable
)

// barred says why the destination's listener would not take a login from anybody, or returns "".
func (j *judge) barred(r Row) string {
	way := j.way(r.Login, j.To)
	switch known := len(j.Destination.APIs) > 0 && way.Port == 0; {
	case way.Swap:
		return ""
	case known && r.Mechanism == "" && j.Destination.SASL:
		return "only the brokers there demand a SASL login"
	case known && r.Mechanism != "" && !j.Destination.SASL:
		return "the listener there takes no SASL login"
	}
	if no := j.there.refusal(r.Entrance()); no != "" {
		return "the brokers there have answered a trial with " + no
	}
	return ""
}

// standing judges a login that the source has accepted. j.there has the destination's responses to clients and to trials. In a
// trial, a front tests a client's login at the other cluster.
func (j *judge) standing(r Row) standing {
	knows := func(o Offer) bool { return slices.Contains(o.Users[r.User], r.Mechanism) }
	_, accepted := j.there.accepted[r.Gist()]
	no := j.there.refusal(r.Need) // the error, if the newest response was one
	// Users has the SCRAM users that a cluster lists, and is nil if they could not be read. A managed cluster keeps its users
	// elsewhere, and may list none. Then a trial decides.
	lacks := r.SCRAM() && j.Destination.Users != nil && !knows(j.Destination)
	listsAny := len(j.Destination.Users) > 0
	openAndListsOthers := listsAny && r.Open
	works := accepted && no == ""
	// librdkafka before 2.6.1 sends a wrong nonce in its SCRAM login, which Kafka 4 refuses. Library is empty if the client has
	// not told the brokers its library's name.
	namelessWrongNonce := r.Value == WrongNonce && r.Library == ""
	switch {
	case j.barred(r) != "":
		return proven // it is named for that already
	case r.Value == Delegated:
		return delegated
	case lacks && listsAny && knows(j.Source):
		return absent // Both clusters list their users, and only the source has this one.
	case lacks && !accepted && knows(j.Source):
		return absent // Only the source lists the user, and no login has worked at the destination.
	case lacks && !accepted && openAndListsOthers:
		return absent // The destination lists other users, a client is logged in as this one, and no login has worked there.
	case works && (!namelessWrongNonce || !j.Destination.kafka4()):
		// The destination has accepted the login. That proves nothing for a nameless library with a wrong nonce at Kafka 4. All
		// nameless libraries share one result, so the accepted login may have been that of a correct one.
		return proven
	case r.Value == WrongNonce && j.Destination.kafka4():
		return strictNonce
	case no != "":
		return rejected
	case r.SCRAM() && j.there.logins[r.Login]: // both libraries log in at the source, so they have the same password
		return proven
	case r.Triable() && !swaps(j.Ways.of(r.Login)) && !j.there.withheld[r.Gist()]:
		return untried
	}
	return untriable
}

// ProvenBefore reports whether some instance has yet to end the trials that were asked for at a time.
func (s Seen) ProvenBefore(asked time.Time) bool {
	return slices.ContainsFunc(s.Proofs, func(p Proof) bool { return len(p.Ways) > 0 && p.Asked.Before(asked) })
}

// Untried reports whether a login that is in use has had no trial since a time, although it can have one.
func Untried(c Case, since time.Time) bool {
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
	// stillRefused takes a row of the kind Connects, which has only a login's mechanism and certificate. If the destination has
	// refused those earlier, a new trial must show whether that has been mended.
	stillRefused := func(r Row) bool {
		if !j.passes(r) || r.Last.Before(since) {
			return false // Lockstep swaps this login, so no front tries it. Or no client has used it since that time.
		}
		return !tried[r.Gist()] && j.there.refusal(r.Need) != ""
	}
	awaitsTrial := func(r Row) bool {
		switch {
		case swaps(j.Ways.of(r.Login)):
			return false // Its listener swaps logins, so the instances try the credentials of the users file instead.
		case r.Last.Before(since):
			return false // It is not in use.
		case !r.Triable() || tried[r.Gist()]:
			return false // It can have no trial, or has had one.
		}

		// If the same login was tried with another client library (users), that will do. franz-go 1.20 names its library only
		// on its first connections, so a trial under that name would never come. But a library with a wrong nonce needs its own
		// trial, because Kafka 4 refuses it whatever the password. So does one that the destination has refused.
		return r.Value == WrongNonce || !users[r.Login] || j.there.refusal(r.Need) != ""
	}
	return slices.ContainsFunc(j.needs[Connects], stillRefused) || slices.ContainsFunc(j.needs[LogsIn], awaitsTrial)
}

// Logins returns those of the source's clients that forbid a switch if the destination lacks them, without their subjects.
func Logins(c Case) map[Login]bool {
	j := newJudge(c)
	all := map[Login]bool{}
	for _, r := range where(j.needs[LogsIn], j.current) {
		all[Login{Mechanism: r.Mechanism, User: r.User}] = true
	}
	return all
}

func (j *judge) logins() {
	const what = "logins"
	try := j.try()
	each(j.needs[Connects], j.barred, func(why string, rows []Row) {
		if r := rows[0]; r.Subject != "" && strings.Contains(why, Alert) {
			j.unmet(GateUsers, what, rows, why,
				"Add the issuer of the certificate "+quoted(r.Subject)+" to the truststore of those brokers, and try again.", try)
			return
		}
		if len(j.Ways) > 0 {
			j.unmet(GateUsers, what, rows, why,
				fmt.Sprintf("Put a port of the destination that takes this kind of login into listeners[%d].at.",
					j.Ways.Index(rows[0].Login)), nil)
			return
		}
		j.unmet(GateUsers, what, rows, why,
			"Give the destination a listener with the source's kind of login, and put its address into Lockstep's file.", nil)
	})
	// withoutSASL has the clients without a SASL login that the destination could refuse all the same. way says how Lockstep
	// would connect them to it.
	withoutSASL := where(j.needs[Connects], func(r Row) bool {
		way := j.way(r.Login, j.To)
		if r.Mechanism != "" {
			return false // It uses SASL, and is judged by its row of the kind LogsIn, which has the user.
		}

		// The destination may refuse a TLS certificate, whose Subject is the client's own or the one that the listener shows
		// for all. And a Port other than 0 is a listener of the brokers that Lockstep's own connections have not tested.
		showsCertificate := r.Subject+way.Subject != "" && way.TLS
		return showsCertificate || way.Port != 0
	})
	each(where(slices.Concat(j.needs[LogsIn], withoutSASL), j.passes), j.standing, func(s standing, rows []Row) {
		first := rows[0]
		switch s {
		case delegated:
			j.unmet(GateUsers, what, rows, "delegation tokens are valid only on the source",
				"Give those clients a login of their own, or end them for the switch.", nil)
		case absent:
			j.unmet(GateUsers, what, rows, "the brokers there lack "+usersOf(rows), "Create each user there with the same password.",
				j.Destination.Tool("kafka-configs.sh", "--alter", "--entity-type", "users",
					"--entity-name", first.User, "--add-config", first.Mechanism+"=[password=PASSWORD]"))
		case strictNonce:
			j.unmet(GateUsers, what, rows, "the library sends a wrong nonce in its SCRAM login, which Kafka 4 no longer accepts",
				"Upgrade the library, in the case of librdkafka to 2.6.1 or later.", nil)
		case rejected:
			j.unmet(GateUsers, what, rows, "the brokers there have refused the login of "+usersOf(rows),
				"Give each user the same credentials there, and try again.", try)
		default:
			j.unproven(where(rows, j.current), s == untried, try)
		}
	})
}

func (j *judge) unproven(rows []Row, triable bool, try problem.Command) {
	if len(rows) == 0 {
		return
	}
	f := Finding{Gate: GateUsers, Problem: problem.Problem{
		Kind:    KindUnproven,
		Unknown: UnknownLogins,
		Title:   "logins not proven on the destination",
		Remedy:  "Try each login on the destination yourself.",
		Cause:   "it is not known whether the destination accepts the login of " + usersOf(rows) + ", as used by " + who(rows),
	}}
	if slices.ContainsFunc(rows, func(r Row) bool { return j.there.withheld[r.Gist()] }) {
		f.Remedy = "Try each login yourself, because Lockstep sends a login that came with TLS only to brokers whose certificate it verifies."
	}
	if slices.ContainsFunc(rows, func(r Row) bool { return r.Value == Fragile }) {
		f.Remedy += " Lockstep tries no SCRAM login of kafkajs or kafka-python, because their clients could stop."
	}
	if triable {
		f.Remedy = "Try the logins while the clients run, which closes one connection of each user and library."
		f.Command = try
		f.Last = lastOf(where(rows, func(r Row) bool { return r.Open }))
	}
	j.found = append(j.found, f)
}
