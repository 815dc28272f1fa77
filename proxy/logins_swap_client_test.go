package proxy

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
	"github.com/lockstep-kafka/lockstep/internal/logins/saslserver"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/protocol"
)

func tokenFrame(token string) []byte {
	return frameOf(&kmsg.SASLAuthenticateRequest{SASLAuthBytes: []byte(token)})
}

func TestSwapTakesEachMechanism(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, auth := swappingFront(t, nil), scram.Auth{User: "ann", Pass: "secret-password"}
		for _, m := range []sasl.Mechanism{
			plain.Auth{User: auth.User, Pass: auth.Pass}.AsMechanism(), auth.AsSha256Mechanism(), auth.AsSha512Mechanism(),
		} {
			c := dialRaw(t, r.p)
			c.asksVersions()
			require.NoError(t, c.logIn(m))
			c.asksVersions() // as Java does
			c.is("ann@old")

			bare := dialRaw(t, r.p)
			bare.send(saslHandshake(0, 1, m.Name()))
			bare.answer()
			talk, token, err := m.Authenticate(t.Context(), "")
			for done := false; !done && err == nil; done, token, err = talk.Challenge(token) {
				for _, b := range sized(token) {
					bare.send([]byte{b})
					time.Sleep(time.Millisecond)
				}
				token, err = readFrame(bare.r)
				require.NoError(t, err)
			}
			require.NoError(t, err)
			bare.is("ann@old")
			require.True(t, slices.ContainsFunc(r.p.needs.Seen(time.Now()).Rows, func(row needs.Row) bool {
				return row.Kind == needs.LogsIn && row.User == "ann" && row.Mechanism == m.Name() && row.Refusal == ""
			}))
		}
		r.as("bob").is("bob@old")
	})
}

// unprovenClients has what clients send that never prove who they are.
func unprovenClients() map[string][]byte {
	versions := frameOf(&kmsg.ApiVersionsRequest{})
	shake := saslHandshake(1, 1, "PLAIN")
	right := tokenFrame("\x00ann\x00secret-password")
	return map[string][]byte{
		"no login":             nil,
		"only versions":        versions,
		"versions twice":       slices.Concat(versions, versions, shake, right),
		"versions in a login":  slices.Concat(shake, versions, right),
		"only a handshake":     shake,
		"only an old one":      saslHandshake(0, 1, "PLAIN"),
		"no handshake":         right,
		"two handshakes":       slices.Concat(shake, shake, right),
		"another mechanism":    slices.Concat(saslHandshake(1, 1, "OAUTHBEARER"), shake, right),
		"a second guess":       slices.Concat(shake, tokenFrame("\x00ann\x00secret-guess"), right),
		"the broker's login":   slices.Concat(shake, tokenFrame("\x00ann@old\x00secret-key")),
		"a password as a name": slices.Concat(shake, tokenFrame("\x00secret-password\x00ann")),
		"a foreign id":         slices.Concat(shake, tokenFrame("bob\x00ann\x00secret-password")),
		"a subject as a name":  slices.Concat(shake, tokenFrame("\x00CN=cert\x00")),
		"half of SCRAM":        slices.Concat(saslHandshake(1, 1, "SCRAM-SHA-256"), tokenFrame("n,,n=ann,r=x")),
		"an empty token":       slices.Concat(saslHandshake(0, 1, "PLAIN"), sized(nil)),
		"a large token":        slices.Concat(shake, tokenFrame(strings.Repeat("x", saslserver.MaxFrame))[:20]),
		"large versions":       request(protocol.KeyApiVersions, 0, 1, nil, make([]byte, saslserver.MaxFrame))[:20],
	}
}

func TestNothingReachesTheBrokerBeforeTheProofW14(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := swappingFront(t, nil)
		for name, frames := range unprovenClients() {
			c, before := dialRaw(t, r.p), closedFor(r.p, ReasonLoginRefused)
			c.send(slices.Concat(frames, produceFrame(2, 0)))
			c.ended()
			require.Equal(t, before+1, closedFor(r.p, ReasonLoginRefused), name)
			require.Zero(t, r.old.requests(), name)
		}
	})
}

// Whatever a client sends, split anywhere: the broker gets nothing but ApiVersions, unless the password is in it.
func FuzzSwappedLogin(f *testing.F) {
	for _, frames := range unprovenClients() {
		f.Add(slices.Concat(bytes.ReplaceAll(frames, []byte("secret-"), []byte("public-")), produceFrame(2, 0)), uint8(6))
	}
	f.Fuzz(func(t *testing.T, b []byte, cut uint8) {
		b = bytes.ReplaceAll(b[:min(len(b), 4<<10)], []byte("secret-"), []byte("public-"))
		bubble.Test(t, func(t *bubble.T) {
			r := swappingFront(t, func(o *Options) { o.Limits.HandshakeTimeout = 5 * time.Second })
			c := dialRaw(t, r.p)
			for part := range slices.Chunk(b, 1+int(cut)) {
				_, _ = c.Write(part) // it may be closed by now
				time.Sleep(time.Millisecond)
			}
			c.ended()
			require.Zero(t, r.old.requests())
		})
	})
}

func TestSwappedLoginHasADeadline(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := swappingFront(t, func(o *Options) { o.Limits.HandshakeTimeout = time.Second })
		idle := r.as("ann")
		silent := dialRaw(t, r.p)
		busy := dialRaw(t, r.p)
		silent.asksVersions()
		for range 15 {
			_, _ = busy.Write(request(protocol.KeyApiVersions, 99, 1, nil, nil)) // it is closed on the way
			time.Sleep(100 * time.Millisecond)
		}
		require.Equal(t, 2, closedFor(r.p, ReasonHandshakeTimeout))
		idle.is("ann@old")
	})
}

func TestSecondLoginChangesNoUserW14(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := swappingFront(t, nil)
		c := r.as("ann")
		c.is("ann@old")
		time.Sleep(2 * time.Second) // the broker would take a login now
		for _, frame := range [][]byte{
			saslHandshake(0, 1, "PLAIN"), saslHandshake(1, 1, "PLAIN"), tokenFrame("\x00bob@old\x00secret-key"),
		} {
			c.send(frame)
			_, body := c.answer()
			require.EqualValues(t, kerr.IllegalSaslState.Code, body[1])
		}
		c.is("ann@old")
		require.Equal(t, 1, r.old.requests(protocol.KeySaslHandshake))
	})
}

func TestSwapByCertificateW14(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		ca := tlstest.NewCA(t)
		server := &tls.Config{
			Certificates: []tls.Certificate{ca.Certificate(t, "front", "front.test")},
			ClientCAs:    ca.Pool,
			ClientAuth:   tls.VerifyClientCertIfGiven,
		}
		r := swappingFront(t, func(o *Options) { tlsFront(server)(o); o.Limits.HandshakeTimeout = time.Second })
		dial := func(r *swapRig, subject string) *rawClient {
			tc := tls.Client(dialRaw(t, r.p), &tls.Config{
				RootCAs:      ca.Pool,
				ServerName:   "front.test",
				Certificates: []tls.Certificate{ca.Certificate(t, subject)},
			})
			return &rawClient{tc, t, bufio.NewReader(tc)}
		}
		unverified := swappingFront(t, tlsFront(&tls.Config{Certificates: server.Certificates, ClientAuth: tls.RequestClientCert}))
		failed := dial(r, "cert")
		failed.send(slices.Concat(saslHandshake(1, 1, "PLAIN"), tokenFrame("\x00ann\x00wrong")))
		for _, c := range []*rawClient{failed, dial(r, "Cert"), dial(r, "ann"), dial(unverified, "cert")} {
			c.send(produceFrame(2, 1))
			c.ended()
		}
		require.Zero(t, r.old.requests()+unverified.old.requests())

		c, both := dial(r, "cert"), dial(r, "cert")
		require.NoError(t, both.logIn(plain.Auth{User: "bob", Pass: "secret-password"}.AsMechanism()))
		both.is("bob@old")
		c.asksVersions()
		time.Sleep(5 * time.Second)
		c.asksVersions()
		c.is("cert@old")
		r.switchTo(epoch.SideDestination, 0)
		c.is("cert@new")
	})
}

func TestOnlyLoginsThatBothSidesSwapOutliveAMoveW14(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := swappingFront(t, func(o *Options) { o.Listeners[0].At[epoch.SideDestination].Swap = false })
		c := r.as("ann")
		r.switchTo(epoch.SideDestination, 0)
		require.Empty(t, c.ended())

		passed, anonymous := dialRaw(t, r.p), dialRaw(t, r.p)
		passed.send(slices.Concat(saslHandshake(1, 1, "PLAIN"), tokenFrame("\x00ann\x00secret-key")))
		passed.answer()
		passed.answer()
		passed.is("ann")
		anonymous.asksVersions()
		r.switchTo(epoch.SideSource, 0)
		for _, c := range []*rawClient{anonymous, passed} {
			_, _ = c.Write(produceFrame(2, 1)) // it may be closed by now
			require.Empty(t, c.ended())
		}
		require.Zero(t, r.old.requests())
	})
}
