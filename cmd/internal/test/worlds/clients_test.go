package worlds

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// In these cases the client is at the primary's instance, and the operator asks the standby's.

const appPassword = "c4nary"

// withLogins gives both clusters the user app, whose password on the standby is there.
func withLogins(mechanism, there string) func(*twoSites) {
	return func(s *twoSites) {
		file := filepath.Join(s.dir, "password")
		require.NoError(s, os.WriteFile(file, []byte("own"), 0o600))
		s.clusterKeys = fmt.Sprintf(", sasl: {mechanism: PLAIN, username: lockstep, password_file: %q}", file)
		s.brokerOpts = []kfake.Opt{kfake.EnableSASL(), kfake.Superuser("PLAIN", "lockstep", "own")}
		s.optsOf = [2][]kfake.Opt{{kfake.Superuser(mechanism, "app", appPassword)}, {kfake.Superuser(mechanism, "app", there)}}
	}
}

func appLogin(mechanism string) kgo.Opt {
	if mechanism == "PLAIN" {
		return kgo.SASL(plain.Auth{User: "app", Pass: appPassword}.AsMechanism())
	}
	return kgo.SASL(scram.Auth{User: "app", Pass: appPassword}.AsSha256Mechanism())
}

// shop starts both instances, and then a client that reads all the time.
func (s *twoSites) shop(opts ...kgo.Opt) *kgo.Client {
	s.start(primary)
	s.start(standby)
	s.awaitCheck(standby, standby)
	return s.client(primary, append(opts, kgo.ClientID("shop"), kgo.ConsumeTopics("t"), kgo.FetchMaxWait(500*time.Millisecond))...)
}

// overTLS is for a client at the primary's instance.
func (s *twoSites) overTLS(ca *tlstest.CA, shown ...tls.Certificate) kgo.Opt {
	return kgo.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
		c, err := s.Net.Host(primary, "client").DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return tls.Client(c, &tls.Config{RootCAs: ca.Pool, Certificates: shown, ServerName: instanceIP(primary)}), nil
	})
}

// tells waits until a command at the standby ends with a code, and says something.
func (s *twoSites) tells(line string, code int, pattern string) {
	s.Helper()
	s.await(time.Minute, func() error {
		if said, got := s.try(standby, line); got != code || !regexp.MustCompile(pattern).MatchString(said) {
			return fmt.Errorf("%s ends with %d, and says: %s", line, got, said)
		}
		return nil
	})
}

func (s *twoSites) keepsNoSecret() {
	for site, c := range s.clusters {
		stored := s.node(site).ReadLog()
		for p := range int32(ledger.Partitions) {
			for _, r := range c.Stored("__lockstep_ledger", p) {
				if strings.Contains(string(r.Key), "needs") {
					stored += string(r.Value)
				}
			}
		}
		require.Contains(s, stored, `"user":"app"`)
		require.NotContains(s, stored, appPassword)
	}
}

func TestAnotherPasswordForbidsTheSwitch(t *testing.T) {
	const check, refused = "switch --to standby --check", `would refuse client "shop".*refused the login of user "app"`
	for mechanism, flag := range map[string]string{"PLAIN": "", "SCRAM-SHA-256": " --try-logins"} {
		t.Run(mechanism, func(t *testing.T) {
			runTwoSites(t, func(s *twoSites) {
				// kfake closes the connection at a wrong password, where Kafka says why.
				s.clusters[standby].ControlKey(kmsg.SASLAuthenticate.Int16(), func(q kmsg.Request) (kmsg.Response, error, bool) {
					s.clusters[standby].KeepControl()
					token := string(q.(*kmsg.SASLAuthenticateRequest).SASLAuthBytes)
					return &kmsg.SASLAuthenticateResponse{Version: q.GetVersion(), ErrorCode: kerr.SaslAuthenticationFailed.Code}, nil,
						strings.HasSuffix(token, appPassword) || strings.HasPrefix(token, "c=")
				})
				cl := s.shop(appLogin(mechanism))
				if flag != "" {
					time.Sleep(time.Minute)
					s.tells("status --check", 0, `not known whether cluster standby accepts the login of user "app"`)
				}
				s.tells(check+flag, 1, refused)
				s.tells("status --check", 4, refused)
				s.tells("drill", 1, refused)
				require.NoError(s, cl.PollFetches(nil).Err(), "the client hears of no trial") //nolint:staticcheck // kgo takes nil for "don't wait"
				require.Regexp(s, `cluster standby answers client "shop".*SASL_AUTHENTICATION_FAILED.*lockstep switch --to primary`,
					s.run(standby, "switch --to standby --force"))
				s.tells("status --check", 4, `cluster standby refuses clients(?s:.*)lockstep switch --to primary`)
				s.tells("switch --to primary", 0, "Switched")
				s.write(cl, "back")
				s.keepsNoSecret()
			}, withLogins(mechanism, "another"))
		})
	}
}

func TestAnEqualPasswordIsProven(t *testing.T) {
	const mechanism = "SCRAM-SHA-256"
	runTwoSites(t, func(s *twoSites) {
		cl := s.shop(appLogin(mechanism))
		s.tells("status", 0, "--try-logins")
		// Now the clusters check rights. The client is a super user, so no ACL proves its own.
		_, err := kadm.NewClient(cl).CreateACLs(s.Context(),
			kadm.NewACLs().Topics("__other").ResourcePatternType(kadm.ACLPatternLiteral).Allow("User:x").Operations(kadm.OpRead))
		require.NoError(s, err)
		const untried = `[^\n]*it is not known ((whether cluster standby accepts the clients' logins|whether the clients have their rights on cluster standby)(, nor )?){2}`
		s.tells("status --check", 0, "^Ready to fail over"+untried)
		s.tells("check", 0, "^Ready to serve"+untried)
		s.tells("switch --to standby --check", 0, "^Ready to switch: yes"+untried)
		s.tells("switch --to standby --check --lost", 0, "^Ready to switch: yes"+untried)
		require.Regexp(s, `^(Waiting.*\n)?Ready to switch: yes, to cluster standby, but it is not known whether the clients have their rights on cluster standby\. (?s:.*)has accepted the 1 login`,
			s.run(standby, "switch --to standby --check --try-logins --wide"))
		require.NotContains(s, s.run(standby, "switch --to standby"), "login")
		s.write(cl, "moved")
		s.awaitCheck(standby, primary)
		require.NotContains(s, s.run(standby, "status --check"), "login", "the primary has accepted it all along")
	}, withLogins(mechanism, appPassword))
}

func TestAPasswordThatCameWithTLSIsNotTriedWithout(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		ca := tlstest.NewCA(t)
		var sent atomic.Bool
		s.clusters[standby].ControlKey(kmsg.SASLAuthenticate.Int16(), func(q kmsg.Request) (kmsg.Response, error, bool) {
			sent.CompareAndSwap(false, strings.Contains(string(q.(*kmsg.SASLAuthenticateRequest).SASLAuthBytes), appPassword))
			return nil, nil, false
		})
		cert, key := ca.Files(t, s.dir, "front", "front", instanceIP(primary))
		s.listenerKeys = fmt.Sprintf(", tls: {enabled: true, cert_file: %q, key_file: %q}", cert, key)
		s.write(s.shop(appLogin("PLAIN"), s.overTLS(ca)), "first")
		s.tells("switch --to standby --check --try-logins", 0, `user "app" with PLAIN.*only to brokers whose certificate it verifies`)
		require.False(s, sent.Load())
	}, withLogins("PLAIN", appPassword))
}

func TestANeedOutlivesTheInstanceThatSawIt(t *testing.T) {
	const key, unmet = "transaction.max.timeout.ms", `client "shop".*transaction.timeout.ms of 600000`
	runTwoSites(t, func(s *twoSites) {
		cl := s.shop(kgo.TransactionalID("sink"), kgo.TransactionTimeout(10*time.Minute))
		require.NoError(s, cl.BeginTransaction())
		s.tells("status --check", 4, unmet)
		cl.Close()
		require.NoError(s, s.instances[primary].Kill())
		time.Sleep(7 * time.Minute)
		require.NoError(s, s.instances[standby].Stop(time.Minute))
		s.start(standby)
		s.start(primary)
		s.tells("switch --to standby --check", 1, unmet)

		cl = s.client(primary, kgo.ClientID("shop"), kgo.TransactionalID("sink"), kgo.TransactionTimeout(time.Minute))
		require.NoError(s, cl.BeginTransaction())
		s.tells("status --check", 0, "")
		s.tells("switch --to standby --check", 0, "")
	}, func(s *twoSites) {
		s.optsOf = [2][]kfake.Opt{
			{kfake.BrokerConfigs(map[string]string{key: "900000"})},
			{kfake.BrokerConfigs(map[string]string{key: "300000"})},
		}
	})
}

func TestStatusNamesAClientThatTheFrontCannotServe(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		s.shop(kgo.MaxVersions(kversion.V0_9_0()))
		s.tells("status", 0, `client "shop".*does not offer Fetch v1`)
	})
}
