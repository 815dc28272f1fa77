package acls

import (
	"fmt"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Wording holds what the problems about gains need to know.
type Wording struct {
	Mirror string
	Kept   map[ledger.ACL]bool // the copies of what the source has lost at once, under the destination's names
	Tool   problem.Command     // kafka-acls.sh with the flags that reach the destination, or nil
	// NoAuthorizer says that the destination allows everything.
	NoAuthorizer bool
	// Returns says that the clients would go back to the mirror's source, so that the clusters' names are exchanged.
	Returns bool
}

// roles returns what messages call the cluster in use and the other one.
func (w Wording) roles() (from, to string) {
	if w.Returns {
		return "the destination", "the source"
	}
	return "the source", "the destination"
}

// reason is what the gains of one problem have in common, in the order in which problems are told.
type reason int

const (
	noAuthorizer reason = iota
	denyLost
	denyForHost
	allowKept
	allowExtra
	resourceOpen
	principalGuessed
	namingDiffers
	reasons
)

func (w Wording) reasonOf(g Gain) reason {
	switch {
	case w.NoAuthorizer:
		return noAuthorizer
	case g.Guess != nil && g.Guess.User != nil:
		return principalGuessed
	case g.Guess != nil:
		return namingDiffers
	case g.Rule == ledger.ACL{}:
		return resourceOpen
	case denies(g.Rule) && g.Rule.Host != anyHost:
		return denyForHost
	case denies(g.Rule):
		return denyLost
	case w.Kept[g.Rule]:
		return allowKept
	}
	return allowExtra
}

// Problems returns one for each reason among some gains. Each forbids a switch.
func (w Wording) Problems(gains []Gain) (found []problem.Problem) {
	_, to := w.roles()
	var grouped [reasons][]Gain
	for _, g := range gains {
		why := w.reasonOf(g)
		grouped[why] = append(grouped[why], g)
	}
	for why, alike := range grouped {
		if len(alike) == 0 {
			continue
		}
		p := w.problem(reason(why), alike)
		p.Kind = needs.KindGain
		p.Blocks = true
		p.Title = "more rights on " + to
		p.Cause = alike[0].gained() + ": " + p.Cause
		found = append(found, p)
	}
	return found
}

func (w Wording) problem(why reason, gains []Gain) problem.Problem {
	const examples = 3
	first := gains[0]
	from, to := w.roles()
	var rules []string
	for _, g := range gains {
		rules = append(rules, problem.Name(g.Rule.String(), 300))
	}
	acls := problem.Counted("ACL", rules, examples)
	switch why {
	case noAuthorizer:
		return problem.Problem{
			Cause:  to + " has no authorizer" + first.byRule(),
			Remedy: "Set authorizer.class.name on its brokers, or add '.*' to acls.exclude_principals if it is meant to allow everything.",
		}
	case denyLost:
		return problem.Problem{
			Cause:   to + " lacks " + from + "'s " + acls,
			Remedy:  "Add each DENY on " + to + ".",
			Command: w.command(addFlags, of(first.principalOf(), first.Rule)),
		}
	case denyForHost:
		return problem.Problem{
			Cause:  to + " may see a client under another address than the one in the " + acls,
			Remedy: "Deny the principal on all hosts instead, or remove each such ACL.",
		}
	case allowKept:
		return problem.Problem{
			Cause:   "Lockstep keeps what the source has lost at once: the " + acls,
			Remedy:  "If that was an accident, restore them or switch with --force. Otherwise remove the copies.",
			Command: problem.Run("recover --mirror", w.Mirror, "--all", "--discard-local"),
		}
	case resourceOpen:
		return problem.Problem{
			Cause:  to + " has no ACL for that resource, and sets " + needs.AllowEveryone,
			Remedy: "Remove that key from its brokers' files, or give any principal an ACL for the name * of each type of resource there.",
		}
	case principalGuessed:
		return problem.Problem{
			Cause:  guessedUsers(gains, examples) + first.byRule(),
			Remedy: "Write each user's principal at both clusters into its entry.",
		}
	case namingDiffers:
		return problem.Problem{
			Cause:  "the clusters differ in " + first.Guess.Key + ", so one login may have two principals" + first.byRule(),
			Remedy: "Give the brokers of both clusters the same value.",
		}
	}
	return problem.Problem{
		Cause: "only " + to + " has the " + acls,
		Remedy: "Add each such ACL on " + from +
			" too, or list principals that don't move in acls.exclude_principals, or remove each on " + to + ".",
		Command: w.command(removeFlags, first.Rule),
	}
}

func guessedUsers(gains []Gain, examples int) string {
	var places []string
	for _, g := range gains {
		places = append(places, problem.Name(g.Guess.User.Place, 300))
	}
	return "it is not known under which principal the " + gains[0].Guess.At + " sees the user at " + problem.Some(places, examples)
}

// byRule names the ACL that makes a guess matter.
func (g Gain) byRule() string {
	if g.Rule == (ledger.ACL{}) {
		return ""
	}
	return ", and the ACL " + problem.Name(g.Rule.String(), 300) + " depends on that"
}

// principalOf returns the principal of the DENY that the destination lacks.
func (g Gain) principalOf() string {
	if g.Rule.Principal == users.Everybody {
		return users.Everybody
	}
	return g.Principal
}

// gained begins a sentence, as in "User:a would gain WRITE on topic t".
func (g Gain) gained() string {
	who := problem.Name(g.Principal, 200)
	switch {
	case g.Guess != nil && g.Guess.User != nil && g.Guess.User.String() != "":
		who = "user " + problem.Name(g.Guess.User.String(), 200)
	case g.Principal == stranger:
		who = "a client"
	}
	kind := strings.ToLower(strings.ReplaceAll(g.Resource, "_", " "))
	prefix, isPrefix := strings.CutSuffix(g.Name, anyEnding)
	what := kind + " " + problem.Name(g.Name, 200)
	switch {
	case g.Resource == "CLUSTER":
		what = "the cluster"
	case isPrefix && prefix == "":
		what = "some " + kind + "s"
	case isPrefix:
		what = kind + "s that begin with " + problem.Name(prefix, 200)
	}
	return fmt.Sprintf("%s would gain %s on %s", who, g.Operation, what)
}

// These are the actions of kafka-acls.sh. Without --force, a removal fails wherever there is no terminal.
const (
	addFlags    = "--add"
	removeFlags = "--remove --force"
)

// command returns the call of kafka-acls.sh that adds or removes a rule at the destination, or nil.
func (w Wording) command(action string, r ledger.ACL) problem.Command {
	if w.Tool == nil || r.Principal == stranger {
		return nil
	}
	permission := strings.ToLower(r.Permission)
	c := w.Tool.With(strings.Fields(action)...).With("--"+permission+"-principal",
		r.Principal, "--operation", strings.ReplaceAll(r.Operation, "_", ""))
	if r.Host != anyHost {
		c = c.With("--"+permission+"-host", r.Host)
	}
	switch r.Resource {
	case "CLUSTER":
		return c.With("--cluster")
	case "USER":
		c = c.With("--user-principal", r.Name)
	default:
		c = c.With("--"+strings.ToLower(strings.ReplaceAll(r.Resource, "_", "-")), r.Name)
	}
	if r.Pattern == "PREFIXED" {
		c = c.With("--resource-pattern-type", "prefixed")
	}
	return c
}
