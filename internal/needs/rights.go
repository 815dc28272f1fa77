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

// right is what a use needs, in Kafka's terms and in those of kafka-acls.sh.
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

// allow gives a rule for one host the benefit of the doubt, because it is not known which address of Lockstep the brokers see.
func (by aclsByPrincipal) allow(r Row, user string) (allowed bool) {
	need := rightFor(r.Kind)
	for _, principal := range []string{user, "User:*"} {
		for _, a := range by[principal] {
			covers := a.Name == r.Name || a.Pattern == kadm.ACLPatternLiteral && a.Name == "*" || a.Pattern == kadm.ACLPatternPrefixed && strings.HasPrefix(r.Name, a.Name)
			switch {
			case !covers || a.Type != need.resource || a.Operation != need.operation && a.Operation != kadm.OpAll:
			case a.Permission == kmsg.ACLPermissionTypeAllow:
				allowed = true
			case a.Host == "*":
				return false
			}
		}
	}
	return allowed
}

// rights says no where the source's ACLs allow a use and the destination's don't. A client that the source allows without an ACL
// is a super user, or has another principal than it seems. If only the destination has an authorizer, a no needs a plain user name,
// and brokers that show their configs and don't allow everyone.
func (j *judge) rights() {
	from, to := j.Source.Rights, j.Destination.Rights
	if from == nil || to == nil || !to.Checked {
		return
	}
	here, there := from.index(), to.index()
	rows := where(slices.Concat(j.needs[Writes], j.needs[Reads], j.needs[Joins], j.needs[Transacts]), func(r Row) bool {
		was, will := j.principal(r.Login, j.To.Other()), j.principal(r.Login, j.To)
		return will != "" && !strings.HasPrefix(r.Name, ByID) && (!from.Checked || was == "" || here.allow(r, was)) && !there.allow(r, will)
	})
	if len(rows) == 0 {
		return
	}
	var lacking []string
	for _, r := range rows {
		need := rightFor(r.Kind)
		lacking = append(lacking, quoted(j.principal(r.Login, j.To))+" "+need.verb+" on "+strings.ReplaceAll(need.flag, "-", " ")+" "+quoted(r.Name))
	}
	why := "the ACLs there don't give " + problem.Some(sorted(lacking), examples)
	first, need := rows[0], rightFor(rows[0].Kind)
	grant := j.Destination.tool("kafka-acls.sh", "--add", "--allow-principal", j.principal(first.Login, j.To), "--operation", need.verb, "--"+need.flag, first.Name)
	settings := j.Destination.Settings
	plain := !slices.ContainsFunc(rows, func(r Row) bool { return !r.SCRAM() && r.Mechanism != "PLAIN" && !j.way(r.Login, j.To).Swap })
	switch {
	case from.Checked:
		j.unmet(GateRights, "clients that lack rights", rows, why, "Set the mirror's acls.enabled and acls.writes_at_once to true, or grant each right yourself.", grant)
	case plain && settings["principal.builder.class"].Values != nil && settings[AllowEveryone].Values == nil:
		j.unmet(GateRights, "clients that lack rights", rows, why, "Grant each right, also to a super user, whom Lockstep can't recognise.", grant)
	default:
		j.warn(GateRights, "the destination may refuse "+who(rows)+", because "+why, "Grant each right, unless its brokers allow that in another way.", grant)
	}
}
