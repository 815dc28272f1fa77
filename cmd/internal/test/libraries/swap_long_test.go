//go:build long

//test:part swap

package libraries_test

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/test/foreign"
	"github.com/lockstep-kafka/lockstep/internal/test/relay"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// A cluster with swap knows neither the name nor the password of any client. The libraries must fare as they do where logins pass.
func TestLibrariesWithSwappedLogins(t *testing.T) {
	built := usersBinary(t)
	for name, swaps := range map[string][2]bool{"old": {true, false}, "new": {false, true}, "both": {true, true}} {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
			defer cancel()
			r := newSwapRig(t)
			address, front := r.front(r.frontTLS())
			s := &twoSites{cast: newCast(t, startSteady(t), "app", address)}
			l, at := r.stage(ctx, built, s, front, swaps, [2]testkafka.Options{})
			s.planned(ctx, theSwitch, "--to standby")
			s.planned(ctx, "way back", "--to primary")
			assert.NotContains(t, r.closedFor(ctx, l), "broker_login_failed")
			r.keepsNoSecret(ctx, l, at[:]...)
			s.play(ctx, "start of zero loss", func() { r.protect(ctx, l) })
			s.lose(ctx, lostProtected, allProtected)
			s.inspect = l.ReadAddr(at[1].cluster)
			s.end(ctx)

			t.Log("\n" + s.judge())
			assert.NotContains(t, r.closedFor(ctx, l), "login_refused")
			assert.Zero(t, at[0].cluster.SessionsEnded()+at[1].cluster.SessionsEnded(), "sessions were not renewed")
			r.keepsNoSecret(ctx, l, at[1])
		})
	}
}

// Each cluster has two brokers, and the new one has a later version. A restarted instance has other salts, and has verified nobody.
func TestLibrariesWithSwappedLoginsLeaveAnOlderCluster(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	r := newSwapRig(t)
	address, front := r.front(r.frontTLS())
	s := &twoSites{cast: newCast(t, startSteady(t), "app", address)}
	s.parts = slices.DeleteFunc(s.parts, func(p part) bool { return p.Role == foreign.Sharer }) // Kafka 3 has no share groups
	l, at := r.stage(ctx, usersBinary(t), s, front, [2]bool{true, true}, [2]testkafka.Options{{Brokers: 2, Version: "3.9.1"}, {Brokers: 2}})
	s.closes = true // Kafka 4 lacks some of the API versions that the clients have been offered
	s.planned(ctx, theSwitch, "--to standby")
	assert.NotContains(t, r.closedFor(ctx, l), "broker_login_failed")
	s.play(ctx, onlyInstance, func() { s.lostAt = time.Now(); l.Restart() })
	s.inspect = l.ReadAddr(at[1].cluster)
	s.end(ctx)

	t.Log("\n" + s.judge())
	assert.NotContains(t, r.closedFor(ctx, l), "login_refused")
	assert.Zero(t, at[0].cluster.SessionsEnded()+at[1].cluster.SessionsEnded(), "sessions were not renewed")
}

// Java 2.8 has a session of 10 s. It gets to its new coordinator by two connections in a row, and then waits for its next heartbeat.
func TestSlowLoginsCostNoConsumerItsGroup(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	r := newSwapRig(t)
	ports := r.ports()
	var delay atomic.Int64
	for i := range 4 {
		_, err := (&relay.Relay{Via: func(ctx context.Context, network, address string) (net.Conn, error) {
			backoff.Sleep(ctx, time.Duration(delay.Load()))
			return new(net.Dialer).DialContext(ctx, network, address)
		}}).Listen(t, ports.Addr(i), fmt.Sprint("127.0.0.2:", ports.First+i))
		require.NoError(t, err)
	}
	front := fmt.Sprintf("{address: '127.0.0.2:%d', advertised_host: 127.0.0.1, broker_ports: %d-%d, %s}",
		ports.First, ports.First+1, ports.First+3, r.frontTLS())
	s := &twoSites{cast: newCast(t, startSteady(t), "app", ports.Addr(0))}
	s.parts = slices.DeleteFunc(s.parts, func(p part) bool { return p.Role != foreign.Reader || p.Library != "java-2.8" })
	l, at := r.stage(ctx, usersBinary(t), s, front, [2]bool{false, true}, [2]testkafka.Options{})
	delay.Store(int64(5 * time.Second))
	s.planned(ctx, theSwitch, "--to standby")
	s.play(ctx, "end of the wait for clients", func() { backoff.Sleep(ctx, 30*time.Second) })
	s.inspect = l.ReadAddr(at[1].cluster)
	s.end(ctx)
	t.Log("\n" + s.judge())
}

// stage starts both clusters, one instance and the cast.
func (r *swapRig) stage(
	ctx context.Context,
	built *e2e.Binary,
	s *twoSites,
	front string,
	swaps [2]bool,
	o [2]testkafka.Options,
) (_ *e2e.Lockstep, at [2]*secureSite) {
	s.closes = swaps[0] != swaps[1]
	entries, known := r.enrol(s.cast, swaps)
	for side, name := range []string{e2e.Primary, e2e.Standby} {
		o[side].Name = name
		at[side] = r.broker(ctx, o[side], swaps[side], known[side]...)
	}
	s.create(ctx, at[0].cluster)
	s.doomed, s.survivor = &at[0].site, &at[1].site
	s.survivor.Lockstep = r.pair(built, at, entries, front)
	begin(ctx, s.cast)
	return s.survivor.Lockstep, at
}

// enrol keeps the actors that have their library's defaults, and makes each a user. Producers come with PLAIN, and the others with
// SCRAM. It returns the entries of the users file, and the logins that each cluster must know.
func (r *swapRig) enrol(c *cast, swaps [2]bool) (entries []string, known [2][]foreign.Login) {
	add := func(p *part) {
		// Like Kafka 4, Lockstep refuses the SCRAM nonce of librdkafka before 2.6.1.
		p.Login = loginOf(scram, p.Name)
		if p.Role == foreign.Producer || p.Library == "librdkafka-old" {
			p.Login.Mechanism = "PLAIN"
		}
		p.Login.Authority = r.authority
		var accounts [2]string
		for side, there := range []foreign.Login{loginOf(scram, "old-"+p.Name), loginOf("PLAIN", "key-"+p.Name)} {
			if swaps[side] {
				accounts[side] = r.account(there)
			} else {
				there = p.Login
			}
			known[side] = append(known[side], there)
		}
		entries = append(entries, entry(r.password(p.Login), accounts))
	}
	c.parts = slices.DeleteFunc(c.parts, func(p part) bool {
		if !slices.Contains([]string{"", "all", "commit"}, p.Option) {
			return true // One producer and one transactor of each library remain, and their variants are left out.
		}
		// Most libraries' transformers wait for each record, and so fall behind on a busy machine. Those only commit numbers here.
		return p.Role == foreign.Transformer && p.Library != "java"
	})
	add(&c.feeder)
	for i := range c.parts {
		add(&c.parts[i])
	}
	return entries, known
}
