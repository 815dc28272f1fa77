package acls

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/mirror/internal/logins/principals"
	"github.com/lockstep-kafka/lockstep/mirror/internal/logins/principals/principalstest"
)

// clusters have Kafka's defaults, and the mirrored topic t. The mirror selects all ACLs but those for the topic other.
func clusters(source, destination string) Clusters {
	usual := BrokerConfigs{Naming: principals.DefaultMappingRules()}
	return Clusters{
		Source: reads(source), Destination: reads(destination), SourceBrokers: usual, DestinationBrokers: usual,
		Selects:      func(r ledger.ACL) bool { return r.Name != "other" },
		Excluded:     func(principal string) bool { return principal == "User:admin" },
		Topics:       []string{"t"},
		OwnPrincipal: "User:lockstep",
	}
}

func TestWhatASwitchIsRefusedFor(t *testing.T) {
	const account = "at: {new: {sasl: {mechanism: PLAIN, username: p, password_file: secret}}}}"
	certificate, _ := principalstest.Names(t, "{client: {subject: 'CN=a'}, "+account)
	serial, _ := principalstest.Names(t, "{client: {subject: '2.5.4.5=#130131,CN=a'}, "+account)
	withNames := func(n principals.Translator) func(*Clusters) { return func(c *Clusters) { c.Names = n } }
	mapsSubjects := func(c *Clusters) {
		c.SourceBrokers.Naming.AddConfig("ssl.principal.mapping.rules", "RULE:^CN=(.*)$/$1/")
	}
	sharesCertificate := func(c *Clusters) {
		c.Names = certificate
		c.Names.Certificates = &users.Certificates{{{Subject: "CN=front", FromCertificates: true}}}
	}
	for name, c := range map[string]struct {
		source, destination string
		change              func(*Clusters)
		want                string
	}{
		"in step": {"*+* a-t", "*+* a-t", nil, ""},
		"a revoked right": {"b+t", "a+t b+t", nil, `"User:a" would gain READ on topic "t": only the destination has ` +
			`the ACL "User:a ALLOW READ TOPIC t from *"`},
		"a right that the source gives in another way": {"*+*", "*+* a+t", nil, ""},
		"a DENY that is not selected": {
			"*+* a-other", "*+*", nil, `lacks the source's ACL "User:a DENY READ TOPIC other from *"`,
		},
		"the DENY of an excluded principal":     {"*+t admin-t", "*+t", nil, "User:admin DENY"},
		"a right of an excluded principal":      {"", "admin+t", nil, ""},
		"Lockstep's own rights":                 {"", "lockstep+t token+t token+" + ledger.Topic, nil, ""},
		"another tenant":                        {"a+t", "a+t tenant+theirs", nil, ""},
		"the way back to what was not mirrored": {"a+t", "a+t a+other", nil, ""},
		"a DENY for a host": {"*+t a-t", "*+t a-t", func(c *Clusters) {
			c.Source[1].Host = "10.0.0.1"
			c.Destination[1].Host = "10.0.0.1"
		}, `under another address than the one in the ACL "User:a DENY READ TOPIC t from 10.0.0.1"`},
		"an open destination": {
			"", "", func(c *Clusters) { c.DestinationBrokers.AllowIfNoACL = true }, "allow.everyone.if.no.acl.found",
		},
		"rights that an open source gives": {"", "a+t", func(c *Clusters) { c.SourceBrokers.AllowIfNoACL = true }, ""},
		"one login with two principals":    {"*+t a-t", "*+t a-t", mapsSubjects, "differ in ssl.principal.mapping.rules"},
		"a subject that the brokers keep":  {"*+t CN=a-t", "*+t p-t", withNames(certificate), ""},
		"a subject that only may be an ACL's": {
			"2.5.4.5=#130131,CN=a+t", "p+t", withNames(serial), "it is not known under which principal the source sees",
		},
		"a subject that the brokers may map": {"CN=a+t", "p+t", func(c *Clusters) {
			c.Names = certificate
			mapsSubjects(c)
		}, `the ACL "User:p ALLOW READ TOPIC t from *" depends on that`},
		"a subject that the brokers never see": {"*+t CN=front-t", "*+t", sharesCertificate, "User:CN=front DENY"},
	} {
		t.Run(name, func(t *testing.T) {
			both := clusters(c.source, c.destination)
			if c.change != nil {
				c.change(&both)
			}
			found := GainReporter{}.Problems(both.Gains())
			if c.want == "" {
				require.Empty(t, found)
				return
			}
			require.Len(t, found, 1)
			require.Contains(t, found[0].Cause, c.want)
		})
	}
}

func TestAMissingDenyComesWithItsCommand(t *testing.T) {
	both := clusters("*+* a-other", "*+*")
	both.Names, _ = principalstest.Names(t, "a=p")
	found := GainReporter{Tool: problem.Tool("kafka-acls.sh")}.Problems(both.Gains())
	require.Equal(t, "kafka-acls.sh --add --deny-principal User:p --operation READ --topic other", found[0].Command.String())
}

func TestADenyIsCopiedWithTheAllowThatItLimits(t *testing.T) {
	selected := func(r ledger.ACL) bool { return r.Name == "*" }
	mayFollow := func(r ledger.ACL) bool { return r.Principal != users.Everybody }
	require.Equal(t, reads("a+* a-other"), Select(reads("a+* a-other b-other *-other b+other"), selected, mayFollow))
	require.Equal(t, reads("*+* b-other"), Select(reads("*+* b-other"), selected, mayFollow))
}

func TestNoAllowIsAddedIfADenyIsRefused(t *testing.T) {
	fake := fakekafka.Start(t, kfake.NumBrokers(1))
	fake.ControlKey(kmsg.CreateACLs.Int16(), func(q kmsg.Request) (kmsg.Response, error, bool) {
		fake.KeepControl()
		creations := q.(*kmsg.CreateACLsRequest).Creations
		onlyDenies := !slices.ContainsFunc(creations, func(c kmsg.CreateACLsRequestCreation) bool {
			return c.PermissionType != kmsg.ACLPermissionTypeDeny
		})
		resp := q.ResponseKind().(*kmsg.CreateACLsResponse)
		resp.Results = []kmsg.CreateACLsResponseResult{{ErrorCode: kerr.RequestTimedOut.Code}}
		return resp, nil, onlyDenies
	})
	cl := fakekafka.Client(t, fake)
	plan := NewPlan(reads("*+* a-s"), nil, nil, func(ledger.ACL) bool { return false })
	require.ErrorIs(t, plan.Apply(t.Context(), cl), kerr.RequestTimedOut)
	have, _, err := List(t.Context(), cl)
	require.NoError(t, err)
	require.Empty(t, have)
}

// BenchmarkGains has five ACLs for each user, and a few that only the destination has.
func BenchmarkGains(b *testing.B) {
	for _, count := range []int{1000, 10_000} {
		both := clusters("*+t", "*+t")
		for user := range count {
			rules := reads(fmt.Sprintf("u%d+a%[1]d u%[1]d+b%[1]d u%[1]d+c%[1]d u%[1]d+t u%[1]d-s", user))
			both.Source = append(both.Source, rules...)
			both.Destination = append(both.Destination, rules...)
		}
		both.Destination = append(both.Destination, reads("*+other u1+other")...)
		b.Run(fmt.Sprint(count, " users"), func(b *testing.B) {
			for b.Loop() {
				require.Empty(b, both.Gains())
			}
		})
	}
}
