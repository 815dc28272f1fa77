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

func (j *judge) standing(r Row) standing {
	knows := func(o Offer) bool { return slices.Contains(o.Users[r.User], r.Mechanism) }
	_, accepted := j.there.accepted[r.Gist()]
	no := j.there.refusal(r.Need)
	// A managed cluster keeps its users elsewhere, and may list none. Then a trial decides.
	lacks := r.SCRAM() && j.Destination.Users != nil && !knows(j.Destination)
	listsAny := len(j.Destination.Users) > 0
	openAndListsOthers := listsAny && r.Open
	works := accepted && no == ""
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
		// The destination has accepted the login. Only for a wrong nonce at Kafka 4 does that prove nothing if the library has no
		// name, because such libraries share one trial.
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
	stillRefused := func(r Row) bool {
		if !j.passes(r) || r.Last.Before(since) {
			return false // No front's trial decides about it, or it is not in use.
		}
		return !tried[r.Gist()] && j.there.refusal(r.Need) != ""
	}
	awaitsTrial := func(r Row) bool {
		switch {
		case swaps(j.Ways.of(r.Login)):
			return false // The instances' proofs decide about it.
		case r.Last.Before(since):
			return false // It is not in use.
		case !r.Triable() || tried[r.Gist()]:
			return false // It can have no trial, or has had one.
		}

		// The trial of the same login with another library will do, unless the nonce is wrong or the destination has refused this one.
		// franz-go 1.20 names itself only on its first connections, so no later login is like those.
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
	withoutSASL := where(j.needs[Connects], func(r Row) bool {
		way := j.way(r.Login, j.To)
		if r.Mechanism != "" {
			return false // Its row of the kind LogsIn is judged instead.
		}

		// Without SASL, the destination may still refuse a certificate, or a client that comes to another port than Lockstep does.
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
