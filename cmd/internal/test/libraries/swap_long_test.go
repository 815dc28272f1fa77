//go:build long

//test:part swap

package libraries_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/foreign"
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
			s.closes = swaps[0] != swaps[1]
			entries, known := r.enrol(s.cast, swaps)
			var at [2]*secureSite
			for side, name := range []string{e2e.Primary, e2e.Standby} {
				at[side] = r.broker(ctx, testkafka.Options{Name: name}, swaps[side], known[side]...)
			}
			s.create(ctx, at[0].cluster)
			l := r.pair(built, at, entries, front)
			s.doomed, s.survivor = &at[0].site, &at[1].site
			s.survivor.Lockstep = l

			begin(ctx, s.cast)
			s.planned(ctx, theSwitch, "--to standby")
			s.planned(ctx, "way back", "--to primary")
			assert.NotContains(t, r.closedFor(ctx, l), "broker_login_failed")
			r.keepsNoSecret(ctx, l, at[:]...)
			s.play(ctx, "start of zero loss", func() { r.protect(ctx, l) })
			s.lose(ctx, lostProtected, allProtected)
			s.inspect = l.Look(at[1].cluster)
			s.end(ctx)

			t.Log("\n" + s.judge())
			assert.NotContains(t, r.closedFor(ctx, l), "login_refused")
			assert.Zero(t, at[0].cluster.SessionsEnded()+at[1].cluster.SessionsEnded(), "sessions were not renewed")
			r.keepsNoSecret(ctx, l, at[1])
		})
	}
}

// enrol keeps the actors that have their library's defaults, and makes each a user. Producers come with PLAIN, and the others with
// SCRAM. It returns the entries of the users file, and the logins that each cluster must know.
func (r *swapRig) enrol(c *cast, swaps [2]bool) (entries []string, known [2][]foreign.Login) {
	add := func(p *part) {
		// Like Kafka 4, Lockstep refuses the SCRAM nonce of librdkafka before 2.6.1.
		if p.Login = loginOf(scram, p.Name); p.Role == foreign.Producer || p.Library == "librdkafka-old" {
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
	// Most libraries' transformers wait for each record, and so fall behind on a busy machine. Those only commit numbers here.
	c.parts = slices.DeleteFunc(c.parts, func(p part) bool {
		return !slices.Contains([]string{"", "all", "commit"}, p.Option) || p.Role == foreign.Transformer && p.Library != "java"
	})
	add(&c.feeder)
	for i := range c.parts {
		add(&c.parts[i])
	}
	return entries, known
}
