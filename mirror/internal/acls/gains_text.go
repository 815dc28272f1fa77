package acls

import (
	"fmt"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// GainReporter turns the rights that users would gain on the destination into problem messages for the operator. Its fields are the context
// that the messages need.
type GainReporter struct {
	Mirror string
	// Kept holds copied ACLs whose originals are gone from the source. Lockstep keeps the copies if many originals disappear at once,
	// because that may be an accident. The principals are named as on the destination.
	Kept map[ledger.ACL]bool
	Tool problem.Command // kafka-acls.sh with the flags that connect to the destination, or nil
	// NoAuthorizer is true if the destination has no authorizer, and so allows everything.
	NoAuthorizer bool
	// ToSource is true if the clients would move back to the mirror's source. The messages then exchange the words "source" and
	// "destination".
	ToSource bool
}

// clusterNames returns the words that messages use for the cluster that the clients leave, and for the cluster that they move to.
func (w GainReporter) clusterNames() (from, to string) {
	if w.ToSource {
		return "the destination", "the source"
	}
	return "the source", "the destination"
}

// gainReason is the kind of cause for which a user would gain a right on the destination, such as a missing DENY. Gains with the same
// reason are reported as one problem, in the order of the constants.
type gainReason int

const (
	noAuthorizer gainReason = iota
	denyMissing
	denyForHost
	allowKept
	allowExtra
	resourceOpen
	principalGuessed
	namingDiffers
	numReasons
)

func (w GainReporter) reasonOf(g Gain) gainReason {
	switch {
	case w.NoAuthorizer:
		return noAuthorizer
	case g.Guess != nil && g.Guess.User != nil:
		return principalGuessed
	case g.Guess != nil:
		return namingDiffers
	case g.Rule == ledger.ACL{}:
		return resourceOpen
	case isDeny(g.Rule) && g.Rule.Host != anyHost:
		return denyForHost
	case isDeny(g.Rule):
		return denyMissing
	case w.Kept[g.Rule]:
		return allowKept
	}
	return allowExtra
}

// Problems turns the rights that users would gain on the destination into problems for the operator, one for each kind of cause. Each
// problem blocks a switch.
func (w GainReporter) Problems(gains []Gain) (found []problem.Problem) {
	_, to := w.clusterNames()
	var grouped [numReasons][]Gain
	for _, g := range gains {
		why := w.reasonOf(g)
		grouped[why] = append(grouped[why], g)
	}
	for why, alike := range grouped {
		if len(alike) == 0 {
			continue
		}
		p := w.problem(gainReason(why), alike)
		p.Kind = needs.KindGain
		p.Blocks = true
		p.Title = "more rights on " + to
		p.Cause = alike[0].describe() + ": " + p.Cause
		found = append(found, p)
	}
	return found
}

func (w GainReporter) problem(why gainReason, gains []Gain) problem.Problem {
	const examples = 3
	first := gains[0]
	from, to := w.clusterNames()
	var rules []string
	for _, g := range gains {
		rules = append(rules, problem.Name(g.Rule.String(), 300))
	}
	acls := problem.ListCounted("ACL", rules, examples)
	switch why {
	case noAuthorizer:
		return problem.Problem{
			Cause:  to + " has no authorizer" + first.ruleClause(),
			Remedy: "Set authorizer.class.name on its brokers, or add '.*' to acls.exclude_principals if it is meant to allow everything.",
		}
	case denyMissing:
		return problem.Problem{
			Cause:   to + " lacks " + from + "'s " + acls,
			Remedy:  "Add each DENY on " + to + ".",
			Command: w.command(addFlags, withPrincipal(first.denyPrincipal(), first.Rule)),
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
			Cause:  guessedUsers(gains, examples) + first.ruleClause(),
			Remedy: "Write each user's principal at both clusters into its entry.",
		}
	case namingDiffers:
		return problem.Problem{
			Cause:  "the clusters differ in " + first.Guess.Key + ", so one login may have two principals" + first.ruleClause(),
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
	return "it is not known under which principal the " + gains[0].Guess.At + " sees the user at " + problem.ListFirst(places, examples)
}

// ruleClause returns the words ", and the ACL … depends on that", which name g.Rule. They end a message that says why a user's rights on
// the destination may differ, such as an unknown principal. ruleClause returns "" if g.Rule is zero.
func (g Gain) ruleClause() string {
	if g.Rule == (ledger.ACL{}) {
		return ""
	}
	return ", and the ACL " + problem.Name(g.Rule.String(), 300) + " depends on that"
}

// denyPrincipal is for the case that g.Rule is a DENY that only the source has. It returns the principal for which that DENY must be added
// on the destination.
func (g Gain) denyPrincipal() string {
	if g.Rule.Principal == users.Everybody {
		return users.Everybody
	}
	return g.Principal
}

// describe returns the beginning of the gain's message, such as "User:a would gain WRITE on topic t".
func (g Gain) describe() string {
	who := problem.Name(g.Principal, 200)
	switch {
	case g.Guess != nil && g.Guess.User != nil && g.Guess.User.String() != "":
		who = "user " + problem.Name(g.Guess.User.String(), 200)
	case g.Principal == unknownPrincipal:
		who = "a client"
	}
	kind := strings.ToLower(strings.ReplaceAll(g.Resource, "_", " "))
	prefix, isPrefix := strings.CutSuffix(g.Name, sampleSuffix)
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

// These are the flags with which kafka-acls.sh adds and removes an ACL. Without --force, a removal fails when the script has no terminal.
const (
	addFlags    = "--add"
	removeFlags = "--remove --force"
)

// command returns the call of kafka-acls.sh that adds or removes a rule at the destination, or nil.
func (w GainReporter) command(action string, r ledger.ACL) problem.Command {
	if w.Tool == nil || r.Principal == unknownPrincipal {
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
