package acls

import (
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror/internal/logins/principals"
)

func isDeny(r ledger.ACL) bool { return r.Permission == "DENY" }

// withPrincipal returns the ACL r for another principal.
func withPrincipal(principal string, r ledger.ACL) ledger.ACL {
	r.Principal = principal
	return withoutFlags(r)
}

// Rename translates the source's ACLs to the destination's principals. unmapped are the ACLs whose principal has no counterpart at the
// destination.
func Rename(n principals.Translator, rules []ledger.ACL) (renamed, unmapped []ledger.ACL) {
	for _, r := range rules {
		if name, ok := n.AtDestination(r.Principal); ok {
			renamed = append(renamed, withPrincipal(name, r))
		} else {
			unmapped = append(unmapped, withoutFlags(r))
		}
	}
	slices.SortFunc(unmapped, Compare)
	return renamed, unmapped
}

// NewRenamedPlan is like [NewPlan], for clusters on which a user may have different principals. It translates the source's principals with
// the users file.
//
// The result's Memory is the list of ACLs that is stored in the ledger for the next sync. In that list, the source's ACLs keep their
// untranslated principals, and are translated anew at each sync. So a change of the users file doesn't look as if the source had lost ACLs,
// and takes effect even if the source is gone. The ACLs that Lockstep has added are listed with the destination's principals.
func NewRenamedPlan(n principals.Translator, want, have, memory []ledger.ACL, deferred func(ledger.ACL) bool) Plan {
	if !n.Renames() {
		return NewPlan(want, have, memory, deferred)
	}
	renamed, unmapped := Rename(n, want)
	p := NewPlan(renamed, have, memory, deferred)
	p.Unmapped = unmapped

	remembered := map[ledger.ACL]ledger.ACL{}
	denied := map[ledger.ACL]bool{}
	for _, r := range want {
		r.Wanted = true
		r.Added = false
		remembered[withoutFlags(r)] = r
		denied[withPrincipal("", r)] = isDeny(r)
	}
	for _, r := range p.Memory {
		r.Wanted = remembered[withoutFlags(r)].Wanted
		if r.Added {
			remembered[withoutFlags(r)] = r
		}
	}
	p.Memory = slices.SortedFunc(maps.Values(remembered), Compare)

	// A principal that was removed from the users file may still log in, for example through an instance with an older file. The
	// principal's DENY affects nobody else, so the copy is kept as long as the original DENY may exist on the source.
	p.Remove = slices.DeleteFunc(p.Remove, func(r ledger.ACL) bool {
		_, named := n.AtSource(r.Principal)
		return !named && denied[withPrincipal("", r)]
	})
	return p
}

// WithoutStale removes outdated copies from rules, which are the source's ACLs. A mirror in the opposite direction may have copied an ACL
// to the source. That copy is outdated if the users file has changed since, and now maps its principal to another user. This mirror would
// copy the ACL back for that other user, and from then on each mirror would keep the other's copy alive.
//
// theirs is the opposite mirror's list in the ledger of the ACLs that it has read and added ([Plan].Memory).
func WithoutStale(n principals.Translator, rules, theirs []ledger.ACL) []ledger.ACL {
	copies := map[ledger.ACL]bool{}
	originals := map[ledger.ACL]bool{}
	for _, r := range theirs {
		copies[withoutFlags(r)] = r.Added
		if r.Wanted {
			for _, part := range append(readOnlyParts(r), r) {
				originals[withoutFlags(part)] = true
			}
		}
	}
	return slices.DeleteFunc(rules, func(r ledger.ACL) bool {
		name, ok := n.AtDestination(r.Principal)
		return ok && copies[withoutFlags(r)] && !originals[withPrincipal(name, r)]
	})
}

// UnmappedProblems reports the ACLs that [Rename] could not translate to a principal of the destination, and that are therefore not copied.
// Such a DENY blocks a switch if the switch could move clients with the DENY's principal. It blocks even if the destination seems to allow
// that user nothing, because without the user's principal it is not known which ACLs apply there.
func UnmappedProblems(n principals.Translator, unmapped []ledger.ACL) (found []problem.Problem) {
	denied := map[string]bool{}
	for _, r := range unmapped {
		denied[r.Principal] = denied[r.Principal] || isDeny(r)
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
			Cause: "the DENY rules of " + problem.ListFirst(freed, examples) + " are not copied (" +
				why + "), so clients could do there what is forbidden now",
		})
	}
	if len(others) > 0 {
		found = append(found, problem.Problem{
			Kind: "acls_not_copied", Title: "Left behind", Remedy: principals.Remedy,
			Cause: "the ACLs of " + problem.ListFirst(others, examples) + " are not copied, because " + why,
		})
	}
	return found
}
