package acls

import (
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror/internal/logins/principals"
)

func denies(r ledger.ACL) bool { return r.Permission == "DENY" }

// of returns the same rule for another principal.
func of(principal string, r ledger.ACL) ledger.ACL {
	r.Principal = principal
	return bare(r)
}

// Rename returns the source's rules under the destination's names, and those whose principal has none there.
func Rename(n principals.Names, rules []ledger.ACL) (renamed, unnamed []ledger.ACL) {
	for _, r := range rules {
		if name, ok := n.AtDestination(r.Principal); ok {
			renamed = append(renamed, of(name, r))
		} else {
			unnamed = append(unnamed, bare(r))
		}
	}
	slices.SortFunc(unnamed, Compare)
	return renamed, unnamed
}

// NewRenamedPlan is [NewPlan] for clusters whose principals may differ. Its memory has the wanted rules under the source's names, and
// the added ones under the destination's. So a changed table does not look like a loss at the source, and applies even if that is gone.
func NewRenamedPlan(n principals.Names, want, have, memory []ledger.ACL, held func(ledger.ACL) bool) Plan {
	if !n.Differ() {
		return NewPlan(want, have, memory, held)
	}
	renamed, unnamed := Rename(n, want)
	p := NewPlan(renamed, have, memory, held)
	p.Unnamed = unnamed

	noted := map[ledger.ACL]ledger.ACL{}
	denied := map[ledger.ACL]bool{}
	for _, r := range want {
		r.Wanted = true
		r.Added = false
		noted[bare(r)] = r
		denied[of("", r)] = denies(r)
	}
	for _, r := range p.Memory {
		r.Wanted = noted[bare(r)].Wanted
		if r.Added {
			noted[bare(r)] = r
		}
	}
	p.Memory = slices.SortedFunc(maps.Values(noted), Compare)

	// A principal that has left the table can still log in, for example through an instance with an older file. Its DENY harms
	// nobody else, so it stays while its original may exist.
	p.Remove = slices.DeleteFunc(p.Remove, func(r ledger.ACL) bool {
		_, named := n.AtSource(r.Principal)
		return !named && denied[of("", r)]
	})
	return p
}

// WithoutStale leaves out the rules that the opposite mirror, whose memory is theirs, has copied to the source under another table.
// They would come back as another user's, and each mirror would then keep the other's copy alive.
func WithoutStale(n principals.Names, rules, theirs []ledger.ACL) []ledger.ACL {
	copies := map[ledger.ACL]bool{}
	originals := map[ledger.ACL]bool{}
	for _, r := range theirs {
		copies[bare(r)] = r.Added
		if r.Wanted {
			for _, part := range append(readOnly(r), r) {
				originals[bare(part)] = true
			}
		}
	}
	return slices.DeleteFunc(rules, func(r ledger.ACL) bool {
		name, ok := n.AtDestination(r.Principal)
		return ok && copies[bare(r)] && !originals[of(name, r)]
	})
}

// Problems words the rules that [Rename] has left out. A DENY forbids a switch if its user may move. That does not depend on a rule
// for everybody, because it is not known which of the destination's own rules apply to that user.
func Problems(n principals.Names, unnamed []ledger.ACL) (found []problem.Problem) {
	denied := map[string]bool{}
	for _, r := range unnamed {
		denied[r.Principal] = denied[r.Principal] || denies(r)
	}
	var freed, others []string
	for _, principal := range slices.Sorted(maps.Keys(denied)) {
		name := problem.Name(principal, 200)
		if denied[principal] && n.MayMove(principal) {
			freed = append(freed, name)
		} else {
			others = append(others, name)
		}
	}
	const why, examples = "the users file names no principal for them at the destination", 5
	if len(freed) > 0 {
		found = append(found, problem.Problem{
			Kind: "deny_not_copied", Title: "No switch", Blocks: true, Remedy: principals.Remedy,
			Cause: "the DENY rules of " + problem.Some(freed, examples) + " are not copied (" +
				why + "), so clients could do there what is forbidden now",
		})
	}
	if len(others) > 0 {
		found = append(found, problem.Problem{
			Kind: "acls_not_copied", Title: "Left behind", Remedy: principals.Remedy,
			Cause: "the ACLs of " + problem.Some(others, examples) + " are not copied, because " + why,
		})
	}
	return found
}
