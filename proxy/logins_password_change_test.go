package proxy

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// changing runs a test where logins pass, on both ways to the source. The brokers take only secret-key, and the file has the
// passwords of ann and bob.
func changing(t *testing.T, test func(t *bubble.T, r *swapRig, write func(name, text string))) {
	for _, through := range []bool{false, true} {
		t.Run(fmt.Sprint("through=", through), func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				r := swappingFront(t, func(o *Options) { o.Listeners[0].At[epoch.SideSource].Swap = false })
				r.lead(noHandler{}, through)
				test(t, r, r.follow(t))
			})
		})
	}
}

// passed returns a connection whose login the broker has verified, which it shows by telling a lifetime.
func (r *swapRig) passed(user string) *rawClient {
	c := dialRaw(r.t, r.p)
	c.asksVersions()
	life, err := kconn.Broker{Version: 1, Request: c.request}.LogIn(r.t.Context(), plain.Auth{User: user, Pass: "secret-key"}.AsMechanism())
	require.NoError(r.t, err)
	require.Equal(r.t, sessionLife, life)
	c.is(user)
	return c
}

func TestBothPasswordsWorkWhereLoginsPass(t *testing.T) {
	changing(t, func(t *bubble.T, r *swapRig, write func(name, text string)) {
		write("password", "secret-password\nsecret-key")
		first := r.as("ann")
		first.send(produceFrame(2, 1))
		require.Empty(t, first.ended(), "the brokers refuse the old password, and the client doesn't hear it")

		old, next := r.as("ann"), dialRaw(t, r.p)
		next.asksVersions()
		require.NoError(t, next.logIn(plain.Auth{User: "ann", Pass: "secret-key"}.AsMechanism()))
		bare, eager := dialRaw(t, r.p), dialRaw(t, r.p)
		bare.send(saslHandshake(0, 1, "PLAIN"))
		bare.answer()
		for _, b := range sized([]byte("\x00ann\x00secret-password")) {
			bare.send([]byte{b})
			time.Sleep(time.Millisecond)
		}
		_, err := readFrame(bare.r)
		require.NoError(t, err)
		beat := request(keyHeartbeat, 0, 2, nil, nil)
		eager.send(slices.Concat(frameOf(&kmsg.ApiVersionsRequest{}),
			saslHandshake(1, 1, "PLAIN"), tokenFrame("\x00ann\x00secret-password"), beat))
		for range 3 {
			eager.answer()
		}
		eager.hears(2, "ann")
		for range 2 { // The second round renews the sessions.
			for _, c := range []*rawClient{old, next, bare, eager} {
				c.is("ann")
			}
			time.Sleep(sessionLife / 2)
		}
		require.Equal(t, 1, closedFor(r.p, ReasonBrokerLoginFailed))

		write("password", "secret-key")
		old.endsAtOnce()
		next.is("ann")
		r.passed("ann")
		r.switchTo(epoch.SideDestination, 0)
		require.Empty(t, next.ended())
	})
}

func TestOneAcceptedPasswordSparesAllOtherClientsARefusal(t *testing.T) {
	changing(t, func(t *bubble.T, r *swapRig, write func(name, text string)) {
		write("password", "secret-password\nsecret-key")
		next := dialRaw(t, r.p)
		require.NoError(t, next.logIn(plain.Auth{User: "ann", Pass: "secret-key"}.AsMechanism()))
		next.is("ann")
		r.as("ann").is("ann")
	})
}

func TestOnlyAProvenClientGetsTheOtherPasswordW14(t *testing.T) {
	changing(t, func(t *bubble.T, r *swapRig, write func(name, text string)) {
		write("password", "secret-password\nsecret-key")
		shake := saslHandshake(1, 1, "PLAIN")
		for _, frames := range [][]byte{
			slices.Concat(shake, tokenFrame("\x00ann\x00secret-guess"), tokenFrame("\x00ann\x00secret-key")),
			slices.Concat(shake, tokenFrame("bob\x00ann\x00secret-key")),
			slices.Concat(saslHandshake(1, 1, "SCRAM-SHA-256"), tokenFrame("n,,n=ann,r=x")),
			slices.Concat(saslHandshake(0, 1, "PLAIN"), sized([]byte("\x00ann\x00"))),
		} {
			c := dialRaw(t, r.p)
			c.send(slices.Concat(frames, produceFrame(2, 0)))
			c.ended()
		}
		require.Equal(t, 4, closedFor(r.p, ReasonLoginRefused))
		require.Zero(t, r.old.requests(protocol.KeySaslAuthenticate, protocol.KeyProduce))
	})
}

func TestAChangeOfPasswordLeavesOtherUsersToTheBrokers(t *testing.T) {
	changing(t, func(t *bubble.T, r *swapRig, write func(name, text string)) {
		ann, stranger := r.passed("ann"), r.passed("stranger")
		write("password", "secret-key\nsecret-next")
		ann.endsAtOnce() // Otherwise it would renew its session with a password that the brokers may have lost by then.
		stranger.is("stranger")
		r.passed("stranger")

		anonymous := dialRaw(t, r.p)
		anonymous.send(produceFrame(2, 1))
		anonymous.ended()
		require.Equal(t, 1, r.old.requests(protocol.KeyProduce), "the broker decides")
		require.Zero(t, closedFor(r.p, ReasonLoginRefused))
	})
}
