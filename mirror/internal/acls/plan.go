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

// ACLOptions are a mirror's settings for copying the source's ACLs.
type ACLOptions struct {
	Enabled bool
	DryRun  bool // only say what would be done
	// Include and Exclude match "type:name" of a rule's resource (topic, group,
	// transactional_id, cluster, …); Users matches principals that are left out.
	Include, Exclude, Users []*regexp.Regexp
	// AtOnce copies rules that allow changes to a mirror topic without waiting for it
	// to be STOPPED.
	AtOnce bool
}

// NewACLOptions compiles the expressions.
func NewACLOptions(include, exclude, users []string) (o ACLOptions, err error) {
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

// Selects reports whether a rule of the source is copied. A rule for a single
// topic is copied only if the mirror selects that topic.
func Selects(o *ACLOptions, r ledger.ACL, f *topicrules.TopicFilter) bool {
	what := strings.ToLower(r.Resource) + ":" + r.Name
	switch {
	case !topicrules.Matches(o.Include, what), topicrules.Matches(o.Exclude, what), topicrules.Matches(o.Users, r.Principal):
		return false
	case r.Resource == "TOPIC" && r.Pattern == "LITERAL" && r.Name != "*":
		return f.Match(r.Name)
	}
	return true
}

// Select returns the rules that are copied: the selected ones, and each other DENY that takes something from a selected ALLOW.
// mayFollow says which DENY may be copied although it is not selected.
func Select(rules []ledger.ACL, selected, mayFollow func(ledger.ACL) bool) []ledger.ACL {
	var copied, others []ledger.ACL
	allowed := map[string][]pattern{}
	for _, r := range rules {
		switch {
		case selected(r):
			copied = append(copied, r)
		case denies(r) && mayFollow(r):
			others = append(others, r)
		}
	}
	for _, r := range copied {
		if !denies(r) {
			allowed[r.Principal] = append(allowed[r.Principal], patternOf(r))
		}
	}
	for _, deny := range others {
		overlaps := func(p pattern) bool {
			_, ok := p.shared(patternOf(deny))
			return ok
		}
		if slices.ContainsFunc(allowed[deny.Principal], overlaps) || slices.ContainsFunc(allowed[users.Everybody], overlaps) {
			copied = append(copied, deny)
		}
	}
	return copied
}

// changes reports whether a rule lets somebody change a topic.
func changes(r ledger.ACL) bool {
	if r.Resource != "TOPIC" || r.Permission != "ALLOW" {
		return false
	}
	switch r.Operation {
	case "ALL", "WRITE", "CREATE", "DELETE", "ALTER", "ALTER_CONFIGS":
		return true
	}
	return false
}

// readOnly returns the reading rights that are granted while a rule is held back.
func readOnly(r ledger.ACL) []ledger.ACL {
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

// Plan lists the changes that bring the destination's rules in step.
type Plan struct {
	Create, Remove, Held []ledger.ACL
	Memory               []ledger.ACL // must be stored in the ledger before any change
	Kept                 []ledger.ACL // those that count as the source's although it has lost them; the caller sets it
	Unnamed              []ledger.ACL // the source's rules whose principal has no name at the destination

	inStep int
}

// NewPlan compares the source's selected rules (want) with all of the
// destination's (have). memory is the Memory of the previous plan, and held
// reports whether a rule must wait. The plan removes only rules that Lockstep
// added, and never claims a rule that was already there.
func NewPlan(want, have, memory []ledger.ACL, held func(ledger.ACL) bool) Plan {
	var p Plan
	there := map[ledger.ACL]bool{}
	for _, r := range have {
		there[bare(r)] = true
	}
	ours := map[ledger.ACL]bool{}
	for _, r := range memory {
		ours[bare(r)] = r.Added
	}
	wanted := map[ledger.ACL]bool{}
	given := map[ledger.ACL]bool{}
	added := map[ledger.ACL]bool{}
	for _, r := range want {
		r = bare(r)
		if wanted[r] {
			continue
		}
		wanted[r] = true
		if !held(r) {
			given[r] = true
			continue
		}
		p.Held = append(p.Held, r)
		if there[r] && !ours[r] { // the destination's own rule grants the reading rights already
			continue
		}
		for _, part := range readOnly(r) {
			given[part] = true
		}
	}
	for r := range given {
		if !there[r] {
			p.Create = append(p.Create, r)
			added[r] = true
		}
	}
	for _, r := range memory {
		was := r.Added
		r = bare(r)
		switch {
		case !was || added[r]:
		case given[r]: // and there
			added[r] = true
		case there[r]: // forgotten at the next sync, when it is gone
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
	for _, list := range [][]ledger.ACL{p.Create, p.Remove, p.Held, p.Memory} {
		slices.SortFunc(list, Compare)
	}
	p.inStep = len(p.Memory) - len(p.Create) - len(p.Remove) - len(p.Held)
	return p
}

// Remembered returns the rules that the source had at the last sync.
func Remembered(memory []ledger.ACL) (rules []ledger.ACL) {
	for _, r := range memory {
		if r.Wanted {
			rules = append(rules, bare(r))
		}
	}
	return rules
}

// Set returns some rules without the ledger's flags.
func Set(rules []ledger.ACL) map[ledger.ACL]bool {
	set := map[ledger.ACL]bool{}
	for _, r := range rules {
		set[bare(r)] = true
	}
	return set
}

// Without returns those of some rules that the others lack.
func Without(rules, others []ledger.ACL) []ledger.ACL {
	set := Set(others)
	return slices.DeleteFunc(slices.Clone(rules), func(r ledger.ACL) bool { return set[bare(r)] })
}

// Outcome returns the destination's rules when the plan has been applied, and nothing is held back any more.
func (p *Plan) Outcome(have []ledger.ACL) []ledger.ACL {
	return slices.Concat(Without(have, p.Remove), p.Create, p.Held)
}

// Copies returns the rules that Lockstep has added, or is about to.
func (p *Plan) Copies() map[ledger.ACL]bool {
	out := map[ledger.ACL]bool{}
	for _, r := range p.Memory {
		if r.Added {
			out[bare(r)] = true
		}
	}
	return out
}

// InStep is how many rules are as they should be.
func (p *Plan) InStep() int { return p.inStep }

// Standing returns the rules that Lockstep has added, and that the plan found there and keeps.
func (p *Plan) Standing() map[ledger.ACL]bool {
	out := p.Copies()
	for _, r := range slices.Concat(p.Create, p.Remove) {
		delete(out, r)
	}
	return out
}

// Settled reports whether the destination needs no change, and memory has the source's rules.
func (p *Plan) Settled(memory []ledger.ACL) bool {
	wanted := func(rules []ledger.ACL) map[ledger.ACL]bool {
		out := map[ledger.ACL]bool{}
		for _, r := range rules {
			if r.Wanted {
				out[bare(r)] = true
			}
		}
		return out
	}
	return len(p.Create)+len(p.Remove) == 0 && maps.Equal(wanted(p.Memory), wanted(memory))
}

// bare returns a rule without the ledger's flags.
func bare(r ledger.ACL) ledger.ACL {
	r.Wanted = false
	r.Added = false
	return r
}

// Compare orders rules by resource, principal and operation.
func Compare(a, b ledger.ACL) int {
	return cmp.Or(
		cmp.Compare(a.Resource, b.Resource), cmp.Compare(a.Name, b.Name),
		cmp.Compare(a.Pattern, b.Pattern), cmp.Compare(a.Principal, b.Principal),
		cmp.Compare(a.Host, b.Host), cmp.Compare(a.Operation, b.Operation), cmp.Compare(a.Permission, b.Permission),
	)
}

// covers reports whether a rule's resource covers a topic.
func covers(r ledger.ACL, topic string) bool {
	switch {
	case r.Resource != "TOPIC":
		return false
	case r.Pattern == "PREFIXED":
		return strings.HasPrefix(topic, r.Name)
	}
	return r.Name == topic || r.Name == "*"
}

// HeldBack reports whether a rule that allows changes covers a topic that is
// mirrored, or is to be.
func HeldBack(r ledger.ACL, f *topicrules.TopicFilter, mirrored map[string]bool) bool {
	if !changes(r) {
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
