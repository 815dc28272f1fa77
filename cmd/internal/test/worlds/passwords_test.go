package worlds

import (
	"context"
	"errors"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

func withPassword(password string) kgo.Opt {
	return kgo.SASL(scram.Auth{User: "app", Pass: password}.AsSha256Mechanism())
}

// refusedLogins counts what would end a Java client. franz-go tries again.
type refusedLogins struct{ atomic.Int64 }

func (*refusedLogins) Level() kgo.LogLevel { return kgo.LogLevelDebug }

func (r *refusedLogins) Log(_ kgo.LogLevel, _ string, values ...any) {
	for _, v := range values {
		err, _ := v.(error)
		if errors.Is(err, kerr.SaslAuthenticationFailed) {
			r.Add(1)
		}
	}
}

// changePassword follows the four steps of docs/how-to/logins.md. Between them, each password that must work is used by a client that
// keeps running, and by one that connects anew. meanwhile runs when only some clients are restarted.
func (s *swapping) changePassword(was, next string, meanwhile func()) {
	var refused refusedLogins
	running := map[string]*kgo.Client{}
	use := func(step string, passwords ...string) {
		for _, password := range passwords {
			if running[password] == nil {
				running[password] = s.client(primary, withPassword(password), kgo.WithLogger(&refused))
			}
			s.write(running[password], step)
			anew := s.client(standby, withPassword(password), kgo.WithLogger(&refused))
			s.write(anew, step)
			anew.Close()
		}
		require.Zero(s, refused.Load(), step)
	}
	use("before", was)

	s.put("app", was+"\n"+next+"\n", primary, standby)
	s.tells("status --check", 0, "accepts only one of the two passwords")
	use("step 1", was, next)

	passing := otherSite(s.at)
	admin := s.Client(s.Net.Host(passing, "admin"), s.clusters[passing].Addr(0),
		kgo.SASL(plain.Auth{User: "lockstep", Pass: "own"}.AsMechanism()))
	made, err := kadm.NewClient(admin).AlterUserSCRAMs(s.Context(), nil, []kadm.UpsertSCRAM{
		{User: "app", Mechanism: kadm.ScramSha256, Iterations: 4096, Password: next},
	})
	require.NoError(s, err)
	require.NoError(s, made.Error())
	use("step 2", was, next)

	meanwhile()
	use("step 3", was, next)
	running[was].Close()

	s.put("app", next+"\n", primary, standby)
	s.calm()
	use("step 4", next)
	running[next].Close()
	outdated := s.client(primary, withPassword(was), kgo.WithLogger(&refused))
	defer outdated.Close()
	ctx, cancel := context.WithTimeout(s.Context(), 5*time.Second)
	defer cancel()
	err = outdated.Ping(ctx)
	if !errors.Is(err, io.EOF) { // That is how kfake refuses.
		require.ErrorIs(s, err, kerr.SaslAuthenticationFailed)
		require.NotZero(s, refused.Load())
	}
}

func TestAPasswordIsChangedUnderRunningClients(t *testing.T) {
	for _, at := range []string{primary, standby} {
		t.Run("swap at "+at, func(t *testing.T) {
			runSwapping(t, at, func(s *swapping) {
				s.open().Close()
				s.changePassword(appPassword, "second", func() {})
				s.use("second")
				s.switchTo(standby, standby)
				s.changePassword("second", "third", func() {})
				s.use("third")
				s.changePassword("third", "ends in a space ", func() { s.switchTo(standby, primary) })
			})
		})
	}
}

// use lets the fronts see that the user gets in, after they have seen it refused.
func (s *swapping) use(password string) {
	for _, site := range []string{primary, standby} {
		cl := s.client(site, withPassword(password))
		s.write(cl, "with "+password)
		cl.Close()
	}
}

func TestABrokenUsersFileIsSeriousAtEveryInstance(t *testing.T) {
	runSwapping(t, standby, func(s *swapping) {
		cl := s.open()
		for _, on := range []string{primary, standby} {
			s.put("users.yaml", "users: [", primary)
			s.tells("switch --check --to "+otherSite(on), 1, `at-primary.*users.yaml: line 1`)
			for _, asked := range []string{primary, standby} {
				said, code := s.try(asked, "status --check")
				require.Equal(s, 4, code, said)
				require.Regexp(s, `at-primary.*users.yaml: line 1`, said)
			}
			s.write(cl, "broken on "+on)
			s.enter("KEY1", primary)
			s.calm()
			s.switchTo(standby, otherSite(on))
		}
	})
}
