//go:build long

//test:part swap

package libraries_test

import (
	"bytes"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
	franzscram "github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/test/foreign"
	"github.com/lockstep-kafka/lockstep/internal/test/relay"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

const guarded = "guarded"

// alone starts an instance with only the cluster that a migration has left.
func (r *swapRig) alone(built *e2e.Binary, at *secureSite, front string, entries ...string) *e2e.Lockstep {
	return e2e.Start(r.t, built, e2e.Setup{Config: func(string) string {
		return r.users(entries...) + fmt.Sprintf("listeners: [%s]\nclusters: [%s]\nlimits: {drain_timeout: 1s}\n", front, at.item)
	}})
}

func portOf(address string) uint16 { return netip.MustParseAddrPort(address).Port() }

// Each case goes to a broker's listener with SASL, and to a front before the same broker's open listener. It ends with a Produce.
func TestSwapRefusesLikeABroker(t *testing.T) {
	ctx, r := t.Context(), newSwapRig(t)
	logins := []foreign.Login{loginOf("PLAIN", "app"), loginOf(scram256, "app"), loginOf(scram, "app")}
	// A front tells its clients of no end of their sessions, so the control has none either.
	at := r.broker(ctx, testkafka.Options{
		Name:  e2e.Standby,
		Props: map[string]string{secureListener + "connections.max.reauth.ms": "0"},
	}, true, logins...)
	require.NoError(t, content.CreateTopic(ctx, at.cluster.Bootstrap(), guarded, 1, nil))
	var passed atomic.Int64
	watched := r.ports().Addr(0)
	relay.ToBroker(t, watched, at.cluster.Addr(1)).OnRequest(func(key int16, frame []byte) bool {
		if key != kmsg.ApiVersions.Int16() && bytes.Contains(frame, []byte(wireID)) {
			passed.Add(1)
		}
		return true
	})
	address, front := r.front(r.frontTLS(), fmt.Sprintf("at: {standby: {port: %d, plaintext: true}}", portOf(watched)))
	l := r.alone(&binary, at, front, entry(r.password(logins[0]), [2]string{}), entry(r.password(loginOf("", "other")), [2]string{}))

	records := 0
	for _, version := range []int16{0, 1} {
		for _, c := range r.loginCases(ctx, version, at.address, logins) {
			name, heard := fmt.Sprintf("%s, handshake v%d", c.name, version), [2][]string{}
			for i, to := range []string{at.address, address} {
				w := r.dial(ctx, to)
				c.play(w)
				w.ask(oneRecord())
				w.served()
				heard[i] = w.heard
			}
			t.Logf("%s: %q", name, heard[0])
			// In the middle of a login, a broker responds with ILLEGAL_SASL_STATE before it closes. A front parses no such request.
			assert.Equal(t, slices.DeleteFunc(heard[0], func(s string) bool { return s == "Produce 34" }), heard[1], name)
			if c.admitted {
				records += 2
				assert.EqualValues(t, 2, passed.Swap(0), "%s: only Produce and Metadata reach the broker", name)
			} else {
				assert.Zero(t, passed.Swap(0), "%s: requests have reached the broker", name)
			}
		}
	}
	stored, err := oracle.Dump(ctx, at.cluster.Addr(1), guarded, 0, oracle.ReadUncommitted)
	require.NoError(t, err)
	assert.Len(t, stored, records)
	assert.Contains(t, r.closedFor(ctx, l), "login_refused")
	r.keepsNoSecret(ctx, l, at)
}

type loginCase struct {
	name     string
	admitted bool
	play     func(*wire)
}

func (r *swapRig) loginCases(ctx context.Context, version int16, broker string, logins []foreign.Login) []loginCase {
	with := func(m sasl.Mechanism) func(*wire) { return func(w *wire) { w.logIn(ctx, version, m) } }
	versions := &kmsg.ApiVersionsRequest{}
	right := with(mechanismOf(loginOf(scram, "app"), ""))
	other := []byte("\x00other\x00" + canary + "other")
	cases := []loginCase{
		{"ApiVersions before and after the login", true, func(w *wire) { w.ask(versions); right(w); w.ask(versions) }},
		{"no login", false, func(*wire) {}},
		{"only ApiVersions", false, func(w *wire) { w.ask(versions) }},
		{"only a handshake", false, func(w *wire) { w.handshake(version, "PLAIN") }},
		{"half of SCRAM", false, func(w *wire) { w.handshake(version, scram); w.token([]byte("n,,n=app,r=nonce")) }},
		{"no handshake", false, func(w *wire) { w.token(other) }},
		{"an unknown mechanism", false, func(w *wire) { w.handshake(version, "OAUTHBEARER") }},
		{"two handshakes", false, func(w *wire) { w.handshake(version, "PLAIN"); right(w) }},
		{"a handshake after the login", true, func(w *wire) { right(w); w.handshake(version, "PLAIN") }},
		{
			"another user's token after the login", true, func(w *wire) {
				right(w)
				w.ask(&kmsg.SASLAuthenticateRequest{SASLAuthBytes: other})
			},
		},
		{"a delegation token", false, with(franzscram.Auth{User: "app", Pass: canary + "app", IsToken: true}.AsSha512Mechanism())},
		{"a replayed proof", false, func(w *wire) {
			first := r.dial(ctx, w.RemoteAddr().String())
			right(first)
			w.handshake(version, scram)
			for _, token := range first.tokens {
				w.token(token)
			}
		}},
	}
	for _, l := range logins {
		m := l.Mechanism
		wrong := with(mechanismOf(foreign.Login{Mechanism: m, User: l.User, Password: canary + "other"}, ""))
		// A broker refuses an unknown SCRAM user one step earlier, and so tells who exists. A front must respond as for a wrong password.
		unknown := func(w *wire) {
			if m != "PLAIN" && w.RemoteAddr().String() == broker {
				wrong(w)
			} else {
				w.logIn(ctx, version, mechanismOf(loginOf(m, l.Password), ""))
			}
		}
		cases = append(cases,
			loginCase{m, true, with(mechanismOf(l, ""))},
			loginCase{m + " with its own authorization id", true, with(mechanismOf(l, l.User))},
			loginCase{m + " with a foreign authorization id", false, with(mechanismOf(l, "other"))},
			loginCase{m + " with another user's password", false, wrong},
			loginCase{m + " with the password for a name", false, unknown})
	}
	return cases
}

func oneRecord() kmsg.Request {
	return &kmsg.ProduceRequest{Version: 7, Acks: -1, TimeoutMillis: 30000, Topics: []kmsg.ProduceRequestTopic{{
		Topic: guarded, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: content.Batch(time.Now().UnixMilli(), "k", "v")}},
	}}}
}

func TestSwapFollowsItsFiles(t *testing.T) {
	ctx, r := t.Context(), newSwapRig(t)
	app := loginOf(scram, "app")
	key := loginOf(scram, "key")
	leaver := loginOf("PLAIN", "leaver")
	leaversKey := loginOf("PLAIN", "leavers-key")
	at := r.broker(ctx, testkafka.Options{Name: e2e.Standby}, true, key, leaversKey)
	address, front := r.front(r.frontTLS())
	stays := entry(r.password(app), [2]string{1: r.account(key)})
	l := r.alone(&binary, at, front, stays, entry(r.password(leaver), [2]string{1: r.account(leaversKey)}))
	open := func(address string, l foreign.Login) *wire {
		w := r.dial(ctx, address)
		require.True(t, w.logIn(ctx, 1, mechanismOf(l, "")) && w.served(), w.heard)
		return w
	}
	outdated := open(address, app)
	leaving := open(address, leaver)
	control := open(at.address, key)

	rotated := app
	rotated.Password += "-2"
	r.file(app.User, app.Password, rotated.Password)
	soon().Until(ctx, t, "the new password is accepted", func() bool { return r.serves(ctx, address, rotated) })
	assert.True(t, r.serves(ctx, address, app), "the old password is still in the file")
	assert.True(t, outdated.served())
	lasting := open(address, rotated)
	r.password(rotated)
	soon().Until(ctx, t, "the old password is refused", func() bool { return !r.serves(ctx, address, app) })
	assert.False(t, outdated.served(), "a connection ends with its password")
	assert.True(t, lasting.served(), "after the rotation of the client's password")

	// The broker's refusal would end an application, whose own password is right.
	key.Password += "-2"
	r.setSCRAM(ctx, at, key)
	between := r.dial(ctx, address)
	assert.True(t, between.logIn(ctx, 1, mechanismOf(rotated, "")))
	assert.False(t, between.served())
	soon().Until(ctx, t, "the refusal is counted", func() bool { return slices.Contains(r.closedFor(ctx, l), "broker_login_failed") })
	r.password(key)
	soon().Until(ctx, t, "the new key is used", func() bool { return r.serves(ctx, address, rotated) })
	backoff.Sleep(ctx, session+time.Second)
	assert.True(t, lasting.served(), "after the rotation of the key at the broker")
	assert.False(t, control.served(), "the broker ends a session that nobody renews")
	assert.Equal(t, 1, at.cluster.SessionsEnded())

	r.users(stays, "  - {client: {username: leaver, password: "+leaver.Password+"}}")
	soon().Until(ctx, t, "the broken file is named", func() bool { return strings.Contains(l.Log(), "users.yaml: line 3") })
	assert.True(t, leaving.served() && r.serves(ctx, address, leaver), "a broken file changes nothing")

	r.users(stays)
	_, answered := leaving.exchange(nil)
	assert.False(t, answered, "the connection of a removed user ends while it is idle")
	assert.False(t, r.serves(ctx, address, leaver))
	assert.True(t, lasting.served(), "after the removal of another user")
	r.keepsNoSecret(ctx, l, at)
}

func TestSwapNamesTheSiteWithAStaleFile(t *testing.T) {
	ctx, r := t.Context(), newSwapRig(t)
	app, key := loginOf(scram, "app"), loginOf(scram, "key")
	at := [2]*secureSite{
		r.broker(ctx, testkafka.Options{Name: e2e.Primary}, false, app), r.broker(ctx, testkafka.Options{Name: e2e.Standby}, true, key),
	}
	require.NoError(t, content.CreateTopic(ctx, at[0].cluster.Bootstrap(), guarded, 1, nil))
	rigs := [2]swapRig{*r, *r}
	var l *e2e.Lockstep
	for side := range rigs {
		r := &rigs[side]
		r.dir, r.site = t.TempDir(), at[side].name
		address, front := r.front(r.frontTLS())
		l = r.pair(&binary, at, []string{entry(r.password(app), [2]string{1: r.account(key)})}, front)
		require.True(t, r.serves(ctx, address, app))
	}
	l.WaitSwitchable(ctx, "--to", e2e.Standby)

	key.Password += "-2"
	r.setSCRAM(ctx, at[1], key)
	rigs[1].password(key)
	for _, line := range []string{"switch --to standby --check --try-logins", "status --wide"} {
		says(ctx, t, l, `on instance primary, the login that Lockstep makes for user "app" fails at cluster standby`, line)
	}
	rigs[0].password(key)
	l.WaitSwitchable(ctx, "--to", e2e.Standby)
	r.keepsNoSecret(ctx, l, at[:]...)
}
