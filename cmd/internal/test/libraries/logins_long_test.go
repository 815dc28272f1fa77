//go:build long

//test:part logins

package libraries_test

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/clients/neednote"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/foreign"
	"github.com/lockstep-kafka/lockstep/internal/test/relay"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

const (
	// canary begins every password, so that one search finds any of them.
	canary    = "c4nary-"
	scram     = "SCRAM-SHA-512"
	unproven  = "it is not known whether the destination accepts the login of"
	theSwitch = "planned switch"
)

// Each library's clients have their logins tried at a cluster that refuses them, and then at one that accepts them.
func TestLibrariesOutliveATrialOfTheirLogins(t *testing.T) {
	for _, way := range []loginWay{
		// Kafka 4 refuses the SCRAM nonce of librdkafka before 2.6.1.
		{name: "direct", kafka: testkafka.DefaultVersion, without: "librdkafka-old"},
		{name: "balanced", kafka: "3.9.1", balanced: true},
	} {
		t.Run(way.name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
			defer cancel()
			s := newLoginSites(ctx, t, way)
			begin(ctx, s.cast)
			diverted := slices.DeleteFunc(s.all(), func(p part) bool { return p.Login.Mechanism != scram || spared(p) })

			s.survivor.WaitSwitchable(ctx, "--to", e2e.Standby)
			_, gate := s.check(ctx, "--to", e2e.Standby)
			assert.Contains(t, gate.Text, fmt.Sprintf("%s %d users", unproven, len(diverted)))

			s.play(ctx, "refused trial", func() {
				since := time.Now()
				check, gate := s.check(ctx, "--to", e2e.Standby, "--try-logins")
				assert.False(t, check.Ready)
				assert.Equal(t, switchover.No, gate.Level)
				assert.Contains(t, gate.Text, fmt.Sprintf("have refused the login of %d users", len(diverted)))
				s.ledgerHasTrials(ctx, diverted, since, kerr.SaslAuthenticationFailed.Message)
			})
			s.apiHasNoPassword(ctx)

			s.setPasswords(ctx, s.survivor.cluster, "")
			s.play(ctx, "accepted trial", func() { s.proves(ctx, e2e.Standby) })
			if !t.Failed() { // otherwise the wait for a yes would hide how the clients have fared
				s.planned(ctx, theSwitch, "--to standby")
				s.inspect = s.survivor.ReadAddr(s.survivor.cluster)
				s.survivor.WaitSwitchable(ctx, "--to", e2e.Primary)
				s.play(ctx, "way back's trial", func() { s.proves(ctx, e2e.Primary) })
			}
			s.end(ctx)

			for _, st := range s.stories {
				for _, p := range s.parts {
					f := s.fate(p, st)
					t.Logf("%s, %v: %v", st.title, p, f)
					assert.False(t, f.hangs || f.lost > 0, "%s, %v: %v", st.title, p, f)
					if st.title != theSwitch { // an error ends a plain consumer
						assert.Zero(t, f.errors, "%s, %v: %v", st.title, p, f)
					}
				}
			}
			s.apiHasNoPassword(ctx)
			s.nothingKeptHasAPassword(ctx)
		})
	}
}

// spared reports whether a login must not be diverted. kafkajs takes any break in a SCRAM login for a wrong password, and then
// its consumer ends for good. kafka-python forgets the request for which it has connected, and then its transaction hangs.
func spared(p part) bool {
	return (p.Library == "kafkajs" || p.Library == "kafka-python") && p.Login.Mechanism == scram
}

// proves expects a trial to leave no doubt but about the users that it spares. The primary has let in those too, before the switch.
func (s *loginSites) proves(ctx context.Context, to string) {
	since := time.Now()
	_, gate := s.check(ctx, "--to", to, "--try-logins")
	doubts := to == e2e.Standby
	assert.Equal(s.t, map[bool]switchover.Level{true: switchover.Warning, false: switchover.OK}[doubts], gate.Level, gate.Text)
	for _, p := range s.all() {
		assert.Equal(s.t, doubts && spared(p), strings.Contains(gate.Text, strconv.Quote(p.Login.User)), "%v: %s", p, gate.Text)
	}
	s.ledgerHasTrials(ctx, slices.DeleteFunc(s.all(), spared), since, "")
}

type loginWay struct {
	name, kafka string
	without     string // a library
	// balanced puts a relay before the front. Like HAProxy, it turns a reset into an orderly close.
	balanced bool
}

// loginSites has one instance, the survivor's, before two clusters with SASL. At first the standby has other SCRAM passwords.
type loginSites struct{ twoSites }

func newLoginSites(ctx context.Context, t *testing.T, way loginWay) *loginSites {
	steady, built := startSteady(t), usersBinary(t)
	ports, err := testkafka.ReservePorts(6)
	require.NoError(t, err)
	t.Cleanup(ports.Release)
	s := &loginSites{twoSites{cast: newCast(t, steady, "app", ports.Addr(0))}}
	s.giveLogins(way.without)
	s.doomed, s.survivor = s.saslSite(e2e.Primary, way.kafka, ports.Addr(4)), s.saslSite(e2e.Standby, way.kafka, ports.Addr(5))
	s.inspect = s.doomed.cluster.Addr(1)
	s.setPasswords(ctx, s.doomed.cluster, "")
	s.setPasswords(ctx, s.survivor.cluster, "-other")
	s.create(ctx, s.doomed.cluster)

	host := "127.0.0.1"
	if way.balanced {
		host = "127.0.0.2"
		for i := range 4 {
			_, err := new(relay.Relay).Listen(t, ports.Addr(i), fmt.Sprint(host, ":", ports.First+i))
			require.NoError(t, err)
		}
	}
	file := filepath.Join(t.TempDir(), "password")
	require.NoError(t, os.WriteFile(file, []byte(canary+"lockstep"), 0o600))
	own := fmt.Sprintf("sasl: {mechanism: PLAIN, username: lockstep, password_file: %q}", file)
	s.survivor.Lockstep = e2e.Start(t, built, e2e.Setup{
		Source:      s.doomed.cluster,
		Destination: s.survivor.cluster, Config: func(string) string {
			return fmt.Sprintf("listeners: [{address: '%s:%d', advertised_host: 127.0.0.1, broker_ports: %d-%d}]\n"+
				"clusters: [{name: primary, bootstrap: [%q], %s}, {name: standby, bootstrap: [%q], %s}]\n"+
				"mirrors: [{name: dc1, topics: {include: ['.*']}}]\nlimits: {drain_timeout: 1s}\n",
				host, ports.First, ports.First+1, ports.First+3, ports.Addr(4), own, ports.Addr(5), own)
		},
	})
	return s
}

// giveLogins makes each actor a user of its own, because a trial takes only one client of a user. Some use PLAIN, since only then
// a password passes through the front.
func (c *cast) giveLogins(without string) {
	withLogin := func(p part, mechanism string) part {
		p.Name, p.title = p.Name+"."+mechanism, p.title+" with "+mechanism
		p.Login = foreign.Login{Mechanism: mechanism, User: p.Name, Password: canary + p.Name}
		return p
	}
	c.feeder.library, c.feeder.title = feederLibrary, "producer"
	c.feeder, c.parts = withLogin(c.feeder, scram), nil
	for _, l := range slices.DeleteFunc(foreign.SteadyClients(), func(l foreign.Client) bool { return l.Name == without }) {
		add := func(role foreign.Role, option, title string, mechanisms ...string) {
			for _, m := range mechanisms {
				p := withLogin(c.part(l, role, option, title), m)
				if p.writes() {
					p.Topic = p.Name
				}
				c.parts = append(c.parts, p)
			}
		}
		acks := map[string]string{"kafka-go": "all"}[l.Name] // its default of acks=0 promises nothing
		add(foreign.Producer, acks, "producer", scram, "PLAIN")
		add(foreign.Plain, "timer", "consumer", scram)
		if l.Has(foreign.Txn) {
			add(foreign.Transactor, "", "transaction", scram, "PLAIN")
		}
	}
}

// saslSite starts a broker that demands a login at an address. Its own listener stays open, for the test.
func (c *cast) saslSite(name, version, address string) *site {
	const listener, modules = "listener.name.secure.", "org.apache.kafka.common.security."
	plain := []string{fmt.Sprintf("user_lockstep=%q", canary+"lockstep")}
	for _, p := range c.parts {
		if p.Login.Mechanism != scram {
			plain = append(plain, fmt.Sprintf("user_%s=%q", p.Login.User, p.Login.Password))
		}
	}
	return &site{name: name, cluster: testkafka.Start(c.t, testkafka.Options{
		Name: name, Version: version,
		Listeners: []testkafka.Listener{{Name: "SECURE", Protocol: "SASL_PLAINTEXT", Listen: address, Advertised: address}},
		Props: patient(listener+"sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-512",
			listener+"plain.sasl.jaas.config", modules+"plain.PlainLoginModule required "+strings.Join(plain, " ")+";",
			listener+"scram-sha-512.sasl.jaas.config", modules+"scram.ScramLoginModule required;"),
	})}
}

// setPasswords gives each SCRAM user its client's password with a suffix, and waits until the broker knows them.
func (c *cast) setPasswords(ctx context.Context, at *testkafka.Cluster, suffix string) {
	adm, _ := adminOf(c.t, at.Addr(1))
	iterations := int32(4096 + len(suffix)) // a broker tells nothing else of a password
	var users []kadm.UpsertSCRAM
	for _, p := range c.all() {
		if p.Login.Mechanism != scram {
			continue
		}
		users = append(users, kadm.UpsertSCRAM{
			User:       p.Login.User,
			Mechanism:  kadm.ScramSha512,
			Iterations: iterations,
			Password:   p.Login.Password + suffix,
		})
	}
	made, err := adm.AlterUserSCRAMs(ctx, nil, users)
	require.NoError(c.t, err)
	require.NoError(c.t, made.Error())
	await.Poll{Every: 200 * time.Millisecond, Limit: time.Minute}.Until(ctx, c.t, "the broker knows the passwords", func() bool {
		known, err := adm.DescribeUserSCRAMs(ctx)
		return err == nil && !slices.ContainsFunc(users, func(u kadm.UpsertSCRAM) bool {
			return !slices.Contains(known[u.User].CredInfos, kadm.CredInfo{Mechanism: u.Mechanism, Iterations: iterations})
		})
	})
}

// check also returns the gate of the users.
func (s *loginSites) check(ctx context.Context, flags ...string) (check switchover.Check, users switchover.Gate) {
	out, _ := s.survivor.TrySwitch(ctx, append(flags, "--check", "--json")...)
	assert.NotContains(s.t, out, canary)
	require.NoError(s.t, json.Unmarshal([]byte(out), &check))
	i := slices.IndexFunc(check.Gates, func(g switchover.Gate) bool { return g.Name == needs.GateUsers })
	require.GreaterOrEqual(s.t, i, 0)
	return check, check.Gates[i]
}

// ledgerHasTrials waits until each user has a new trial with a refusal, or with none. A message names only ten of them.
func (s *loginSites) ledgerHasTrials(ctx context.Context, users []part, since time.Time, refusal string) {
	o := ledger.ViewOptions{Client: []kgo.Opt{kgo.SeedBrokers(s.survivor.cluster.Seeds()...)}, Logger: slog.New(slog.DiscardHandler)}
	assert.NoError(s.t, await.Poll{Every: time.Second, Limit: 30 * time.Second}.For(ctx, func(ctx context.Context) error {
		view, err := ledger.ReadOnce(ctx, o)
		if err != nil {
			return err
		}
		left := slices.Clone(users)
		for _, r := range neednote.Read(view, "", time.Now()).Rows {
			if r.Kind == needs.LogsIn && r.Tried && r.Refusal == refusal && r.Last.After(since) {
				left = slices.DeleteFunc(left, func(p part) bool { return p.Login.User == r.User })
			}
		}
		return await.Unless(len(left) == 0, "these have no trial with the refusal %q: %q", refusal, left)
	}))
}

func (s *loginSites) apiHasNoPassword(ctx context.Context) {
	for _, path := range []string{"/metrics", "/v1/status", "/v1/verdict", "/v1/overview", "/v1/instances", "/v1/clusters"} {
		code, body, err := s.survivor.Get(ctx, path)
		require.NoError(s.t, err)
		assert.Equal(s.t, http.StatusOK, code, "%s: %.200s", path, body)
		assert.False(s.t, strings.Contains(body, canary), "%s has a password", path)
	}
}

// nothingKeptHasAPassword searches the log and all records of both ledgers. SCRAM sends no password, but its last message has a
// proof from which one could be guessed.
func (s *loginSites) nothingKeptHasAPassword(ctx context.Context) {
	kept := map[string]string{"the log": s.survivor.Log()}
	assert.True(s.t, strings.Contains(kept["the log"], "reason=login_trial"), "the log has no trial")
	for _, at := range []*site{s.doomed, s.survivor} {
		text := ledgerText(ctx, s.t, at.cluster)
		assert.True(s.t, strings.Contains(text, s.feeder.Login.User), "the ledger of the %s names no user", at.name)
		kept["the ledger of the "+at.name] = text
	}
	for name, text := range kept {
		assert.False(s.t, strings.Contains(text, canary) || strings.Contains(text, "c=biws,"), "%s has a password or a proof", name)
	}
}

// ledgerText returns the keys and values of all records in a cluster's ledger.
func ledgerText(ctx context.Context, t *testing.T, at *testkafka.Cluster) string {
	var text []byte
	for partition := range int32(ledger.Partitions) {
		recs, err := oracle.Dump(ctx, at.Addr(1), ledger.Topic, partition, oracle.ReadUncommitted)
		require.NoError(t, err)
		for _, r := range recs {
			text = append(append(text, r.Key...), r.Value...)
		}
	}
	return string(text)
}
