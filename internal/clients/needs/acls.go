package needs

import (
	"cmp"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// AllowEveryone is a key of the authorizer. Brokers list it if it is set, but hide its value.
const AllowEveryone = "allow.everyone.if.no.acl.found"

// right is the permission that a use needs, in Kafka's terms and in those of kafka-acls.sh. A use is a Row which says that a
// login has written to or read from a topic, joined a group, or used a transactional id. Row.Name names that resource.
type right struct {
	resource   kmsg.ACLResourceType
	operation  kmsg.ACLOperation
	flag, verb string
}

func rightFor(k Kind) right {
	switch k {
	case Writes:
		return right{kmsg.ACLResourceTypeTopic, kmsg.ACLOperationWrite, "topic", "Write"}
	case Reads:
		return right{kmsg.ACLResourceTypeTopic, kmsg.ACLOperationRead, "topic", "Read"}
	case Joins:
		return right{kmsg.ACLResourceTypeGroup, kmsg.ACLOperationRead, "group", "Read"}
	}
	return right{kmsg.ACLResourceTypeTransactionalId, kmsg.ACLOperationWrite, "transactional-id", "Write"}
}

// principal returns the name that the users file gives a login at a side, or else the brokers' default. It is "" if neither is known.
func (c *Case) principal(l Login, side epoch.Side) string {
	way := c.way(l, side)
	if !way.Swap && !way.Identity {
		l.Subject = ""
	}
	if swaps(c.Ways.of(l)) {
		if p := c.Entries.Principal(l, side); p != "" || way.Swap {
			return p
		}
	}
	if l.Mechanism != "" && l.User == "" {
		return ""
	}
	return "User:" + cmp.Or(l.User, l.Subject, way.Subject, "ANONYMOUS")
}

type aclsByPrincipal map[string][]kadm.DescribedACL

func (r *Rights) index() aclsByPrincipal {
	by := aclsByPrincipal{}
	for _, a := range r.ACLs {
		by[a.Principal] = append(by[a.Principal], a)
	}
	return by
}

// covers reports whether an ACL is about the resource of a use.
func covers(a kadm.DescribedACL, r Row) bool {
	return matchesName(a, r.Name) && a.Type == rightFor(r.Kind).resource
}

// matchesName reports whether the pattern of an ACL matches a resource's name.
func matchesName(a kadm.DescribedACL, name string) bool {
	switch {
	case a.Name == name:
		return true
	case a.Pattern == kadm.ACLPatternLiteral:
		return a.Name == "*" // The literal name * is Kafka's wildcard.
	case a.Pattern == kadm.ACLPatternPrefixed:
		return strings.HasPrefix(name, a.Name)
	}
	return false
}

// allow reports whether the ACLs let a principal make the use r. It gives a rule for one host the benefit of the doubt, because
// it is not known which address of Lockstep the brokers see.
func (by aclsByPrincipal) allow(r Row, user string) (allowed bool) {
	need := rightFor(r.Kind)
	for _, principal := range []string{user, "User:*"} {
		for _, a := range by[principal] {
			switch {
			case !covers(a, r):
				// The ACL is about another resource.
			case a.Operation != need.operation && a.Operation != kadm.OpAll:
				// It is about another operation.
			case a.Permission == kmsg.ACLPermissionTypeAllow:
				allowed = true
			case a.Host == "*":
				return false // A Deny for all hosts outranks every Allow.
			}
		}
	}
	return allowed
}

// guarded reports whether any ACL is about the resource of a use, whomever it names. [AllowEveryone] opens only the other resources.
func (by aclsByPrincipal) guarded(r Row) bool {
	for _, acls := range by {
		if slices.ContainsFunc(acls, func(a kadm.DescribedACL) bool { return covers(a, r) }) {
			return true
		}
	}
	return false
}

// mayBeOpen reports whether the brokers list [AllowEveryone]. Kafka hides its value, but a file seldom repeats the default.
func (o *Offer) mayBeOpen() bool {
	return slices.ContainsFunc(o.Settings[AllowEveryone].Values, func(v string) bool { return v != "false" })
}

// knownClosed reports whether the brokers show the configs of their file, and don't have [AllowEveryone] among them.
func (o *Offer) knownClosed() bool {
	return o.Settings["principal.builder.class"].Values != nil && !o.mayBeOpen()
}

// access is what is known of a use at the destination. The gravest comes first.
type access int

const (
	granted    access = iota
	notCopied         // an ACL of the source allows it
	wasOpen           // the source allows it because its resource has no ACL
	wasOutside        // the source has no authorizer
	notProven         // it may be a super user's, or the principal may be another than it seems
)

// accessTo takes only an ACL of the destination for a proof. Without one, it looks for the reason why the source allows a use.
// A no needs evidence that this reason does not hold at the destination. here has the source's ACLs, and there the
// destination's.
func (j *judge) accessTo(r Row, here, there aclsByPrincipal) access {
	// was and will are the client's principals on the source and on the destination. Each is "" if it is not known.
	was := j.principal(r.Login, j.To.Other())
	will := j.principal(r.Login, j.To)
	from := j.Source.Rights // nil if they could not be read; Checked says that the source has an authorizer
	// named says that the principal on the destination is certain. Otherwise an ACL for another name may be the client's.
	named := will != "" && j.keepsItsName(r)
	switch {
	case there.allow(r, will):
		return granted
	case from == nil:
		return notProven
	case from.Checked && will != "" && was == "":
		return notCopied // The source has accepted the use under an unknown principal, so one of its ACLs is taken to allow it.
	case from.Checked && will != "" && here.allow(r, was):
		return notCopied // The source's ACLs allow the use, and the destination's don't.
	case from.Checked && (!j.Source.mayBeOpen() || here.guarded(r)):
		return notProven // Neither an ACL nor AllowEveryone explains why the source allows it, so it may be a super user's.
	case !from.Checked && !named:
		return notProven // The source has no ACLs, and the destination's may know the client by another name.
	}
	closed := j.Destination.knownClosed()
	if there.guarded(r) {
		closed = named // or else one of those ACLs may be the client's
	}
	switch {
	case !closed:
		return notProven
	case from.Checked:
		return wasOpen
	}
	return wasOutside
}

// keepsItsName reports whether the destination's ACLs know a login by the name that Lockstep expects. That holds for SCRAM, for PLAIN,
// and for a login that Lockstep makes itself. Brokers may map the names of other logins.
func (j *judge) keepsItsName(r Row) bool {
	return r.SCRAM() || r.Mechanism == "PLAIN" || j.way(r.Login, j.To).Swap
}

// rights names each use that no ACL of the destination allows.
func (j *judge) rights() {
	uses := where(slices.Concat(j.needs[Writes], j.needs[Reads], j.needs[Joins], j.needs[Transacts]), func(r Row) bool {
		return !strings.HasPrefix(r.Name, ByID)
	})
	to := j.Destination.Rights
	if to == nil {
		j.unreadRights(where(uses, j.current))
		return
	}
	if !to.Checked {
		return
	}
	here := cmp.Or(j.Source.Rights, &Rights{}).index()
	there := to.index()
	each(uses, func(r Row) access { return j.accessTo(r, here, there) }, func(a access, rows []Row) {
		const what, grantEach = "clients that lack rights", "Grant each right, also to a super user, whom Lockstep can't recognise."
		why := "the ACLs there don't give " + j.lacking(rows)
		grant := j.grant(rows[0])
		switch a {
		case notCopied:
			j.unmet(GateRights, what, rows, why,
				"Set the mirror's acls.enabled and acls.writes_at_once to true, or grant each right yourself.", grant)
		case wasOpen:
			j.unmet(GateRights, what, rows, why+", which only the source allows without an ACL ("+AllowEveryone+")", grantEach, grant)
		case wasOutside:
			j.unmet(GateRights, what, rows, why, grantEach, grant)
		default:
			cause := "the destination may refuse " + who(rows) + ", because " + why
			remedy := "Grant each right, unless its brokers allow that in another way, as for a super user."
			if j.Source.Rights != nil && j.Source.Rights.Checked {
				remedy += " Grant it on the source too, because the destination may not allow more."
			}
			if slices.ContainsFunc(rows, j.current) {
				j.notKnown(GateRights, UnknownRights, cause, remedy, grant)
			} else {
				j.warn(GateRights, cause, remedy, grant)
			}
		}
	})
}

func (j *judge) unreadRights(rows []Row) {
	if len(rows) > 0 {
		j.notKnown(GateRights, UnknownRights, "the destination may refuse "+who(rows)+", because its ACLs could not be read",
			"Make sure that they cover every client.", nil)
	}
}

// lacking names the first few rights that some uses need.
func (j *judge) lacking(rows []Row) string {
	var all []string
	for _, r := range rows {
		holder := "the user of a login with " + r.Mechanism
		p := j.principal(r.Login, j.To)
		if p != "" {
			holder = quoted(p)
		}
		need := rightFor(r.Kind)
		all = append(all, holder+" "+need.verb+" on "+strings.ReplaceAll(need.flag, "-", " ")+" "+quoted(r.Name))
	}
	return problem.ListFirst(sorted(all), examples)
}

// grant returns the command that allows a use, or nil if its principal is not known.
func (j *judge) grant(r Row) problem.Command {
	principal := j.principal(r.Login, j.To)
	need := rightFor(r.Kind)
	if principal == "" {
		return nil
	}
	return j.Destination.Tool("kafka-acls.sh", "--add", "--allow-principal", principal, "--operation", need.verb, "--"+need.flag, r.Name)
}
