package proxy

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
	"github.com/lockstep-kafka/lockstep/protocol"
)

const sessionLife = 6 * time.Second

// strictBroker keeps Kafka's rules for SASL sessions, and responds to any other request with the name of the user.
type strictBroker struct {
	addr string
	mu   sync.Mutex
	got  []int16
}

func newStrictBroker(t testing.TB) *strictBroker {
	b := &strictBroker{}
	b.addr = scriptedBroker(t, func(c net.Conn) {
		var user string
		var since time.Time
		versions, shaken := false, false
		serveFrames(func(h protocol.RequestHeader, frame []byte) []byte {
			b.mu.Lock()
			b.got = append(b.got, h.Key)
			b.mu.Unlock()
			in := !shaken && time.Since(since) < sessionLife
			firstRequest := !versions && !shaken && user == ""
			switch {
			case h.Key == protocol.KeySaslHandshake && !shaken && time.Since(since) >= time.Second:
				shaken = true
				return (&kmsg.SASLHandshakeResponse{}).AppendTo(nil)
			case h.Key == protocol.KeySaslAuthenticate && shaken:
				q := kmsg.SASLAuthenticateRequest{}
				a := kmsg.SASLAuthenticateResponse{Version: h.Version, SessionLifetimeMillis: sessionLife.Milliseconds()}
				_ = protocol.DecodeBody(h.Version, frame[h.HeaderLen:], &q) // then it is refused
				if name, ok := strings.CutSuffix(string(q.SASLAuthBytes), "\x00secret-key"); ok {
					user = name[1:]
					since = time.Now()
					shaken = false
				} else if strings.Contains(name, "auth=Bearer secret-key") {
					user = "bearer"
					since = time.Now()
					shaken = false
				} else {
					a.ErrorCode = kerr.SaslAuthenticationFailed.Code
					a.ErrorMessage = new(string(q.SASLAuthBytes))
					_, _ = c.Write(answerFrame(h.CorrelationID, a.AppendTo(nil))) // the test misses it then
					c.Close()
				}
				return a.AppendTo(nil)
			case h.Key == protocol.KeyApiVersions && (in || firstRequest):
				// A broker responds to only one ApiVersions before the login.
				versions = true
				return (&kmsg.ApiVersionsResponse{Version: h.Version}).AppendTo(nil)
			case !in:
				c.Close()
			case sumAnswer(h, frame) != nil:
				return []byte(user)
			}
			return nil
		})(c)
	})
	return b
}

// requests counts those with a key, or else all but ApiVersions.
func (b *strictBroker) requests(keys ...int16) (n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, k := range b.got {
		if slices.Contains(keys, k) || (keys == nil && k != protocol.KeyApiVersions) {
			n++
		}
	}
	return n
}

// userEntry is one whose logins at the brokers are called NAME@old and NAME@new.
func userEntry(name, client, key string) string {
	return fmt.Sprintf(`
- client: {%[2]s}
  at:
    old: {sasl: {mechanism: PLAIN, username: %[1]s@old, password_file: %[3]s}}
    new: {sasl: {mechanism: PLAIN, username: %[1]s@new, password_file: %[3]s}}`, name, client, key)
}

func passwordUser(name string) string {
	return userEntry(name, "password_file: password, username: "+name, "key")
}

// usersIn has ann, bob, a certificate, and a user whose key the brokers refuse.
func usersIn(t testing.TB, dir, more string) *users.Files {
	entries := passwordUser("ann") + passwordUser("bob") + userEntry("cert", "subject: CN=cert", "key") +
		userEntry("stale", "password_file: password, username: stale", "password")
	for name, text := range map[string]string{"users.yaml": "users:" + entries + more, "password": "secret-password", "key": "secret-key"} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	files, err := users.Open(&config.Config{
		UsersFile: filepath.Join(dir, "users.yaml"),
		Clusters:  []config.Cluster{{Name: "old", ClientLogins: config.LoginsSwap}, {Name: "new", ClientLogins: config.LoginsSwap}},
	})
	require.NoError(t, err)
	return files
}

// swapRig is a front that swaps logins at two strictBrokers.
type swapRig struct {
	frontRig
	dir      string
	old, new *strictBroker
}

func swappingFront(t testing.TB, change func(*Options)) *swapRig {
	r := &swapRig{frontRig: frontRig{t: t}, dir: t.TempDir(), old: newStrictBroker(t), new: newStrictBroker(t)}
	t.Cleanup(func() { require.NotRegexp(t, "secret-|panic", r.log.String()) })
	r.Front = testProxy(t, "", func(o *Options) {
		o.Listeners[0].Cutover, o.Listeners[0].At = "m", [2]BrokerListener{{Swap: true}, {Swap: true}}
		o.Logger, o.Users = slog.New(slog.NewTextHandler(&r.log, &slog.HandlerOptions{Level: slog.LevelDebug})), usersIn(t, r.dir, "")
		o.Bootstrap = []string{r.new.addr}
		o.Sources = map[string]Source{"m": {Bootstrap: []string{r.old.addr}, ClientOptions: noOwnClient()}}
		o.Dial = nil
		o.ClientOptions = noOwnClient()
		o.Needs = &needs.Table{}
		if change != nil {
			change(o)
		}
	}).Front("m")
	r.knowVersions()
	r.Open(epoch.SideSource, 0)
	return r
}

// as returns a connection on which a user has logged in.
func (r *swapRig) as(user string) *rawClient {
	c := dialRaw(r.t, r.p)
	require.NoError(r.t, c.logIn(plain.Auth{User: user, Pass: "secret-password"}.AsMechanism()))
	return c
}

func frameOf(q kmsg.Request) []byte { return request(q.Key(), q.GetVersion(), 0, nil, q.AppendTo(nil)) }

func (c *rawClient) request(_ context.Context, q kmsg.Request) (kmsg.Response, error) {
	if _, err := c.Write(frameOf(q)); err != nil {
		return nil, err
	}
	frame, err := readFrame(c.r)
	if err != nil {
		return nil, err
	}
	_, n, _ := protocol.ParseResponseHeader(q.Key(), q.GetVersion(), frame) // then the body is wrong too
	a := q.ResponseKind()
	return a, a.ReadFrom(frame[n:])
}

func (c *rawClient) logIn(m sasl.Mechanism) error {
	life, err := kconn.Broker{Version: 2, Request: c.request}.LogIn(c.t.Context(), m)
	if life != 0 {
		return fmt.Errorf("the client was told a lifetime of %s", life)
	}
	return err
}

// is asks the broker whom it sees.
func (c *rawClient) is(user string) {
	c.t.Helper()
	c.send(request(keyHeartbeat, 0, 1, nil, nil))
	c.hears(1, user)
}

func (c *rawClient) asksVersions() {
	c.t.Helper()
	c.send(frameOf(&kmsg.ApiVersionsRequest{}))
	c.answer()
}
