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

// AllowEveryone is the authorizer's config that lets everybody use a resource if the resource has no ACL. DescribeConfigs lists the key if
// it is set, but hides the value.
const AllowEveryone = "allow.everyone.if.no.acl.found"

// requiredRight is the right that an ACL must grant for one kind of client access, such as writing to a topic or joining a group. It has
// the ACL's resource type and operation, and their spelling for kafka-acls.sh.
type requiredRight struct {
	resource   kmsg.ACLResourceType
	operation  kmsg.ACLOperation
	flag, verb string
}

func rightFor(k Kind) requiredRight {
	switch k {
	case Writes:
		return requiredRight{kmsg.ACLResourceTypeTopic, kmsg.ACLOperationWrite, "topic", "Write"}
	case Reads:
		return requiredRight{kmsg.ACLResourceTypeTopic, kmsg.ACLOperationRead, "topic", "Read"}
	case Joins:
		return requiredRight{kmsg.ACLResourceTypeGroup, kmsg.ACLOperationRead, "group", "Read"}
	}
	return requiredRight{kmsg.ACLResourceTypeTransactionalId, kmsg.ACLOperationWrite, "transactional-id", "Write"}
}

// principal returns the principal of a login on one cluster. It prefers the principal in the users file to the principal that brokers
// derive by default. It returns "" if neither is known.
func (c *Input) principal(l Login, side epoch.Side) string {
	route := c.route(l, side)
	if !route.Swap && !route.Identity {
		l.Subject = ""
	}
	if swapsLogins(c.Routes.of(l)) {
		if p := c.Entries.Principal(l, side); p != "" || route.Swap {
			return p
		}
	}
	if l.Mechanism != "" && l.User == "" {
		return ""
	}
	return "User:" + cmp.Or(l.User, l.Subject, route.Subject, "ANONYMOUS")
}

// aclsByPrincipal is a cluster's ACLs, indexed by principal. It is used to work out whether the cluster would authorize a client.
type aclsByPrincipal map[string][]kadm.DescribedACL

func (r *Rights) index() aclsByPrincipal {
	by := aclsByPrincipal{}
	for _, a := range r.ACLs {
		by[a.Principal] = append(by[a.Principal], a)
	}
	return by
}

// covers reports whether an ACL applies to the topic, group or transactional id in r.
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

// allow reports whether the ACLs allow a principal the access that r describes. An ACL can be limited to one host, and Lockstep doesn't
// know which of its own addresses the brokers see. So allow assumes that such an ACL applies if it is an Allow, and doesn't apply if it is
// a Deny.
func (by aclsByPrincipal) allow(r Row, user string) (allowed bool) {
	need := rightFor(r.Kind)
	for _, principal := range []string{user, "User:*"} {
		for _, a := range by[principal] {
			switch {
			case !covers(a, r):
				// The ACL is about another resource.
			case a.Operation != need.operation && a.Operation != kadm.OpAll:
				// The ACL is about another operation.
			case a.Permission == kmsg.ACLPermissionTypeAllow:
				allowed = true
			case a.Host == "*":
				return false // A Deny for all hosts outranks every Allow.
			}
		}
	}
	return allowed
}

// anyCovers reports whether any principal has an ACL for the resource in r. [AllowEveryone] has no effect on such a resource.
func (by aclsByPrincipal) anyCovers(r Row) bool {
	for _, acls := range by {
		if slices.ContainsFunc(acls, func(a kadm.DescribedACL) bool { return covers(a, r) }) {
			return true
		}
	}
	return false
}

// mayBeOpen reports whether the brokers may allow everybody to use resources without ACLs. Kafka hides the value of [AllowEveryone]. If the
// key is set at all, the value is probably true, because false is the default.
func (o *Offer) mayBeOpen() bool {
	return slices.ContainsFunc(o.Settings[AllowEveryone].Values, func(v string) bool { return v != "false" })
}

// knownClosed reports whether [AllowEveryone] is certainly off: the brokers show the configs from their properties file, and these configs
// don't turn it on.
func (o *Offer) knownClosed() bool {
	return o.Settings["principal.builder.class"].Values != nil && !o.mayBeOpen()
}

// accessStatus is the result of comparing the two clusters' ACLs for a client's access to a topic, group or transactional id. The value
// "granted" means that the destination allows the access. The other values explain why the access works on the source, but may fail on the
// destination. They are ordered from the most to the least serious.
type accessStatus int

const (
	granted            accessStatus = iota
	notCopied                       // An ACL allows the access only on the source.
	openOnSource                    // The source allows the access because the resource has no ACL.
	noSourceAuthorizer              // The source has no authorizer.
	accessUnknown                   // The client may be a super user, or may have another principal than expected.
)

// accessTo predicts whether the destination would allow the client's access that r describes. The result is one of these:
//
//   - granted, if an ACL of the destination allows the access
//   - notCopied, openOnSource or noSourceAuthorizer, if the destination evidently lacks what makes the access work on the source
//   - accessUnknown in all other cases
func (j *judge) accessTo(r Row, sourceACLs, destACLs aclsByPrincipal) accessStatus {
	// These are the client's principals on the source and on the destination. An unknown principal is "".
	sourcePrincipal := j.principal(r.Login, j.To.Other())
	destPrincipal := j.principal(r.Login, j.To)
	from := j.Source.Rights // nil if the source's ACLs could not be read
	// For some kinds of login, brokers can be configured to derive a different principal than destPrincipal. An ACL for that principal
	// would then apply to the client. certain is true if this can't happen.
	certain := destPrincipal != "" && j.principalIsCertain(r)
	switch {
	case destACLs.allow(r, destPrincipal):
		return granted
	case from == nil:
		return accessUnknown
	case from.HasAuthorizer && destPrincipal != "" && sourcePrincipal == "":
		// The source has allowed the access, but the client's principal on the source is not known. Assume that one of the source's ACLs
		// allows the access.
		return notCopied
	case from.HasAuthorizer && destPrincipal != "" && sourceACLs.allow(r, sourcePrincipal):
		return notCopied // The source's ACLs allow the access, and the destination's don't.
	case from.HasAuthorizer && (!j.Source.mayBeOpen() || sourceACLs.anyCovers(r)):
		// Neither an ACL nor allow.everyone.if.no.acl.found explains why the source allows the access, so the client may be a super user.
		return accessUnknown
	case !from.HasAuthorizer && !certain:
		return accessUnknown // The source has no ACLs, and the destination's ACLs may cover the client under another principal.
	}
	closed := j.Destination.knownClosed()
	if destACLs.anyCovers(r) {
		closed = certain // If the principal is uncertain, one of the resource's ACLs may apply to the client.
	}
	switch {
	case !closed:
		return accessUnknown
	case from.HasAuthorizer:
		return openOnSource
	}
	return noSourceAuthorizer
}

// principalIsCertain reports whether Lockstep knows for sure which principal a client will have on the destination. That is so for SCRAM,
// for PLAIN, and for swapped logins. For other logins, the principal can depend on the brokers' mapping rules.
func (j *judge) principalIsCertain(r Row) bool {
	return r.SCRAM() || r.Mechanism == "PLAIN" || j.route(r.Login, j.To).Swap
}

// checkRights reports the clients' accesses to topics, groups and transactional ids that no ACL of the destination allows.
func (j *judge) checkRights() {
	uses := filterRows(slices.Concat(j.needs[Writes], j.needs[Reads], j.needs[Joins], j.needs[Transacts]), func(r Row) bool {
		return !strings.HasPrefix(r.Name, ByID)
	})
	to := j.Destination.Rights
	if to == nil {
		j.reportUnreadACLs(filterRows(uses, j.isCurrent))
		return
	}
	if !to.HasAuthorizer {
		return
	}
	sourceACLs := cmp.Or(j.Source.Rights, &Rights{}).index()
	destACLs := to.index()
	forEachGroup(uses, func(r Row) accessStatus { return j.accessTo(r, sourceACLs, destACLs) }, func(a accessStatus, rows []Row) {
		const what, grantEach = "clients that lack rights", "Grant each right, also to a super user, whom Lockstep can't recognise."
		why := "the ACLs there don't give " + j.describeRights(rows)
		grant := j.grantCommand(rows[0])
		switch a {
		case notCopied:
			j.reportUnmet(GateRights, what, rows, why,
				"Set the mirror's acls.enabled and acls.writes_at_once to true, or grant each right yourself.", grant)
		case openOnSource:
			j.reportUnmet(GateRights, what, rows, why+", which only the source allows without an ACL ("+AllowEveryone+")", grantEach, grant)
		case noSourceAuthorizer:
			j.reportUnmet(GateRights, what, rows, why, grantEach, grant)
		default:
			cause := "the destination may refuse " + describeClients(rows) + ", because " + why
			remedy := "Grant each right, unless its brokers allow that in another way, as for a super user."
			if j.Source.Rights != nil && j.Source.Rights.HasAuthorizer {
				remedy += " Grant it on the source too, because the destination may not allow more."
			}
			if slices.ContainsFunc(rows, j.isCurrent) {
				j.reportUnknown(GateRights, UnknownRights, cause, remedy, grant)
			} else {
				j.warn(GateRights, cause, remedy, grant)
			}
		}
	})
}

func (j *judge) reportUnreadACLs(rows []Row) {
	if len(rows) > 0 {
		j.reportUnknown(GateRights, UnknownRights,
			"the destination may refuse "+describeClients(rows)+", because its ACLs could not be read",
			"Make sure that they cover every client.", nil)
	}
}

// describeRights lists the first few of the rights that the clients in rows require, for a message.
func (j *judge) describeRights(rows []Row) string {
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
	return problem.ListFirst(sorted(all), maxExamples)
}

// grantCommand returns the kafka-acls.sh command that allows the access in r on the destination. It returns nil if the client's principal
// is not known.
func (j *judge) grantCommand(r Row) problem.Command {
	principal := j.principal(r.Login, j.To)
	need := rightFor(r.Kind)
	if principal == "" {
		return nil
	}
	return j.Destination.Tool("kafka-acls.sh", "--add", "--allow-principal", principal, "--operation", need.verb, "--"+need.flag, r.Name)
}
