package worlds

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// In these cases one cluster swaps logins, and knows the user app as KEY1 or KEY2. Each site has a users file of its own.

const (
	checkStandby = "switch --to standby --check"
	keySecret    = "s3cret"
)

type swapping struct {
	*twoSites
	at      string
	revoked sync.Map // the keys that the cluster refuses, with an error if it does so by closing
}

func runSwapping(t *testing.T, at string, f func(*swapping)) {
	runTwoSites(t, func(two *twoSites) {
		s := &swapping{twoSites: two, at: at}
		s.clusters[at].ControlKey(kmsg.SASLAuthenticate.Int16(), func(q kmsg.Request) (kmsg.Response, error, bool) {
			s.clusters[at].KeepControl()
			token := string(q.(*kmsg.SASLAuthenticateRequest).SASLAuthBytes)
			assert.NotContains(s, token, "app", "no client's own login comes here")
			_, rest, _ := strings.Cut(token, "\x00")
			name, _, _ := strings.Cut(rest, "\x00")
			how, revoked := s.revoked.Load(name)
			closing, _ := how.(error)
			return &kmsg.SASLAuthenticateResponse{
				Version:      q.GetVersion(),
				ErrorCode:    kerr.SaslAuthenticationFailed.Code,
				ErrorMessage: &token,
			}, closing, revoked
		})
		s.put("app", appPassword, primary, standby)
		s.put("key", keySecret, primary, standby)
		s.enter("KEY1", primary, standby)
		f(s)
	}, withLogins("SCRAM-SHA-256", appPassword), func(s *twoSites) {
		s.optsOf[0] = append(s.optsOf[0], kfake.Superuser("PLAIN", "app", appPassword))
		s.optsOf[map[string]int{standby: 1}[at]] = []kfake.Opt{
			kfake.Superuser("PLAIN", "KEY1", keySecret), kfake.Superuser("PLAIN", "KEY2", keySecret),
		}
	})
}

func (s *swapping) put(name, text string, sites ...string) {
	for _, site := range sites {
		path := filepath.Join(s.node(site).Dir, name)
		require.NoError(s, os.WriteFile(path, []byte(text), 0o600))
		require.NoError(s, os.Chtimes(path, time.Now(), time.Now())) // minutes may pass within one tick of the disk's clock
	}
}

func (s *swapping) enter(key string, sites ...string) {
	const entry = "users:\n  - client: {username: app, password_file: app}\n    at: {%s: {sasl: {mechanism: PLAIN, username: %s, password_file: key}}}\n"
	s.put("users.yaml", fmt.Sprintf(entry, s.at, key), sites...)
}

func (s *swapping) startSwapping(site string) {
	s.startAs(world.TwoSites, site, func(f *world.File) {
		f.Lines = append(f.Lines, "users_file: "+filepath.Join(s.node(site).Dir, "users.yaml"))
		f.KeysOf[map[string]int{standby: 1}[s.at]] = ", client_logins: swap"
	})
}

func (s *swapping) stopBoth() {
	for _, i := range s.instances {
		require.NoError(s, i.Stop(time.Minute))
	}
}

// app returns a client that reads all the time.
func (s *swapping) app() *kgo.Client {
	cl := s.client(primary, appLogin("SCRAM-SHA-256"), kgo.ClientID("shop"), kgo.ConsumeTopics("t"), kgo.FetchMaxWait(500*time.Millisecond))
	go func() {
		for closed := false; !closed && s.Context().Err() == nil; {
			closed = cl.PollFetches(s.Context()).IsClientClosed()
		}
	}()
	return cl
}

func (s *swapping) open() *kgo.Client {
	s.startSwapping(primary)
	s.startSwapping(standby)
	s.awaitCheck(standby, standby)
	cl := s.app()
	s.write(cl, "first")
	time.Sleep(10 * time.Second)
	return cl
}

// calm waits until the status has nothing to say about logins.
func (s *swapping) calm() {
	s.Helper()
	s.await(time.Minute, func() error {
		if said, code := s.try(standby, "status --check"); code != 0 || strings.Contains(said, "login") || strings.Contains(said, "users") {
			return fmt.Errorf("status ends with %d, and says: %s", code, said)
		}
		return nil
	})
}

func (s *swapping) showsNoSecret() {
	for site, c := range s.clusters {
		var overview json.RawMessage
		require.NoError(s, s.get(site, "/v1/overview", &overview))
		checked, _ := s.try(site, "check --json")
		all := s.node(site).ReadLog() + string(overview) + checked
		for p := range int32(ledger.Partitions) {
			for _, r := range c.Stored("__lockstep_ledger", p) {
				all += string(r.Value)
			}
		}
		require.Contains(s, all, `"state":"failed"`)
		require.NotRegexp(s, appPassword+"|"+keySecret, all)
	}
}

func TestSwappedLoginsAreProvenBothWays(t *testing.T) {
	for _, at := range []string{primary, standby} {
		t.Run("at "+at, func(t *testing.T) {
			runSwapping(t, at, func(s *swapping) {
				cl := s.open()
				s.tells("check --wide", 0, "(?s)accept 1 login of the users file.*accept 1 login of the users file")
				for _, to := range []string{standby, primary, standby} {
					time.Sleep(12 * time.Second) // the notes come to rest
					s.awaitCheck(standby, to)
					require.Contains(s, s.run(standby, "switch --check --try-logins --wide --to "+to),
						"the users file are proven on 2 instances")
					require.NotContains(s, s.run(standby, "switch --to "+to), "login")
					s.write(cl, "on "+to)
					s.calm()
				}
			})
		})
	}
}

type disconnects struct{ atomic.Int64 }

func (d *disconnects) OnBrokerDisconnect(kgo.BrokerMetadata, net.Conn) { d.Add(1) }

func TestATrialOfSwappedLoginsLeavesTheClientsAlone(t *testing.T) {
	runSwapping(t, standby, func(s *swapping) {
		s.open().Close()
		var closed disconnects
		for _, mechanism := range []string{"PLAIN", "SCRAM-SHA-256"} {
			s.client(primary, appLogin(mechanism), kgo.WithHooks(&closed), kgo.ConnIdleTimeout(10*time.Minute),
				kgo.ConsumeTopics("t"), kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()))
		}
		time.Sleep(time.Second)
		s.run(standby, checkStandby+" --try-logins")
		time.Sleep(15 * time.Second)
		require.Zero(s, closed.Load())
	})
}

func TestASwitchFindsAKeyThatWasRevokedSinceItsTrial(t *testing.T) {
	runSwapping(t, standby, func(s *swapping) {
		cl := s.open()
		s.enter("KEY2", standby)
		time.Sleep(time.Minute)
		s.revoked.Store("KEY1", true)
		said, code := s.try(standby, "switch --to standby")
		require.Equal(s, 1, code, said)
		require.Regexp(s, `(?s)instance\s+at-primary.*"app"\s+fails`, said)
		require.NotContains(s, s.node(primary).ReadLog(), "closes one connection")

		s.enter("KEY2", primary)
		time.Sleep(time.Minute)
		s.run(standby, "switch --to standby")
		s.write(cl, "entered")
	})
}

func TestAStaleUsersFileNamesItsInstance(t *testing.T) {
	runSwapping(t, standby, func(s *swapping) {
		s.open()
		s.enter("KEY2", standby)
		time.Sleep(5 * time.Minute)
		s.tells("status --check", 0, "differ between instance at-primary and instance at-standby")

		s.revoked.Store("KEY1", true)
		const refused = `client "shop".*on instance at-primary, the login that Lockstep makes for user "app" fails at cluster standby`
		s.tells(checkStandby+" --try-logins", 1, refused)
		s.tells("status --check", 4, refused)
		s.tells("drill", 1, refused)
		s.showsNoSecret()

		s.put("users.yaml", "users:\n  - client: {username: app}\n", primary, standby)
		s.tells("status --check", 4, `at-primary.*, the users may not be those that the files list.*users.yaml: line 2`)
		s.tells("check", 1, "users.yaml: line 2")
		s.tells("check --offline", 0, "would not start.*users.yaml: line 2")
		s.enter("KEY2", primary, standby)
		s.tells("status --check", 0, "")
		s.tells("drill", 0, "")
		s.calm()
	})
}

func TestAUserWithoutAnEntryForbidsTheSwitch(t *testing.T) {
	runSwapping(t, standby, func(s *swapping) {
		cl := s.open()
		s.put("users.yaml", "users: []", primary, standby)
		const missing = `at-primary, at-standby\), the users file has no entry for user "app"`
		s.tells(checkStandby, 1, missing)
		s.tells("check", 0, missing)
		s.tells("switch --to standby --force", 0, missing+`, which shuts out client "shop"`)
		s.enter("KEY1", primary, standby)
		s.calm()
		s.write(cl, "entered")
	})
}

func TestTheUsersFileMustHaveTheClientsPassword(t *testing.T) {
	runSwapping(t, standby, func(s *swapping) {
		cl := s.open()
		s.put("app", "next\n"+appPassword, primary, standby)
		s.tells("status --check", 0, "cluster primary accepts only one of the two passwords")
		s.put("app", "next", primary)
		s.tells(checkStandby, 1, `on instance at-primary, the password that the users file has for user "app" fails at cluster primary`)
		s.run(standby, "switch --to standby --force")
		s.tells("status --check", 4, `Lockstep refuses client "shop".*the users file lacks the entry or the password of user "app"`)
		s.put("app", "next\n"+appPassword, primary)
		s.tells("status --check", 0, "cluster primary accepts only one of the two passwords")
		s.write(cl, "mended")
	})
}

func TestARevokedKeyRaisesTheVerdictWithoutASwitch(t *testing.T) {
	runSwapping(t, primary, func(s *swapping) {
		s.open()
		s.revoked.Store("KEY1", true)
		cl := s.app()
		s.tells("status --check", 4, `on instance at-primary, .* user "app" fails at cluster primary.*shuts out client "shop"`)
		s.tells("status", 0, `^Clients are refused: some can't use cluster primary, which is in use\n.*\n  \$ lockstep `+checkStandby)
		s.tells("check", 1, `on this machine, .* user "app" fails at cluster primary`)
		s.tells(checkStandby, 0, "")
		s.showsNoSecret()
		s.revoked.Clear()
		s.calm()
		s.write(cl, "mended")
	})
}

func TestARefusalByClosingRaisesTheVerdict(t *testing.T) {
	runSwapping(t, primary, func(s *swapping) {
		s.open()
		s.revoked.Store("KEY1", io.EOF)
		s.app()
		time.Sleep(time.Minute)
		s.tells("status --check", 4, `user "app" fails at cluster primary \(the broker closes the connection`)
	})
}

func TestAFailoverNeedsNoProofFromTheLostCluster(t *testing.T) {
	runSwapping(t, standby, func(s *swapping) {
		s.open().Close()
		s.lose(primary)
		require.NoError(s, s.instances[standby].Stop(time.Minute))
		s.startSwapping(standby)
		time.Sleep(time.Minute)
		said, _ := s.try(standby, "status")
		require.Contains(s, said, `user "app" is not proven at cluster primary yet`)
		require.NotRegexp(s, "would refuse|fails at", said)
		require.Regexp(s, `(?ms)^Switched.*^! clients: it is not known [^\n]*whether cluster standby accepts the clients' logins`,
			s.run(standby, "switch --to standby --lost"))
		s.write(s.client(standby, appLogin("SCRAM-SHA-256")), "after the loss")
	})
}

func TestAnInstanceThatDoesNotSwapIsNamed(t *testing.T) {
	runSwapping(t, standby, func(s *swapping) {
		s.startSwapping(primary)
		s.start(standby)
		s.tells("status --check", 4, "on instance at-primary but not on instance at-standby")
	})
}

func (s *swapping) askForCertificates(t *testing.T) *tlstest.CA {
	ca := tlstest.NewCA(t)
	cert, key := ca.Files(t, s.dir, "front", "front", instanceIP(primary))
	authority := filepath.Join(s.dir, "authority")
	tlstest.Write(t, authority, ca.PEM)
	s.listenerKeys = fmt.Sprintf(", tls: {enabled: true, cert_file: %q, key_file: %q, client_auth: optional, client_ca_file: %q}",
		cert, key, authority)
	return ca
}

func TestACertificatesUserIsNamedForAsLongAsItIsShutOut(t *testing.T) {
	runSwapping(t, primary, func(s *swapping) {
		ca := s.askForCertificates(t)
		s.put("users.yaml", "users: [{client: {subject: CN=billing}, at: {primary: {sasl: {mechanism: PLAIN, username: KEY1, password_file: key}}}}]", primary, standby)
		s.startSwapping(primary)
		s.startSwapping(standby)
		billing := s.overTLS(ca, ca.Certificate(t, "billing"))
		cl := s.client(primary, billing)
		s.write(cl, "first")
		cl.Close()
		s.revoked.Store("KEY1", true)
		time.Sleep(3 * time.Second) // for the note
		s.stopBoth()                // so that the minutes pass quickly
		time.Sleep(12 * time.Minute)
		s.startSwapping(primary)
		s.startSwapping(standby)
		s.tells("status --check", 0, "logins of the users file fail")
		s.client(primary, billing, kgo.ConsumeTopics("t"))
		s.tells("status --check", 4, `user "CN=billing" fails at cluster primary.*shuts out`)
	})
}

func TestACertificateNeedsAnEntryWithItsSubject(t *testing.T) {
	runTwoSites(t, func(two *twoSites) {
		s := &swapping{twoSites: two, at: standby}
		ca := s.askForCertificates(t)
		s.put("users.yaml", "users: []", primary, standby)
		s.startSwapping(primary)
		s.startSwapping(standby)
		cl := s.client(primary, s.overTLS(ca, ca.Certificate(t, "billing")))
		s.write(cl, "first")
		s.tells(checkStandby, 1, `no entry for user "CN=billing"`)
		s.put("users.yaml", "users: [{client: {subject: CN=billing}, at: {standby: {}}}]", primary, standby)
		s.tells(checkStandby, 0, "")

		s.client(primary, s.overTLS(ca), kgo.ClientID("nameless"), kgo.ConsumeTopics("t"), kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()))
		s.tells(checkStandby, 1, `refuse client "nameless".*takes no client without a login`)
		s.run(standby, "switch --to standby --force")
		s.tells("status --check", 4, `Lockstep refuses client "nameless" at \S+ because it takes no client without a login`)
		s.write(cl, "moved")
	})
}

// keepOnlyStandby writes the file with which a migration ends.
func (s *swapping) keepOnlyStandby() {
	const file = "listeners: [{address: '%s:9092', broker_ports: 9100-9100}]\nadmin: {address: '%[1]s:9644'}\nusers_file: %s/users.yaml\n" +
		"clusters: [{name: standby, bootstrap: [%q], client_logins: swap%s}]"
	s.put("lockstep.yaml", fmt.Sprintf(file, instanceIP(standby), s.node(standby).Dir, s.clusters[standby].Addr(0), s.clusterKeys), standby)
}

func TestTheOneClusterThatIsLeftIsProvenToo(t *testing.T) {
	runSwapping(t, standby, func(s *swapping) {
		s.keepOnlyStandby()
		s.tells("check --wide", 0, "accept 1 login")
		s.revoked.Store("KEY1", true)
		_, err := s.node(standby).Serve()
		require.NoError(s, err)
		s.tells("status", 0, `! logins of the users file fail(?s:.*)user "app"`)
		s.client(standby, appLogin("PLAIN"), kgo.ConsumeTopics("t"))
		s.tells("status", 0, `✗ clients can't use(?s:.*)user "app"`)
	})
}

func TestStatusSaysThatSwappedLoginsEndWithLockstep(t *testing.T) {
	runSwapping(t, standby, func(s *swapping) {
		s.mirrorKeys = ", same_offsets: {enabled: true}"
		s.open().Close()
		s.switchTo(standby, standby)
		s.stopBoth()
		s.keepOnlyStandby()
		_, err := s.node(standby).Serve()
		require.NoError(s, err)
		s.tells("delete --mirror dc1", 0, "Deleted")
		s.tells("detach --all", 0, "Detached")
		cl := s.client(standby, appLogin("PLAIN"))
		s.write(cl, "detached")
		const end = `.*\n.*logins work only through Lockstep`
		s.tells("status", 0, "^Detached: Lockstep still has 1 client"+end+"(?s:.*)address and their login at this cluster")
		cl.Close()
		time.Sleep(10 * time.Minute)
		s.tells("status", 0, "^Detached: Lockstep can be switched off"+end)
	})
}

func TestAUserWithALongNameFindsItsEntry(t *testing.T) {
	runSwapping(t, primary, func(s *swapping) {
		name := strings.Repeat("tenant/", 30)
		s.put("users.yaml", "users: [{client: {username: "+name+
			", password_file: app}, at: {primary: {sasl: {mechanism: PLAIN, username: KEY1, password_file: key}}}}]", primary, standby)
		s.startSwapping(primary)
		s.startSwapping(standby)
		s.write(s.client(primary, kgo.SASL(plain.Auth{User: name, Pass: appPassword}.AsMechanism())), "first")
		s.tells(checkStandby, 1, `would refuse client.*the password that the users file has for user "tenant/.* fails at cluster standby`)
		require.NotContains(s, s.run(standby, "status"), "no entry")
	})
}

// forward opens another port on the host of a cluster's broker, until the test ends.
func (s *twoSites) forward(site, port string) {
	broker, host := s.clusters[site].Addr(0), s.Net.Host(site, "forwarder")
	ip, _, _ := net.SplitHostPort(broker)
	l, err := host.Listen("tcp", net.JoinHostPort(ip, port))
	require.NoError(s, err)
	context.AfterFunc(s.Context(), func() { l.Close() })
	pipe := func(to, from net.Conn) { _, _ = io.Copy(to, from); to.Close() }
	go func() {
		for near, err := l.Accept(); err == nil; near, err = l.Accept() {
			if far, err := host.DialContext(s.Context(), "tcp", broker); err == nil {
				go pipe(near, far)
				go pipe(far, near)
			}
		}
	}()
}

func TestTrialsTakeTheListenersPort(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		s.listenerKeys = ", at: {standby: {port: 9500}}"
		s.start(primary)
		s.start(standby)
		s.client(primary, appLogin("PLAIN"), kgo.ConsumeTopics("t"), kgo.FetchMaxWait(500*time.Millisecond))
		const closed = `port 9500 of cluster standby, to which listeners\[0\] leads, can't be used`
		s.tells("status --check", 4, closed)
		s.tells("check", 1, closed)
		s.tells(checkStandby, 1, closed+`(?s:.*)not known whether cluster standby accepts the login of user "app"`)
		s.forward(standby, "9500")
		s.tells(checkStandby+" --try-logins --wide", 0, "has accepted the 1 login")
	}, withLogins("PLAIN", appPassword))
}
