package proxy

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// follow returns a function that writes a file, and waits until the change is taken.
func (r *swapRig) follow(t *bubble.T) (write func(name, text string)) {
	var following sync.WaitGroup
	t.Cleanup(following.Wait)
	following.Go(func() { r.p.users.Follow(t.Context(), 10*time.Millisecond, slog.New(slog.DiscardHandler)) })
	return func(name, text string) {
		was := r.p.users.Table()
		require.NoError(t, os.WriteFile(filepath.Join(r.dir, "next"), []byte(text), 0o600))
		require.NoError(t, os.Rename(filepath.Join(r.dir, "next"), filepath.Join(r.dir, name)))
		<-was.Replaced()
	}
}

// endsAtOnce is for a connection on which no response is outstanding.
func (c *rawClient) endsAtOnce() {
	c.t.Helper()
	began := time.Now()
	require.Empty(c.t, c.ended())
	require.Less(c.t, time.Since(began), time.Second)
}

func TestSessionsFollowTheUsersFile(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := swappingFront(t, nil)
		write := r.follow(t)
		ann := r.as("ann")
		bob := r.as("bob")
		idle := r.as("bob")
		write("users.yaml", "users:"+strings.Replace(passwordUser("ann"), "ann@new", "anna@new", 1))
		ann.is("ann@old")
		_, _ = bob.Write(produceFrame(2, 1)) // It may be closed by now.
		bob.endsAtOnce()
		idle.endsAtOnce()
		r.switchTo(epoch.SideDestination, 0)
		ann.is("anna@new")

		write("users.yaml", "users:"+passwordUser("ann"))
		ann.endsAtOnce()
		require.Equal(t, 3, closedFor(r.p, ReasonLoginRefused))
	})
}

func TestAConnectionEndsWithItsPassword(t *testing.T) {
	withEachWay(t, noHandler{}, func(t *bubble.T, r *swapRig) {
		write := r.follow(t)
		busy, idle := r.as("ann"), dialRaw(t, r.p)
		require.NoError(t, idle.logIn(scram.Auth{User: "ann", Pass: "secret-password"}.AsSha256Mechanism()))
		write("password", "secret-password\nsecret-next")
		next := dialRaw(t, r.p)
		require.NoError(t, next.logIn(plain.Auth{User: "ann", Pass: "secret-next"}.AsMechanism()))
		busy.is("ann@old")

		write("password", "secret-next")
		busy.endsAtOnce()
		idle.endsAtOnce()
		next.is("ann@old")

		write("password", "")
		next.endsAtOnce()
	})
}

func TestAnEntryThatComesBackKeepsNoConnectionOfAnotherPassword(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := swappingFront(t, nil)
		write := r.follow(t)
		carried := r.as("ann")
		r.switchTo(epoch.SideDestination, 0) // It has no broker until its next request.
		idle := r.as("ann")
		require.NoError(t, os.WriteFile(filepath.Join(r.dir, "other"), []byte("secret-other"), 0o600))
		write("users.yaml", "users:"+userEntry("ann", "username: ann, password_file: other", "key"))
		carried.endsAtOnce()
		idle.endsAtOnce()
	})
}

func TestOpenRequestsGetResponsesUntilTheDrainTimeout(t *testing.T) {
	for name, lasts := range map[string]time.Duration{"soon": time.Second, "never": time.Hour} {
		t.Run(name, func(t *testing.T) {
			slow := &stubHandler{key: protocol.KeyProduce, do: func(x virtual.Exchange) { x.After(lasts, x.Forward) }}
			bubble.Test(t, func(t *bubble.T) {
				const timeout = 3 * time.Second
				r := swappingFront(t, func(o *Options) { o.Limits.DrainTimeout = timeout })
				r.lead(slow, false)
				write, c := r.follow(t), r.as("ann")
				c.is("ann@old")
				c.send(produceFrame(2, 1))
				write("password", "secret-next")
				c.send(produceFrame(3, 1))
				began, written := time.Now(), 0
				if lasts < timeout {
					c.hears(2, "ann@old")
					written++
				}
				require.Empty(t, c.ended())
				require.InDelta(t, min(lasts, timeout), time.Since(began), float64(200*time.Millisecond))
				require.Equal(t, written, r.old.requests(protocol.KeyProduce))
			})
		})
	}
}

func TestConnectionsTakeTheAccountsNewPasswordAtTheirNextLogin(t *testing.T) {
	withEachWay(t, noHandler{}, func(t *bubble.T, r *swapRig) {
		write := r.follow(t)
		kept, renewed := r.as("ann"), r.as("bob")
		kept.is("ann@old")
		renewed.is("bob@old")
		write("key", "secret-refused")
		kept.is("ann@old")
		time.Sleep(sessionLife / 2)
		renewed.send(produceFrame(2, 1))
		require.Empty(t, renewed.ended())
		require.Equal(t, 1, closedFor(r.p, ReasonBrokerLoginFailed))

		write("key", "secret-key")
		kept.is("ann@old")
		write("key", "")
		kept.endsAtOnce()
	})
}
