package needs

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
)

const from, to = epoch.SideSource, epoch.SideDestination

// swapScene has the instances a and b, and a destination that swaps logins.
type swapScene struct {
	*scene
	a, b LoginReport
}

type renamed struct{ Entries }

func (renamed) Principal(l Login, side epoch.Side) string {
	return [2]string{"User:" + l.User, "User:sa-17"}[side]
}

func newSwapScene() *swapScene {
	s := &swapScene{scene: newScene(), a: LoginReport{Instance: "a"}, b: LoginReport{Instance: "b"}}
	s.Entries = renamed{}
	s.leads(Route{}, Route{Swap: true})
	return s
}

func (s *swapScene) leads(source, destination Route) {
	s.Routes = Routes{{source, destination}}
	s.a.Ways, s.b.Ways = s.Routes, s.Routes
}

func (s *swapScene) tells(p *LoginReport, l Login, r Result) {
	var t Tally
	r.Swap = s.Routes[0][r.Side].Swap
	t.Add(l, r)
	p.Outcomes = append(p.Outcomes, t.Outcomes()...)
}

// proves has a client log in. Instance a accepts that at both sides, and b has these results.
func (s *swapScene) proves(n Need, source, destination State) ConnNeeds {
	s.used(n.Entrance())
	for side, state := range []State{source, destination} {
		s.tells(&s.a, n.Login, Result{Side: epoch.Side(side), State: Accepted, Seen: true})
		s.tells(&s.b, n.Login, Result{Side: epoch.Side(side), State: state, Seen: true})
	}
	return s.uses(n)
}

func (s *swapScene) current() Input {
	c := s.scene.current()
	c.Seen.Proofs = []LoginReport{s.a, s.b}
	return c
}

func TestJudgeWithWays(t *testing.T) {
	app := Login{Mechanism: "SCRAM-SHA-512", User: "app"}
	login := Need{Kind: LogsIn, Login: app}
	cert := Login{Subject: "CN=app"}.Entrance()
	nobody := Login{}.Entrance()
	back := func(s *swapScene) { s.leads(Route{Swap: true}, Route{}); s.Destination.SASL = true }
	port := func(s *swapScene) { s.leads(Route{}, Route{Port: 9500}); s.Destination.SASL = true }
	writes := func(s *swapScene, there string) {
		of := func(principal string) *Rights {
			return &Rights{
				true, []kadm.DescribedACL{
					{
						Principal:  principal,
						Type:       kmsg.ACLResourceTypeTopic,
						Name:       "orders",
						Operation:  kadm.OpAll,
						Permission: kmsg.ACLPermissionTypeAllow,
					},
				},
			}
		}
		s.Source.Rights, s.Destination.Rights = of("User:app"), of(there)
		s.uses(Need{Kind: Writes, Login: app, Name: "orders"})
	}
	differ := func(s *swapScene) {
		s.a.Digest = "1"
		s.b.Digest = "2"
		s.b.Since = s.Now
	}
	// These say what the switch does, and then the verdict.
	const no, forbids, waits, warns, hints = "no no", "no warns", "waits warns", "warns warns", "warns -"
	for name, c := range map[string]struct {
		effect, want string
		play         func(*swapScene)
	}{
		"proven, whatever the brokers list": {"", "", func(s *swapScene) {
			s.Source.Users = map[string][]string{"app": {app.Mechanism}}
			s.Destination.Users = map[string][]string{"key": {app.Mechanism}}
			s.tried(login, "refused before the swap")
			s.proves(login, Accepted, Accepted)
		}},
		"a refused account": {
			no, `instance b, the login .* "app" fails at the destination`, func(s *swapScene) { s.proves(login, Accepted, Failed) },
		},
		"that of a nightly job": {
			forbids, `last seen`, func(s *swapScene) { s.table.Release(s.proves(login, Accepted, Failed), s.Now); s.pass(time.Hour) },
		},
		"that of a client from before the last switch": {warns, `instance b, .* fails`, func(s *swapScene) {
			s.there(login, "")
			s.tells(&s.b, app, Result{Side: to, State: Failed, Seen: true})
		}},
		"another password": {
			no, `instance b, the password .* fails at the source`, func(s *swapScene) { s.proves(login, Failed, Accepted) },
		},
		"one of two passwords": {
			warns, `the source accepts only one .*: finish the change`, func(s *swapScene) { s.proves(login, PartlyAccepted, Accepted) },
		},
		"that on the way back": {
			warns, `only one of the two .*: finish the change`, func(s *swapScene) { back(s); s.proves(login, Accepted, PartlyAccepted) },
		},
		"refused on the way back": {
			no, `the password .* fails at the destination`, func(s *swapScene) { back(s); s.proves(login, Accepted, Failed) },
		},
		"leaving a cluster that refuses": {"", "", func(s *swapScene) { back(s); s.proves(login, Failed, Accepted) }},
		"no entry": {
			no, `instance b, .* no entry for user "app"`, func(s *swapScene) { s.proves(login, Missing, Missing) },
		},
		"none for a certificate":     {no, `no entry for user "CN=app"`, func(s *swapScene) { s.proves(cert, Missing, Missing) }},
		"a proven certificate":       {"", "", func(s *swapScene) { s.Destination.SASL = true; s.proves(cert, Pending, Accepted) }},
		"not heard of yet":           {waits, `2 instances .* not proven`, func(s *swapScene) { s.uses(cert) }},
		"a silent source":            {waits, `not proven at the source`, func(s *swapScene) { s.proves(login, Pending, Accepted) }},
		"a password that stays here": {hints, `not tried at the source`, func(s *swapScene) { s.proves(login, Unsafe, Accepted) }},
		"no login":                   {no, `without a login`, func(s *swapScene) { s.uses(nobody) }},
		"Kerberos": {
			no, `can't verify GSSAPI`, func(s *swapScene) { s.logsIn(Need{Kind: LogsIn, Login: Login{Mechanism: "GSSAPI"}}) },
		},
		"OAuth with an entry's name": {
			no, `can't verify OAUTH`, func(s *swapScene) {
				s.logsIn(Need{Kind: LogsIn, Login: Login{Mechanism: "OAUTHBEARER", User: "app"}})
			},
		},
		"a delegation token": {no, `delegation`, func(s *swapScene) {
			s.logsIn(Need{Kind: LogsIn, Login: Login{Mechanism: app.Mechanism}, Value: Delegated})
		}},
		"a wrong nonce": {
			no, `2.6.1`, func(s *swapScene) { s.proves(Need{Kind: LogsIn, Login: app, Value: WrongNonce}, Accepted, Accepted) },
		},
		"a listener that passes": {
			"", "", func(s *swapScene) { s.Routes = append(s.Routes, [2]Route{}); s.uses(Login{Listener: 1}.Entrance()) },
		},
		"an unseen account fails": {
			forbids, `instance b, .*"app" fails`, func(s *swapScene) { s.tells(&s.b, app, Result{Side: to, State: Failed}) },
		},
		"it awaits its trial": {waits, `not proven`, func(s *swapScene) { s.tells(&s.b, app, Result{Side: to, State: Pending}) }},
		"an unseen password fails": {
			hints, `fails at the source`, func(s *swapScene) { s.tells(&s.b, app, Result{Side: from, State: Failed}) },
		},
		"a new instance":             {waits, `instance b, nothing`, func(s *swapScene) { s.b = LoginReport{Instance: "b", Untold: true} }},
		"one that does not swap":     {no, `not on instance b`, func(s *swapScene) { s.proves(login, Pending, Pending); s.b.Ways = nil }},
		"a file that none has taken": {hints, `in this file but not on 2 instances`, func(s *swapScene) { s.a.Ways, s.b.Ways = nil, nil }},
		"a broken file":              {no, `instance b, .*line 2`, func(s *swapScene) { s.b.Broken = "line 2" }},
		"a rollout":                  {"", "", differ},
		"one that is stuck":          {warns, `instance a and instance b`, func(s *swapScene) { differ(s); s.pass(rolloutTime + 1) }},
		"renamed rights":             {"", "", func(s *swapScene) { writes(s, "User:sa-17") }},
		"rights under the old name":  {no, `"User:sa-17" Write`, func(s *swapScene) { writes(s, "User:app") }},
		"a port without SASL":        {"", "", func(s *swapScene) { port(s); s.uses(nobody); s.tried(nobody, "") }},
		"before its trial":           {hints, `not known .* ANONYMOUS`, func(s *swapScene) { port(s); s.uses(nobody) }},
		"a port with SASL":           {no, `listeners\[0\].at`, func(s *swapScene) { port(s); s.uses(nobody); s.tried(nobody, "a no") }},
		"a closed port": {
			no, `instance b, port 9500`, func(s *swapScene) { port(s); s.b.Ports = []Port{{Side: to, Number: 9500, State: Failed}} },
		},
		"other mechanisms": {"", "", func(s *swapScene) { s.set("sasl.enabled.mechanisms", "SCRAM-SHA-512", "PLAIN") }},
		"those without a swap": {
			hints, `sasl.enabled.mechanisms is PLAIN`, func(s *swapScene) {
				port(s)
				s.set("sasl.enabled.mechanisms", "SCRAM-SHA-512", "PLAIN")
			},
		},
		"another limit":      {hints, `max.connections is 1 `, func(s *swapScene) { s.set("max.connections", "2", "1") }},
		"a port without TLS": {hints, `without TLS`, func(s *swapScene) { s.leads(Route{TLS: true}, Route{Port: 9500}) }},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSwapScene()
			c.play(s)
			found := Judge(s.current())
			if c.effect == "" {
				require.Empty(t, found)
				return
			}
			require.Len(t, found, 1)
			word := map[bool]string{true: "no", false: "warns"}
			gate, verdict := word[found[0].Blocks], "-"
			if found[0].Transient {
				gate = "waits"
			}
			for _, p := range Troubles(found, s.Now) {
				verdict = word[p.Blocks]
			}
			require.Equal(t, c.effect, gate+" "+verdict)
			require.Regexp(t, c.want, said(found))
		})
	}
}

func TestARemovedUserIsNamedWhileItCountsAsRunning(t *testing.T) {
	s := newSwapScene()
	s.table.Release(s.proves(Login{Subject: "CN=app"}.Entrance(), Missing, Missing), s.Now)
	require.Regexp(t, `^no: on instance b, .* no entry .* shuts out client "shop"`, said(JudgeAfterSwitch(s.current(), time.Time{})))
	s.pass(activeTimeout + 1)
	require.Empty(t, JudgeAfterSwitch(s.current(), time.Time{}))
}

func TestAProofOfManyUsersIsSmallAndKnowsEach(t *testing.T) {
	const users = 10_000
	login := func(i int) Login { return Login{Subject: fmt.Sprint("CN=", i, strings.Repeat(",OU=long", 20))} }
	var tally Tally
	for i := range users {
		tally.Add(login(i), Result{Side: from, State: Accepted, Seen: true})
		tally.Add(login(i), Result{Side: to, State: Failed, Why: login(i).Subject, Seen: true})
	}
	p := LoginReport{Outcomes: tally.Outcomes()}
	b, err := json.Marshal(p)
	require.NoError(t, err)
	require.Less(t, len(b), 200<<10)
	for i := range users + 1 {
		state, _ := p.resultOf(loginHash(login(i)), to)
		require.Equal(t, map[bool]State{true: Failed, false: Pending}[i < users], state)
	}
}
