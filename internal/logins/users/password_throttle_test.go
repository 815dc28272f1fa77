package users

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin"
)

// loginOf returns a login of ann that derives its keys only once.
func loginOf(t *testing.T, mechanism, password string) sasl.Mechanism {
	if mechanism == "PLAIN" {
		return plain.Auth{User: "ann", Pass: password}.AsMechanism()
	}
	m, err := brokerlogin.SCRAM(mechanism, "ann", password)
	require.NoError(t, err)
	return m
}

// attempt gives up as the proxy does by default. All attempts come from one address.
func attempt(ctx context.Context, f *Files, m sasl.Mechanism) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	p := f.NewProof(m.Name(), netip.IPv6Loopback())
	talk, token, err := m.Authenticate(ctx, "")
	for done := false; !done && err == nil; {
		var answer string
		answer, _, err = p.Step(ctx, string(token))
		if err == nil {
			done, token, err = talk.Challenge([]byte(answer))
		}
	}
	return err
}

// crowd runs clients that try again after a pause, and counts the passwords that are judged wrong. The function stops them.
func crowd(t *testing.T, f *Files, clients int, pause time.Duration, next func() sasl.Mechanism) (stop func() int64) {
	ctx, cancel := context.WithCancel(t.Context())
	var judged atomic.Int64
	var running sync.WaitGroup
	for range clients {
		running.Go(func() {
			for again := true; again; again = backoff.Sleep(ctx, pause) {
				if strings.Contains(attempt(ctx, f, next()).Error(), "password") {
					judged.Add(1)
				}
			}
		})
	}
	return func() int64 {
		cancel()
		running.Wait()
		return judged.Load()
	}
}

func TestOutdatedClientsDoNotLockTheRightPasswordOut(t *testing.T) {
	for _, c := range []struct {
		mechanism string
		restarted bool
		clients   int
		waits     time.Duration
	}{
		{"PLAIN", false, 1200, 0},
		{"PLAIN", true, 1200, 0},
		{"SCRAM-SHA-512", false, 1200, 0},
		{"SCRAM-SHA-512", true, 300, 3 * time.Second},
	} {
		t.Run(fmt.Sprint(c.mechanism, " restarted=", c.restarted), func(t *testing.T) {
			follow(t, func(t *testing.T, d *followed) {
				d.write("password", "hush-next")
				d.after(2)
				f := d.Files
				if c.restarted {
					f = d.open()
				}
				outdated, right := loginOf(t, c.mechanism, "hush"), loginOf(t, c.mechanism, "hush-next")
				stop := crowd(t, f, c.clients, time.Second, func() sasl.Mechanism { return outdated })
				defer stop()
				for range 5 {
					time.Sleep(700 * time.Millisecond)
					began := time.Now()
					require.NoError(t, attempt(t.Context(), f, right))
					require.LessOrEqual(t, time.Since(began), c.waits)
				}
			})
		})
	}
}

func TestGuessesAreBounded(t *testing.T) {
	for _, mechanism := range Mechanisms() {
		t.Run(mechanism, func(t *testing.T) {
			follow(t, func(t *testing.T, d *followed) {
				d.saltKey = "fixed" // It decides who shares a counter.
				d.write("password", "hush-next")
				d.after(2)
				var guessed atomic.Int64
				wrong := loginOf(t, mechanism, "guess") // SCRAM doesn't show that it is always the same.
				began := time.Now()
				stop := crowd(t, d.Files, 500, time.Millisecond, func() sasl.Mechanism {
					if mechanism != "PLAIN" {
						return wrong
					}
					return loginOf(t, mechanism, fmt.Sprint(guessed.Add(1)))
				})
				time.Sleep(time.Second)

				asked := time.Now()
				for range 2000 {
					require.True(t, d.takes("ann", "hush-next"), "from another address")
					_, _, err := d.NewProof("PLAIN", netip.IPv6Loopback()).Step(t.Context(), "\x00bob\x00hush-bob")
					require.NoError(t, err, "as another user")
				}
				require.Zero(t, time.Since(asked))

				// If one of these got a response sooner than a guess, a stranger could test passwords without waiting.
				for _, password := range []string{"hush-next", "hush", "guess", "guess"} {
					asked = time.Now()
					err := attempt(t.Context(), d.Files, loginOf(t, mechanism, password))
					require.Equal(t, password == "hush-next", err == nil, err)
					require.InEpsilon(t, 500*guessInterval, time.Since(asked), 0.02, password)
				}
				require.InDelta(t, freeGuesses+int(time.Since(began)/guessInterval), stop(), 3)
			})
		})
	}
}
