package needs

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestAUseThatNoACLOfTheDestinationAllowsIsNeverProven(t *testing.T) {
	// A cluster is described by its ACLs for the topic, and by what it shows of allow.everyone.if.no.acl.found.
	type cluster struct {
		rights   *Rights
		everyone []string
		hidden   bool // it shows no config
	}
	allowing := func(principal string) *Rights {
		return &Rights{true, []kadm.DescribedACL{{
			Principal:  principal,
			Host:       "*",
			Type:       kmsg.ACLResourceTypeTopic,
			Name:       "orders",
			Operation:  kadm.OpAll,
			Permission: kmsg.ACLPermissionTypeAllow,
		}}}
	}
	listed := []string{""} // Kafka hides the value
	closed := cluster{rights: &Rights{HasAuthorizer: true}}
	open := cluster{rights: &Rights{HasAuthorizer: true}, everyone: listed}
	openToOthers := cluster{rights: allowing("User:other"), everyone: listed}
	app, kerberos := Login{Mechanism: "PLAIN", User: "app"}, Login{Mechanism: "GSSAPI"}
	const no, unknown, proven = "no", "unknown", "proven"
	for name, c := range map[string]struct {
		login    Login
		from, to cluster
		want     string
	}{
		"only the source is open":           {app, open, closed, no},
		"whoever the client is":             {kerberos, open, closed, no},
		"the destination shows a false":     {app, open, cluster{rights: closed.rights, everyone: []string{"false"}}, no},
		"another's ACL closes the topic":    {app, open, openToOthers, no},
		"that ACL may be the client's":      {kerberos, open, openToOthers, unknown},
		"both may be open":                  {app, open, open, unknown},
		"the destination hides its configs": {app, open, cluster{rights: closed.rights, hidden: true}, unknown},
		"a super user":                      {app, closed, closed, unknown},
		"one beside an open source":         {app, openToOthers, closed, unknown},
		"the source's ACLs can't be read":   {app, cluster{}, closed, unknown},
		"the destination's can't":           {app, open, cluster{}, unknown},
		"no authorizer at the source":       {app, cluster{rights: &Rights{}}, closed, no},
		"that, and an open destination":     {app, cluster{rights: &Rights{}}, open, unknown},
		"that, and another's ACL":           {app, cluster{rights: &Rights{}}, openToOthers, no},
		"a principal that no front can tell": {
			kerberos, cluster{rights: allowing("User:app")}, cluster{rights: allowing("User:app")}, unknown,
		},
		"the right was granted":            {app, open, cluster{rights: allowing("User:app")}, proven},
		"it was granted to all":            {kerberos, open, cluster{rights: allowing("User:*")}, proven},
		"the destination checks no rights": {app, closed, cluster{rights: &Rights{}}, proven},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene()
			for o, described := range map[*Offer]cluster{&s.Source: c.from, &s.Destination: c.to} {
				o.Rights = described.rights
				if !described.hidden {
					o.Settings["principal.builder.class"] = Setting{Values: []string{"default"}}
					o.Settings[AllowEveryone] = Setting{Values: described.everyone}
				}
			}
			s.uses(Need{Kind: Writes, Login: c.login, Name: "orders"})
			got := proven
			for _, f := range Judge(s.current()) {
				if f.Gate != GateRights {
					continue
				}
				require.Contains(t, f.Cause, `client "shop"`)
				require.NotEqual(t, f.Blocks, f.Unknown == UnknownRights, "it either forbids the switch, or goes with the yes")
				got = map[bool]string{true: no, false: unknown}[f.Blocks]
			}
			require.Equal(t, c.want, got)
		})
	}
}

func TestUnknowns(t *testing.T) {
	app := Login{Mechanism: "SCRAM-SHA-512", User: "app"}
	login := Need{Kind: LogsIn, Login: app}
	writes := Need{Kind: Writes, Login: app, Name: "orders"}
	superUser := func(s *scene) {
		s.Source.Rights.HasAuthorizer, s.Destination.Rights.HasAuthorizer = true, true
		s.used(writes)
	}
	for name, c := range map[string]struct {
		want []string
		play func(*scene)
	}{
		"an untried login": {[]string{UnknownLogins}, func(s *scene) { s.logsIn(login) }},
		"a tried one":      {nil, func(s *scene) { s.logsIn(login); s.tried(login, "") }},
		"one that can't be tried": {
			[]string{UnknownLogins},
			func(s *scene) { s.logsIn(Need{Kind: LogsIn, Login: Login{Mechanism: "GSSAPI"}}) },
		},
		"a login and a right":       {[]string{UnknownLogins, UnknownRights}, func(s *scene) { s.logsIn(login); superUser(s) }},
		"a right of last week":      {nil, func(s *scene) { superUser(s); s.pass(100 * time.Hour) }},
		"a hidden limit":            {[]string{unknownLimits}, func(s *scene) { s.uses(Need{Kind: TransactionTimeout, Value: 3600000}) }},
		"a cluster that was unread": {[]string{unknownOffer}, func(s *scene) { s.Destination.APIs = nil; s.uses(writes) }},
		"that without clients":      {nil, func(s *scene) { s.Destination.APIs = nil }},
		"a known difference":        {nil, func(s *scene) { s.keeps("min.insync.replicas", "2", "1") }},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene()
			c.play(s)
			require.Equal(t, c.want, Unknowns(s.current(), Judge(s.current())))
		})
	}
}
