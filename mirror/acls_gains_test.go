package mirror

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/histories"
	"github.com/lockstep-kafka/lockstep/mirror/internal/acls"
	"github.com/lockstep-kafka/lockstep/mirror/internal/logins/principals"
	"github.com/lockstep-kafka/lockstep/mirror/internal/logins/principals/principalstest"
)

// realUser is what the brokers really call somebody who can connect, whatever the users file says.
type realUser struct{ from, to string }

// drawnUsers are a users file, or none, with the truth about it.
type drawnUsers struct {
	names      principals.Translator
	real       []realUser
	from, to   []string // the principals that each cluster's ACLs may name
	fromNaming principals.MappingRules
	toNaming   principals.MappingRules
	certain    bool // each principal has an entry that tells the truth
}

func usersOf(text string) (all []string) {
	for name := range strings.FieldsSeq(text) {
		all = append(all, "User:"+name)
	}
	return all
}

func realUsers(text string) (all []realUser) {
	for pair := range strings.FieldsSeq(text) {
		from, to, _ := strings.Cut(pair, ">")
		all = append(all, realUser{"User:" + from, "User:" + to})
	}
	return all
}

// usersFiles makes each kind once, because a table needs files.
func usersFiles(t *testing.T) []drawnUsers {
	table := func(entries ...string) principals.Translator {
		forth, _ := principalstest.Names(t, entries...)
		return forth
	}
	const account = "at: {new: {sasl: {mechanism: PLAIN, username: q, password_file: secret}}}}"
	certificate, toCertificate := principalstest.Names(t, "a=p", `{client: {subject: 'CN=b'}, `+account)
	token := table("a=p", "{client: {username: b, password_file: secret}, at: {new: {sasl: {mechanism: OAUTHBEARER, oauth: {token_file: secret}}}}}")
	passing := table("a=p")
	passing.AllowsUnlisted = true
	usual, mapping := principals.DefaultMappingRules(), principals.DefaultMappingRules()
	mapping.AddConfig("listener.name.secure.ssl.principal.mapping.rules", "RULE:^CN=(.*)$/$1/")
	return []drawnUsers{
		{principals.Translator{}, realUsers("a>a b>b c>c"), usersOf("a b *"), usersOf("a b *"), usual, usual, true},
		{table("a=p", "b=q"), realUsers("a>p b>q"), usersOf("a b *"), usersOf("p q a *"), usual, usual, true},
		{table("a=b", "b=a"), realUsers("a>b b>a"), usersOf("a b *"), usersOf("a b *"), usual, usual, true},
		{table("a=p"), realUsers("a>p"), usersOf("a b *"), usersOf("p b *"), usual, usual, false},
		{passing, realUsers("a>p b>b c>c"), usersOf("a b *"), usersOf("p b *"), usual, usual, false},
		{certificate, realUsers("a>p CN=b>q"), usersOf("a CN=b *"), usersOf("p q *"), usual, usual, true},
		{certificate, realUsers("a>p b>q"), usersOf("a CN=b b *"), usersOf("p q *"), mapping, usual, false},
		{toCertificate, realUsers("p>a q>CN=b"), usersOf("p q *"), usersOf("a CN=b *"), usual, usual, true},
		{toCertificate, realUsers("p>a q>b"), usersOf("p q *"), usersOf("a CN=b b *"), usual, mapping, false},
		{token, realUsers("a>p b>q"), usersOf("a b *"), usersOf("p q *"), usual, usual, false},
		{principals.Translator{}, realUsers("a>a b>CN=b"), usersOf("a b *"), usersOf("a b *"), mapping, usual, false},
	}
}

func drawACLs(t *rapid.T, label string, principals []string, most int) []ledger.ACL {
	one := rapid.Custom(func(t *rapid.T) ledger.ACL {
		r := ledger.ACL{
			Resource:   rapid.SampledFrom([]string{"TOPIC", "TOPIC", "GROUP"}).Draw(t, "resource"),
			Pattern:    "LITERAL",
			Principal:  rapid.SampledFrom(principals).Draw(t, "principal"),
			Host:       rapid.SampledFrom([]string{"*", "*", "*", "*", "*", "10.0.0.1", "10.0.0.0/24"}).Draw(t, "host"),
			Operation:  rapid.SampledFrom([]string{"READ", "ALL", "WRITE", "DESCRIBE"}).Draw(t, "operation"),
			Permission: rapid.SampledFrom([]string{"ALLOW", "DENY", "ALLOW"}).Draw(t, "permission"),
		}
		var prefixed bool
		r.Name, prefixed = strings.CutSuffix(rapid.SampledFrom([]string{"*", "xy", "x…", "x", "xy…", "z"}).Draw(t, "name"), "…")
		if prefixed {
			r.Pattern = "PREFIXED"
		}
		return r
	})
	return rapid.SliceOfNDistinct(one, 0, most, rapid.ID).Draw(t, label)
}

// eachRequest covers names and hosts that the drawn ACLs have, and others.
func eachRequest(do func(acls.Request)) {
	for _, resource := range []string{"TOPIC", "GROUP"} {
		for _, name := range []string{"x", "xa", "xy", "xyz", "z", "other"} {
			for _, operation := range acls.Operations(resource) {
				for _, host := range []string{"10.0.0.1", "10.0.0.2", "10.9.9.9"} {
					do(acls.Request{Host: host, Operation: operation, Resource: resource, Name: name})
				}
			}
		}
	}
}

func rulesWhere(rules []ledger.ACL, keep func(ledger.ACL) bool) []ledger.ACL {
	return slices.DeleteFunc(slices.Clone(rules), func(r ledger.ACL) bool { return !keep(r) })
}

func isDeny(r ledger.ACL) bool { return r.Permission == "DENY" }

func forOneHost(r ledger.ACL) bool { return isDeny(r) && r.Host != "*" }

// move is one drawn pair of clusters after a sync.
type move struct {
	acls.Clusters
	users    drawnUsers
	options  ACLOptions
	complete bool // everything is selected, and the destination has only copies
}

func (m move) String() string {
	return fmt.Sprintf("\nusers %v, but %v\nsource %v %v\ndestination %v %v\ncopies %v\nselects %v, but %v", m.users.real, m.options.Users,
		m.SourceBrokers.AllowIfNoACL, m.Source, m.DestinationBrokers.AllowIfNoACL,
		m.Destination, m.Copies, m.options.Include, m.options.Exclude)
}

func drawMove(t *rapid.T, files []drawnUsers) move {
	m := move{users: files[rapid.IntRange(0, len(files)-1).Draw(t, "users file")]}
	pick := func(label string, all ...string) []string {
		return strings.Fields(rapid.SampledFrom(all).Draw(t, label))
	}
	include := pick("include", "topic:.* group:.*", "topic:.*", `topic:\* group:x.*`)
	exclude := pick("exclude", "", "topic:xy.*")
	excluded := pick("excluded principals", "", "", "User:b")
	topics := pick("topics", ".*", "x xy")
	var err error
	m.options, err = NewACLOptions(include, exclude, excluded)
	require.NoError(t, err)
	filter, err := NewTopicFilter(topics, nil)
	require.NoError(t, err)

	brokers := &authorizerConfigs{
		source:      acls.BrokerConfigs{AllowIfNoACL: rapid.IntRange(0, 3).Draw(t, "source is open") == 3, Naming: m.users.fromNaming},
		destination: acls.BrokerConfigs{AllowIfNoACL: rapid.IntRange(0, 5).Draw(t, "destination is open") == 5, Naming: m.users.toNaming},
	}
	m.Clusters = m.options.clusters(m.users.names, filter, brokers)
	m.Topics = []string{"x", "xy"}
	m.Source = drawACLs(t, "source", m.users.from, 6)
	own := drawACLs(t, "destination's own", m.users.to, rapid.IntRange(0, 2).Draw(t, "most of them"))
	kept := drawACLs(t, "revoked and kept", m.users.from, rapid.IntRange(0, 3).Draw(t, "most kept")/3)

	want := m.options.selectRules(slices.Concat(m.Source, kept), m.Names, filter)
	plan := acls.NewRenamedPlan(m.Names, want, own, nil, func(ledger.ACL) bool { return false })
	m.Destination, m.Copies = plan.FinalACLs(own), plan.Copies()
	m.complete = len(want) == len(m.Source) && len(own)+len(kept) == 0 && m.users.certain && brokers.source.AllowIfNoACL == brokers.destination.AllowIfNoACL
	return m
}

// realGain tries each user, operation, resource and host, and describes one that the rule forbids. It is "" if there is none.
func (m move) realGain() (found string) {
	source := acls.NewAuthorizer(m.Source, m.SourceBrokers.AllowIfNoACL)
	sourceDenies := acls.NewAuthorizer(append(rulesWhere(m.Source, isDeny), allowAll()...), false)
	for _, u := range m.users.real {
		if !m.isUserOfSource(u) {
			continue
		}
		// The destination may see another address, so a DENY for one host may not hold.
		rules := rulesWhere(m.Destination, func(r ledger.ACL) bool { return !forOneHost(r) })
		open := m.DestinationBrokers.AllowIfNoACL
		if m.Excluded(u.from) || m.Excluded(u.to) {
			rules = rulesWhere(m.Destination, func(r ledger.ACL) bool { return isDeny(r) || r.Principal == "User:*" })
			open = false
		}
		byRules := acls.NewAuthorizer(rules, false)
		bySelected := acls.NewAuthorizer(rulesWhere(rules, func(r ledger.ACL) bool {
			return isDeny(r) || m.Copies[r] || m.Selects(r)
		}), false)
		byDefault := acls.NewAuthorizer(guardsOf(m.Destination), open)
		eachRequest(func(q acls.Request) {
			before, after := q, q
			before.Principal, after.Principal = u.from, u.to
			// Any rule counts as a gain if the source only lacks an ALLOW, or if the request is about a mirrored topic.
			always := !sourceDenies.Allows(before) || (q.Resource == "TOPIC" && slices.Contains(m.Topics, q.Name))
			switch {
			case source.Allows(before):
			case bySelected.Allows(after), always && (byRules.Allows(after) || byDefault.Allows(after)):
				found = fmt.Sprintf("%s gains %+v", u.from, after)
			}
		})
	}
	return found
}

// isUserOfSource leaves out a principal that only the destination's ACLs name, if none of them is about anything of the source.
func (m move) isUserOfSource(u realUser) bool {
	_, listed := m.Names.AtDestination(u.from)
	renamed := m.Names.Renames() && listed
	if renamed || slices.ContainsFunc(m.Source, func(r ledger.ACL) bool { return r.Principal == u.from }) {
		return true
	}
	own := rulesWhere(m.Destination, func(r ledger.ACL) bool { return r.Principal == u.to && !isDeny(r) })
	return len(own) == 0 || slices.ContainsFunc(own, func(r ledger.ACL) bool {
		return m.Copies[r] || (r.Resource == "TOPIC" && r.Name != "z")
	})
}

func allowAll() (rules []ledger.ACL) {
	for _, resource := range []string{"TOPIC", "GROUP"} {
		rules = append(rules, ledger.ACL{
			Resource:   resource,
			Name:       "*",
			Pattern:    "LITERAL",
			Principal:  "User:*",
			Host:       "*",
			Operation:  "ALL",
			Permission: "ALLOW",
		})
	}
	return rules
}

// guardsOf returns rules for the same resources that apply to nobody.
func guardsOf(rules []ledger.ACL) []ledger.ACL {
	rules = slices.Clone(rules)
	for i := range rules {
		rules[i].Principal = "User:nobody"
	}
	return rules
}

func TestWhateverTheSourceRefusesTheDestinationRefusesOrTheSwitchIsRefused(t *testing.T) {
	files := usersFiles(t)
	histories.Check(t, func(t *rapid.T) {
		for range 20 { // each is cheap, and most faults need three ACLs that fit together
			m := drawMove(t, files)
			gains := m.Gains()
			if len(gains) == 0 {
				require.Empty(t, m.realGain(), "the switch is not refused: %s", m)
				continue
			}
			hasHosts := slices.ContainsFunc(m.Source, forOneHost)
			require.False(t, m.complete && !hasHosts, "clusters that are in step are refused: %+v", gains)

			for _, g := range gains {
				said := acls.GainReporter{}.Problems([]acls.Gain{g})[0]
				require.True(t, said.Blocks)
				if g.Rule != (ledger.ACL{}) {
					require.Contains(t, slices.Concat(m.Source, m.Destination), g.Rule)
					require.Contains(t, said.Cause, strings.ReplaceAll(g.Rule.String(), `"`, `\"`))
				}
			}
			first := gains[0]
			if first.Guess == nil && first.Rule != (ledger.ACL{}) && m.users.certain && m.isReal(first.Principal) {
				require.NotEmpty(t, m.realGain(), "the switch is refused for nothing: %+v: %s", first, m)
			}
		}
	})
}

func (m move) isReal(principal string) bool {
	return slices.ContainsFunc(m.users.real, func(u realUser) bool { return u.to == principal && m.isUserOfSource(u) })
}
