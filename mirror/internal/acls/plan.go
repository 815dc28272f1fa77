package acls

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// Options are a mirror's settings for copying the source's ACLs.
type Options struct {
	Enabled bool
	DryRun  bool // only report the changes, without making them
	// Include and Exclude match an ACL's resource in the form "type:name", where the type is topic, group, transactional_id, cluster and so
	// on. Users matches the principals whose ACLs are not copied.
	Include, Exclude, Users []*regexp.Regexp
	// AtOnce copies the ACLs that allow changes to a mirrored topic immediately. Otherwise these ACLs are copied only when the topic is
	// STOPPED.
	AtOnce bool
}

// NewOptions returns options with the given regular expressions compiled.
func NewOptions(include, exclude, users []string) (o Options, err error) {
	for _, x := range []struct {
		list []string
		to   *[]*regexp.Regexp
	}{{include, &o.Include}, {exclude, &o.Exclude}, {users, &o.Users}} {
		*x.to, err = topicrules.CompileAnchored("ACL", x.list)
		if err != nil {
			return o, err
		}
	}
	return o, nil
}

// Selects reports whether an ACL of the source is selected for copying. An ACL for a single topic is selected only if the mirror selects
// that topic.
func Selects(o *Options, r ledger.ACL, f *topicrules.TopicFilter) bool {
	what := strings.ToLower(r.Resource) + ":" + r.Name
	switch {
	case !topicrules.Matches(o.Include, what), topicrules.Matches(o.Exclude, what), topicrules.Matches(o.Users, r.Principal):
		return false
	case r.Resource == "TOPIC" && r.Pattern == "LITERAL" && r.Name != "*":
		return f.Match(r.Name)
	}
	return true
}

// Select returns the ACLs to copy: the selected ACLs, and each unselected DENY that restricts a selected ALLOW. mayCopyDeny reports whether
// a DENY may be copied although it is not selected.
func Select(rules []ledger.ACL, selected, mayCopyDeny func(ledger.ACL) bool) []ledger.ACL {
	var copied, others []ledger.ACL
	allowed := map[string][]pattern{}
	for _, r := range rules {
		switch {
		case selected(r):
			copied = append(copied, r)
		case isDeny(r) && mayCopyDeny(r):
			others = append(others, r)
		}
	}
	for _, r := range copied {
		if !isDeny(r) {
			allowed[r.Principal] = append(allowed[r.Principal], patternOf(r))
		}
	}
	for _, deny := range others {
		overlaps := func(p pattern) bool {
			_, ok := p.intersect(patternOf(deny))
			return ok
		}
		if slices.ContainsFunc(allowed[deny.Principal], overlaps) || slices.ContainsFunc(allowed[users.Everybody], overlaps) {
			copied = append(copied, deny)
		}
	}
	return copied
}

// allowsChanges reports whether an ACL allows writing to, creating, deleting or altering a topic.
func allowsChanges(r ledger.ACL) bool {
	if r.Resource != "TOPIC" || r.Permission != "ALLOW" {
		return false
	}
	switch r.Operation {
	case "ALL", "WRITE", "CREATE", "DELETE", "ALTER", "ALTER_CONFIGS":
		return true
	}
	return false
}

// readOnlyParts returns the READ, DESCRIBE and DESCRIBE_CONFIGS parts of an ACL for the operation ALL. For any other ACL it returns nil.
// Unless [Options].AtOnce is set, an ACL that allows changes to a topic is not copied while the topic is being mirrored. Meanwhile, these
// parts are granted in its place.
func readOnlyParts(r ledger.ACL) []ledger.ACL {
	if r.Operation != "ALL" {
		return nil
	}
	var out []ledger.ACL
	for _, op := range []string{"DESCRIBE", "DESCRIBE_CONFIGS", "READ"} {
		r.Operation = op
		out = append(out, r)
	}
	return out
}

// Plan lists the ACLs to create and to remove on the destination, so that the destination has the source's selected ACLs.
type Plan struct {
	Create, Remove, Deferred []ledger.ACL
	// Memory is the list that the next sync reads from the ledger. It has the source's ACLs, to notice when they disappear. It also has the
	// ACLs that Lockstep has added, because Lockstep may remove only those. Memory must be stored in the ledger before any change is made.
	Memory []ledger.ACL
	// Kept lists ACLs that have disappeared from the source in large numbers at once. That may be an accident, so they are treated as if
	// the source still had them. The caller sets Kept.
	Kept     []ledger.ACL
	Unmapped []ledger.ACL // the source's ACLs whose principal has no counterpart at the destination

	inStep int
}

// NewPlan compares the source's selected ACLs (want) with all ACLs of the destination (have). deferred reports whether an ACL must not be
// copied yet.
//
// The plan removes only ACLs that Lockstep has added. The parameter memory says which ones those are: it is the list that the previous sync
// stored in the ledger. An ACL that the destination already had never counts as added by Lockstep.
func NewPlan(want, have, memory []ledger.ACL, deferred func(ledger.ACL) bool) Plan {
	var p Plan
	exists := map[ledger.ACL]bool{}
	for _, r := range have {
		exists[withoutFlags(r)] = true
	}
	ours := map[ledger.ACL]bool{}
	for _, r := range memory {
		ours[withoutFlags(r)] = r.Added
	}
	wanted := map[ledger.ACL]bool{}
	given := map[ledger.ACL]bool{}
	added := map[ledger.ACL]bool{}
	for _, r := range want {
		r = withoutFlags(r)
		if wanted[r] {
			continue
		}
		wanted[r] = true
		if !deferred(r) {
			given[r] = true
			continue
		}
		p.Deferred = append(p.Deferred, r)
		if exists[r] && !ours[r] { // The destination's own ACL already allows reading.
			continue
		}
		for _, part := range readOnlyParts(r) {
			given[part] = true
		}
	}
	for r := range given {
		if !exists[r] {
			p.Create = append(p.Create, r)
			added[r] = true
		}
	}
	for _, r := range memory {
		was := r.Added
		r = withoutFlags(r)
		switch {
		case !was || added[r]:
		case given[r]: // The ACL is still needed, and exists on the destination.
			added[r] = true
		case exists[r]: // The ACL stays in Memory until the next sync finds that it is gone.
			p.Remove = append(p.Remove, r)
			added[r] = true
		}
	}
	for r := range wanted {
		p.Memory = append(p.Memory, ledger.ACL{
			Resource:   r.Resource,
			Name:       r.Name,
			Pattern:    r.Pattern,
			Principal:  r.Principal,
			Host:       r.Host,
			Operation:  r.Operation,
			Permission: r.Permission,
			Wanted:     true,
			Added:      added[r],
		})
		delete(added, r)
	}
	for r := range added {
		r.Added = true
		p.Memory = append(p.Memory, r)
	}
	for _, list := range [][]ledger.ACL{p.Create, p.Remove, p.Deferred, p.Memory} {
		slices.SortFunc(list, Compare)
	}
	p.inStep = len(p.Memory) - len(p.Create) - len(p.Remove) - len(p.Deferred)
	return p
}

// Remembered returns the ACLs that the source had at the last sync.
func Remembered(memory []ledger.ACL) (rules []ledger.ACL) {
	for _, r := range memory {
		if r.Wanted {
			rules = append(rules, withoutFlags(r))
		}
	}
	return rules
}

// WithRevokedOriginals returns memory with each ACL of the destination that the opposite mirror has copied to the source, and that the
// source no longer has. These count as added by Lockstep. theirs is the opposite mirror's [Plan].Memory.
func WithRevokedOriginals(memory, theirs, atSource, atDestination []ledger.ACL) []ledger.ACL {
	exists := Set(atDestination)
	revoked := slices.DeleteFunc(Without(theirs, atSource), func(r ledger.ACL) bool {
		copied := r.Added && r.Wanted
		return !copied || !exists[withoutFlags(r)]
	})
	return slices.Concat(Without(memory, revoked), revoked)
}

// Set returns the ACLs as a set, with the ledger's flags Wanted and Added cleared.
func Set(rules []ledger.ACL) map[ledger.ACL]bool {
	set := map[ledger.ACL]bool{}
	for _, r := range rules {
		set[withoutFlags(r)] = true
	}
	return set
}

// Without returns the ACLs that are in rules and not in others.
func Without(rules, others []ledger.ACL) []ledger.ACL {
	set := Set(others)
	return slices.DeleteFunc(slices.Clone(rules), func(r ledger.ACL) bool { return set[withoutFlags(r)] })
}

// FinalACLs returns the ACLs that the destination will have when the plan has been applied, and the deferred ACLs have been copied too.
func (p *Plan) FinalACLs(have []ledger.ACL) []ledger.ACL {
	return slices.Concat(Without(have, p.Remove), p.Create, p.Deferred)
}

// Copies returns the ACLs that Lockstep has added to the destination, or that this plan will add.
func (p *Plan) Copies() map[ledger.ACL]bool {
	out := map[ledger.ACL]bool{}
	for _, r := range p.Memory {
		if r.Added {
			out[withoutFlags(r)] = true
		}
	}
	return out
}

// InStep returns the number of ACLs that are already as they should be on the destination. It doesn't count ACLs whose copying waits for a
// topic's failover.
func (p *Plan) InStep() int { return p.inStep }

// ExistingCopies returns the ACLs that Lockstep has added earlier, that still exist on the destination, and that the plan doesn't remove.
func (p *Plan) ExistingCopies() map[ledger.ACL]bool {
	out := p.Copies()
	for _, r := range slices.Concat(p.Create, p.Remove) {
		delete(out, r)
	}
	return out
}

// Settled reports whether the sync has nothing to do: no ACL must be created or removed, and the ledger already lists the source's current
// ACLs. The parameter is the list of ACLs that the previous sync stored in the ledger.
func (p *Plan) Settled(memory []ledger.ACL) bool {
	wanted := func(rules []ledger.ACL) map[ledger.ACL]bool {
		out := map[ledger.ACL]bool{}
		for _, r := range rules {
			if r.Wanted {
				out[withoutFlags(r)] = true
			}
		}
		return out
	}
	return len(p.Create)+len(p.Remove) == 0 && maps.Equal(wanted(p.Memory), wanted(memory))
}

// withoutFlags returns r with the ledger's flags Wanted and Added cleared.
func withoutFlags(r ledger.ACL) ledger.ACL {
	r.Wanted = false
	r.Added = false
	return r
}

// Compare orders ACLs by resource, principal and operation.
func Compare(a, b ledger.ACL) int {
	return cmp.Or(
		cmp.Compare(a.Resource, b.Resource), cmp.Compare(a.Name, b.Name),
		cmp.Compare(a.Pattern, b.Pattern), cmp.Compare(a.Principal, b.Principal),
		cmp.Compare(a.Host, b.Host), cmp.Compare(a.Operation, b.Operation), cmp.Compare(a.Permission, b.Permission),
	)
}

// covers reports whether an ACL applies to a topic.
func covers(r ledger.ACL, topic string) bool {
	switch {
	case r.Resource != "TOPIC":
		return false
	case r.Pattern == "PREFIXED":
		return strings.HasPrefix(topic, r.Name)
	}
	return r.Name == topic || r.Name == "*"
}

// MustDefer reports whether the ACL r must not be copied yet. That is the case if r allows changes to a topic that is being mirrored, or
// that is going to be mirrored.
func MustDefer(r ledger.ACL, f *topicrules.TopicFilter, mirrored map[string]bool) bool {
	if !allowsChanges(r) {
		return false
	}
	known := false
	for topic, busy := range mirrored {
		if covers(r, topic) {
			if busy {
				return true
			}
			known = true
		}
	}
	return !known && r.Pattern == "LITERAL" && f.Match(r.Name)
}
