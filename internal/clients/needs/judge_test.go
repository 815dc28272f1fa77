package needs

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients"
)

// scene has two equal clusters of Kafka 3.9 with the topic orders.
type scene struct {
	Input
	table Table
	id    string // of the client that acts
}

func newScene() *scene {
	offer := func(name string) Offer {
		apis := kmsg.NewPtrApiVersionsResponse()
		kversion.V3_9_0().EachMaxKeyVersion(func(key, newest int16) {
			apis.ApiKeys = append(apis.ApiKeys, kmsg.ApiVersionsResponseApiKey{ApiKey: key, MaxVersion: newest})
		})
		return Offer{
			Bootstrap: []string{name + ":9092"},
			Brokers:   3,
			APIs:      []*kmsg.ApiVersionsResponse{apis},
			Settings:  map[string]Setting{},
			Rights:    &Rights{},
			Topics:    map[string]Topic{"orders": {Replicas: 3}},
			Durability: &Durability{
				Topics: map[string]map[string]string{"orders": {"cleanup.policy": "delete"}},
			},
		}
	}
	return &scene{id: "shop", Input: Input{
		Now:    time.Unix(1e9, 0),
		Mirror: "m",
		To:     epoch.SideDestination,
		Offers: Offers{Source: offer("old"), Destination: offer("new")},
		Copied: func(t string) bool { return t == "orders" },
	}}
}

func (s *scene) note(k Key) ConnNeeds {
	held := ConnNeeds{}
	s.pass(time.Second)
	k.Front = "m"
	s.table.Note(k, ExampleClient{Client: clients.Client{Front: "m", ID: s.id, Host: "10.0.0.1"}, At: s.Now}, held)
	return held
}

func (s *scene) pass(d time.Duration)         { s.Now = s.Now.Add(d) }
func (s *scene) uses(n Need) ConnNeeds        { return s.note(Key{Need: n}) }
func (s *scene) used(n Need)                  { s.table.Release(s.uses(n), s.Now) }
func (s *scene) there(n Need, refusal string) { s.note(Key{Need: n, Side: s.To, Refusal: refusal}) }

func (s *scene) tried(n Need, refusal string) {
	s.table.Release(s.note(Key{Need: n.Gist(), Side: s.To, Refusal: refusal, Tried: true}), s.Now)
}

func (s *scene) logsIn(n Need) {
	s.Source.SASL, s.Destination.SASL = true, true
	s.uses(n.Entrance())
	s.uses(n)
}

func (s *scene) set(key, source string, destination ...string) {
	s.Source.Settings[key] = Setting{Values: []string{source}}
	s.Destination.Settings[key] = Setting{Values: destination}
}

func (s *scene) keeps(key, source, destination string) {
	s.Source.Durability.Topics["orders"][key], s.Destination.Durability.Topics["orders"][key] = source, destination
}

func (s *scene) upgrade() {
	s.Destination.APIs[0].SupportedFeatures = []kmsg.ApiVersionsResponseSupportedFeature{{Name: "metadata.version", MaxVersion: 25}}
}

func (s *scene) current() Input {
	s.Seen = Merge(s.table.Seen(s.Now))
	return s.Input
}

func said(found []Finding) string {
	var lines []string
	for _, f := range found {
		lines = append(lines, map[bool]string{true: "no", false: "warning"}[f.Blocks]+": "+f.Cause+": "+f.ToDo().Words)
	}
	return strings.Join(lines, "\n")
}

func TestJudge(t *testing.T) {
	const nothing, timeoutKey, failed = "^$", "transaction.max.timeout.ms", "SASL_AUTHENTICATION_FAILED"
	app := Login{Mechanism: "SCRAM-SHA-512", User: "app"}
	hour := Need{Kind: TransactionTimeout, Value: 3600000}
	login := Need{Kind: LogsIn, Login: app}
	writes := Need{Kind: Writes, Login: app, Name: "orders"}
	nonce := Need{Kind: LogsIn, Login: app, Library: "librdkafka 2.6.0", Value: WrongNonce}
	stricter := func(s *scene) { s.set(timeoutKey, "3600000", "3600000", "900000") }
	acl := func(name string, p kmsg.ACLPermissionType) kadm.DescribedACL {
		return kadm.DescribedACL{
			Principal:  "User:app",
			Host:       "*",
			Type:       kmsg.ACLResourceTypeTopic,
			Name:       name,
			Pattern:    kadm.ACLPatternPrefixed,
			Operation:  kadm.OpAll,
			Permission: p,
		}
	}
	allow := acl("ord", kmsg.ACLPermissionTypeAllow)
	checked := func(acls ...kadm.DescribedACL) *Rights { return &Rights{true, acls} }
	older := func(s *scene) { s.Destination.APIs[0].ApiKeys[kmsg.Fetch].MaxVersion = 12 }
	for name, c := range map[string]struct {
		want string
		play func(*scene)
	}{
		"equal clusters": {nothing, func(s *scene) { s.set(timeoutKey, "3600000", "3600000"); s.uses(hour); s.uses(writes) }},
		"a laxer one":    {nothing, func(s *scene) { s.set(timeoutKey, "900000", "3600000") }},
		"one broker is stricter": {
			`^no: .*client "shop" at 10.0.0.1, .*=900000, .* of 3600000: set transaction.max.timeout.ms=3600000 `, func(s *scene) {
				stricter(s)
				s.uses(hour)
			},
		},
		"nobody depends on it": {
			`^warning: .*is 900000 in place of 3600000`, func(s *scene) {
				stricter(s)
				s.uses(Need{Kind: TransactionTimeout, Value: 900000})
			},
		},
		"a nightly job": {`^no: .*last seen`, func(s *scene) { stricter(s); s.used(hour); s.pass(23 * time.Hour) }},
		"a weekly job":  {`^warning: .*would refuse`, func(s *scene) { stricter(s); s.used(hour); s.pass(100 * time.Hour) }},
		"the client was changed": {
			`^warning: `, func(s *scene) { stricter(s); s.used(hour); s.uses(Need{Kind: TransactionTimeout, Value: 1}) },
		},
		"two share a client id": {`^no: `, func(s *scene) { stricter(s); s.uses(hour); s.uses(Need{Kind: TransactionTimeout, Value: 1}) }},
		"a hidden limit": {
			`^warning: it is not known whether the destination allows .* by client "shop"`, func(s *scene) { s.uses(hour) },
		},
		"a hidden setting": {`^warning: it is not known .*num.partitions`, func(s *scene) { s.set("num.partitions", "3") }},
		"a short session": {`^no: .*session.timeout.ms of 3000`, func(s *scene) {
			s.set("group.min.session.timeout.ms", "1000", "6000")
			s.uses(Need{Kind: SessionTimeout, Value: 3000})
		}},
		"a large group": {`^no: .*members of group "g", .* 11 members`, func(s *scene) {
			s.set("group.max.size", "100", "10")
			s.Source.Groups = []Need{{Kind: Members, API: kmsg.Heartbeat.Int16(), Name: "g", Value: 11}}
		}},
		"assignors by class": {
			nothing, func(s *scene) { s.set("group.consumer.assignors", "org.apache.UniformAssignor", "uniform,range") },
		},
		"topics on demand": {
			`^no: .*such as orders: .*auto.create.topics.enable=true`, func(s *scene) {
				s.set(autoCreate, "true", "false")
				s.uses(Need{Kind: Creates, Name: "orders"})
			},
		},
		"neither creates": {
			nothing, func(s *scene) { s.set(autoCreate, "false", "false"); s.uses(Need{Kind: Creates, Name: "orders"}) },
		},
		"too few brokers": {`^no: .*more replicas`, func(s *scene) { s.uses(Need{Kind: Replicas, Value: 4}) }},
		"a topic stays behind": {`^no: .*lack topic "audit"`, func(s *scene) {
			s.Source.Topics["audit"] = Topic{ID: [16]byte{15: 1}}
			s.uses(Need{Kind: Reads, Name: ByID + strings.Repeat("0", 31) + "1"})
		}},

		"a dropped version": {`^no: .*no longer have Produce v2`, func(s *scene) { s.upgrade(); s.uses(Need{Kind: Speaks, Value: 2}) }},
		"a negotiated version": {
			`^warning: only the source has Fetch after v12`, func(s *scene) { older(s); s.uses(Need{Kind: Speaks, API: 1, Value: 15}) },
		},
		"a fixed version": {
			`^no: .*Fetch v15 without asking`, func(s *scene) { older(s); s.uses(Need{Kind: Assumes, API: 1, Value: 15}) },
		},
		"an old Fetch": {
			`^warning: the front closes .*"shop".*Fetch v2`, func(s *scene) { s.uses(Need{Kind: Unserved, API: 1, Value: 2}) },
		},

		"only one asks for a login": {
			`^no: .*demand a SASL login`, func(s *scene) { s.Destination.SASL = true; s.uses(Need{Kind: Connects}) },
		},
		"another mechanism": {
			`^no: [^\n]*with UNSUPPORTED[^\n]*$`, func(s *scene) { s.logsIn(login); s.tried(app.Entrance(), "UNSUPPORTED") },
		},
		"no trial yet": {`^warning: .*user "app" with SCRAM-SHA-512.*--try-logins`, func(s *scene) { s.logsIn(login) }},
		"no trial is safe": {
			`^warning: .*only to brokers whose certificate`, func(s *scene) { s.logsIn(login); s.tried(login, Withheld) },
		},
		"a changed password": {
			`^no: .*refused the login of user "app"`, func(s *scene) { s.logsIn(login); s.tried(login, ""); s.tried(login, failed) },
		},
		"a mended password": {nothing, func(s *scene) { s.logsIn(login); s.tried(login, failed); s.tried(login, "") }},
		"a fragile library": {`^warning: .*yourself`, func(s *scene) { s.logsIn(Need{Kind: LogsIn, Login: app, Value: Fragile}) }},
		"another library": {nothing, func(s *scene) {
			s.logsIn(Need{Kind: LogsIn, Login: app, Library: "x", Value: Fragile})
			s.tried(login, "")
		}},
		"a wrong nonce":    {`^no: .*wrong nonce`, func(s *scene) { s.upgrade(); s.logsIn(nonce) }},
		"a lenient vendor": {`^warning: only the source has Produce`, func(s *scene) { s.upgrade(); s.logsIn(nonce); s.tried(nonce, "") }},
		"a missing user": {`^no: .*lack user "app".*kafka-configs.sh --bootstrap-server new:9092`, func(s *scene) {
			s.Source.Users = map[string][]string{"app": {app.Mechanism}}
			s.Destination.Users = map[string][]string{}
			s.logsIn(login)
		}},

		"equal ACLs": {
			nothing, func(s *scene) { s.Source.Rights, s.Destination.Rights = checked(allow), checked(allow); s.uses(writes) },
		},
		"a super user": {
			`^warning: the destination may refuse .*"User:app" Write.*super user`, func(s *scene) {
				s.Source.Rights, s.Destination.Rights = checked(), checked()
				s.uses(writes)
			},
		},
		"hidden ways to allow": {
			`^warning: the destination may refuse`, func(s *scene) { s.Destination.Rights = checked(); s.uses(writes) },
		},
		"a further DENY": {`^no: .*"User:app" Write on topic "orders"`, func(s *scene) {
			s.Source.Rights, s.Destination.Rights = checked(allow), checked(allow, acl("o", kmsg.ACLPermissionTypeDeny))
			s.uses(writes)
		}},

		"fewer replicas": {
			`^warning: .*topic orders, such as 2 in place of 3`, func(s *scene) { s.Destination.Topics["orders"] = Topic{Replicas: 2} },
		},
		"fewer in sync": {
			`^warning: .*--entity-name orders --add-config min.insync.replicas=2`, func(s *scene) {
				s.keeps("min.insync.replicas", "2", "1")
			},
		},
		"unclean elections": {
			`^warning: .*unclean.leader.election.enable=true`, func(s *scene) {
				s.keeps("unclean.leader.election.enable", "false", "true")
			},
		},
		"endless retention": {nothing, func(s *scene) { s.keeps("retention.ms", "1000", "-1") }},
		"retention in hours": {
			`log.retention.ms is 3600000 in place of 7200000`, func(s *scene) {
				s.set("log.retention.ms", "7200000", "")
				s.set("log.retention.hours", "168", "1")
			},
		},
		"no TLS": {`^warning: .*without TLS`, func(s *scene) { s.Source.TLS = true }},

		"a name stays text": {`client "\\x60x\\n"`, func(s *scene) { stricter(s); s.id = "`x\n"; s.uses(hour) }},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene()
			c.play(s)
			found := Judge(s.current())
			require.Regexp(t, c.want, said(found))
			require.False(t, slices.ContainsFunc(found, func(f Finding) bool { return !IsGate(f.Gate) || f.Remedy == "" }))
		})
	}
}

func TestOnlyAClientAtWorkMakesTheVerdictSayNo(t *testing.T) {
	s := newScene()
	s.set("offset.metadata.max.bytes", "4096", "10")
	require.Empty(t, Troubles(Judge(s.current()), s.Now))
	s.uses(Need{Kind: CommitBytes, Value: 20})
	require.True(t, Troubles(Judge(s.current()), s.Now)[0].Blocks)
	s.pass(time.Hour)
	require.False(t, Troubles(Judge(s.current()), s.Now)[0].Blocks)
}

func TestArrived(t *testing.T) {
	const nothing, denied = "^$", "TOPIC_AUTHORIZATION_FAILED"
	app := Login{Mechanism: "PLAIN", User: "app"}
	login := Need{Kind: LogsIn, Login: app}
	writes := Need{Kind: Writes, Login: app, Name: "orders"}
	finds := Need{Kind: Finds, Login: app, Name: "orders"}
	for name, c := range map[string]struct {
		want string
		play func(*scene)
	}{
		"a refused login": {
			`^no: .*client "shop".* with FAILED, for user "app".*--back`, func(s *scene) { s.there(login, "FAILED") },
		},
		"a stranger": {
			nothing, func(s *scene) { s.there(Need{Kind: LogsIn, Login: Login{Mechanism: "PLAIN", User: "x"}}, "FAILED") },
		},
		"a guess beside the user": {nothing, func(s *scene) { s.there(login, ""); s.there(login, "FAILED") }},
		"a shared client id": {"FAILED", func(s *scene) {
			s.there(login, "FAILED")
			s.there(Need{Kind: LogsIn, Login: Login{Mechanism: "PLAIN", User: "x"}}, "")
		}},
		"a hidden topic":         {denied + `.*"orders"`, func(s *scene) { s.there(finds, denied) }},
		"a granted right":        {nothing, func(s *scene) { s.there(finds, denied); s.there(writes, "") }},
		"refused on both":        {nothing, func(s *scene) { s.note(Key{Need: writes, Refusal: "LARGE"}); s.there(writes, "LARGE") }},
		"long ago":               {nothing, func(s *scene) { s.there(login, "FAILED"); s.pass(2 * time.Hour) }},
		"a broker restarts":      {nothing, func(s *scene) { s.there(login, Closed) }},
		"a broker always closes": {Closed, func(s *scene) { s.there(login, Closed); s.there(login, Closed); s.there(login, Closed) }},
		"a broker dies under many connections": {nothing, func(s *scene) {
			s.pass(time.Second)
			for range 10 * minClosesForRefusal {
				k := Key{Need: login, Side: s.To, Refusal: Closed}
				k.Front = "m"
				s.table.Note(k, ExampleClient{Client: clients.Client{Front: "m", ID: s.id, Host: "10.0.0.1"}, At: s.Now}, nil)
			}
		}},
		"a cluster is down": {nothing, func(s *scene) {
			for range minClosesForRefusal {
				s.there(login, Closed)
			}
			s.UnreachableAt = s.Now
		}},
		"it closes when it is back": {Closed, func(s *scene) {
			s.UnreachableAt = s.Now
			for range minClosesForRefusal {
				s.there(login, Closed)
			}
		}},
		"no topic on demand": {
			autoCreate + `.*"logs"`, func(s *scene) { s.set(autoCreate, "true", "false"); s.there(Need{Kind: Creates, Name: "logs"}, "") },
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene()
			s.used(writes)
			s.used(login)
			moved := s.Now
			require.Equal(t, 1, CountAwaitedLogins(s.current(), moved))
			c.play(s)
			require.Regexp(t, c.want, said(JudgeAfterSwitch(s.current(), moved)))
			s.there(login, "")
			require.Zero(t, CountAwaitedLogins(s.current(), moved))
		})
	}
}

func TestOnlyALibraryWithAWrongNonceIsAwaitedByItsName(t *testing.T) {
	app := Login{Mechanism: "SCRAM-SHA-512", User: "app"}
	for oddity, want := range map[int64]int{0: 0, WrongNonce: 1} {
		s := newScene()
		s.used(Need{Kind: LogsIn, Login: app, Library: "named", Value: oddity})
		moved := s.Now
		s.there(Need{Kind: LogsIn, Login: app}, "")
		require.Equal(t, want, CountAwaitedLogins(s.current(), moved))
		s.there(Need{Kind: LogsIn, Login: app, Library: "named"}, "FAILED")
		require.Zero(t, CountAwaitedLogins(s.current(), moved))
	}
}
