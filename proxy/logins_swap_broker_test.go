package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// withEachWay runs a test on the route to the source, and on one through a second session, as after a way back.
func withEachWay(t *testing.T, handler requestHandler, test func(*bubble.T, *swapRig)) {
	for _, through := range []bool{false, true} {
		t.Run(fmt.Sprint("through=", through), func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				r := swappingFront(t, nil)
				r.lead(handler, through)
				test(t, r)
			})
		})
	}
}

func (r *swapRig) lead(handler requestHandler, through bool) {
	to := &route{cluster: r.source.Load(), handler: handler}
	if through {
		to = &route{cluster: to.cluster, handler: noHandler{}, through: to}
	}
	r.routing.Store(&routing{route: to})
}

func TestSwapRenewsTheBrokersSession(t *testing.T) {
	withEachWay(t, noHandler{}, func(t *bubble.T, r *swapRig) {
		c := r.as("ann")
		for range 100 {
			c.send(produceFrame(2, 0))
			time.Sleep(sessionLife / 50)
		}
		require.Equal(t, 100, r.old.requests(protocol.KeyProduce))
		require.Equal(t, 4, r.old.requests(protocol.KeySaslHandshake), "one login in each half of a lifetime")

		time.Sleep(sessionLife)
		r.fence() // it asks the broker whether those records are written
		c.send(produceFrame(3, 1))
		time.Sleep(sessionLife)
		r.Open(epoch.SideSource, 0)
		c.hears(3, "ann@old")
		r.switchTo(epoch.SideDestination, 0)
		c.is("ann@new")
	})
}

func TestExchangeOutlastsTheBrokersSession(t *testing.T) {
	late := &stubHandler{key: protocol.KeyProduce, do: func(x virtual.Exchange) {
		x.After(sessionLife, func() {
			x.SendFrame(keyHeartbeat, 0, nil, func([]byte, error) {})
			x.SendFrame(keyHeartbeat, 0, nil, func([]byte, error) { x.After(sessionLife, x.Forward) })
		})
	}}
	withEachWay(t, late, func(t *bubble.T, r *swapRig) {
		c := r.as("ann")
		c.send(produceFrame(2, 1))
		c.hears(2, "ann@old")
		require.Equal(t, 3, r.old.requests(protocol.KeySaslHandshake))
		c.send(produceFrame(3, 0))
		c.is("ann@old")
		require.Equal(t, 2, r.old.requests(protocol.KeyProduce))
	})
}

func TestLastWordsWaitForTheLogin(t *testing.T) {
	withEachWay(t, noHandler{}, func(t *bubble.T, r *swapRig) {
		c := r.as("ann")
		c.send(produceFrame(2, 0))
		require.NoError(t, c.Close())
		eventually(t, "the record arrives", func() bool { return r.old.requests(protocol.KeyProduce) == 1 })
	})
}

func TestBrokersRefusalIsNotPassedOn(t *testing.T) {
	withEachWay(t, noHandler{}, func(t *bubble.T, r *swapRig) {
		for range 20 {
			c := r.as("stale")
			c.send(produceFrame(2, 1))
			require.Empty(t, c.ended())
		}
		require.Equal(t, 20, closedFor(r.p, ReasonBrokerLoginFailed))
		require.Equal(t, 1, r.old.requests(protocol.KeySaslAuthenticate), "a wrong key must not lock its account")
		require.ErrorContains(t, r.p.users.Table().Find(users.ID{Username: "stale"}).Accounts[0].Last().Err, "SASL_AUTHENTICATION_FAILED")
		r.as("ann").is("ann@old")
	})
}

// hangingFront has the user "hangs", whose token endpoint for the source counts its requests and never responds.
func hangingFront(t *bubble.T, asked *atomic.Int64) *swapRig {
	return tokenFront(t, func(c net.Conn) {
		asked.Add(1)
		_, _ = io.Copy(io.Discard, c) // until Lockstep gives up
	})
}

func tokenFront(t *bubble.T, issuer func(net.Conn)) *swapRig {
	endpoint := "http://" + scriptedBroker(t, issuer)
	hanging := strings.Replace(passwordUser("hangs"), "PLAIN, username: hangs@old, password_file: key",
		fmt.Sprintf("OAUTHBEARER, oauth: {token_url: %q, client_id: hangs, client_secret_file: key}", endpoint), 1)
	return swappingFront(t, func(o *Options) { o.Users = usersIn(t, t.TempDir(), hanging) })
}

func TestHangingLoginInASecondSessionYieldsToAFence(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := hangingFront(t, new(atomic.Int64))
		r.lead(noHandler{}, true)
		ann := r.as("ann")
		waits := r.as("hangs")
		unacknowledged := r.as("hangs")
		gone := r.as("hangs")
		ann.is("ann@old")
		waits.send(produceFrame(2, 1))
		unacknowledged.send(produceFrame(2, 0))
		gone.send(produceFrame(2, 1))
		require.NoError(t, gone.Close())
		eventually(t, "all wait for a token", func() bool { return r.old.requests(protocol.KeySaslHandshake) == 4 })

		written, began := r.old.requests(protocol.KeyProduce), time.Now()
		r.switchTo(epoch.SideDestination, 0)
		require.Less(t, time.Since(began), fenceStall+fenceGrace)
		require.Empty(t, waits.ended())
		time.Sleep(sessionLife)
		require.Equal(t, written, r.old.requests(protocol.KeyProduce))
		ann.is("ann@new")
		r.as("hangs").is("hangs@new")
	})
}

func TestARequestBehindAHangingRenewalYieldsToTheFenceOfItsWave(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		var issued atomic.Bool
		r := tokenFront(t, func(c net.Conn) {
			if _, err := c.Read(make([]byte, 4096)); err != nil || issued.Swap(true) {
				_, _ = io.Copy(io.Discard, c) // until Lockstep gives up
				return
			}
			fmt.Fprint(c, "HTTP/1.0 200 OK\r\nContent-Type: application/json\r\n\r\n", `{"access_token":"secret-key","expires_in":3}`)
			c.Close()
		})
		c, source := r.as("hangs"), r.source.Load()
		all, err := waves.Select("m", waves.Wave{Name: "wave", Topics: []string{"t"}, IDs: []string{".*"}})
		require.NoError(t, err)
		r.Front = r.SetWaves(all)["wave"]
		late := &stubHandler{key: protocol.KeyProduce, do: func(x virtual.Exchange) { x.After(sessionLife, x.Forward) }}
		r.routing.Store(&routing{route: &route{cluster: source, handler: late}})
		r.parent.assignSessions()
		eventually(t, "the wave has the client", func() bool { return r.Seen().Connections == 1 })
		c.send(produceFrame(2, 1))
		time.Sleep(sessionLife + fenceStall/10)
		require.Equal(t, 2, r.old.requests(protocol.KeySaslHandshake))

		began := time.Now()
		r.fence()
		require.InDelta(t, fenceStall, time.Since(began), float64(fenceStall/2))
		require.Empty(t, c.ended())
		require.Zero(t, r.old.requests(protocol.KeyProduce))
	})
}

func TestManyLoginsHoldNobodyUp(t *testing.T) { bubble.Test(t, manyLogins) }

func manyLogins(t *bubble.T) {
	var asked atomic.Int64
	r := hangingFront(t, &asked)
	ann, crowd := r.as("ann"), make([]*rawClient, 2000)
	for i := range crowd {
		crowd[i] = dialRaw(t, r.p)
	}
	m, err := brokerlogin.ForUser(config.SASL{Mechanism: "SCRAM-SHA-512", Username: "hangs"}, "secret-password")
	require.NoError(t, err)
	var logins sync.WaitGroup
	for _, c := range crowd {
		logins.Go(func() { assert.NoError(t, c.logIn(m)) })
	}
	ann.is("ann@old")
	logins.Wait()
	for _, c := range crowd {
		c.send(produceFrame(2, 1))
	}
	eventually(t, "all wait for a token", func() bool { return r.old.requests(protocol.KeySaslHandshake) > len(crowd) && asked.Load() > 0 })
	ann.is("ann@old")
	r.as("bob").is("bob@old")
	require.EqualValues(t, 1, asked.Load())

	// Nor do they hold up a switch, after which they all log in at once.
	r.switchTo(epoch.SideDestination, 0)
	for _, c := range crowd {
		c.hears(2, "hangs@new")
	}
}

func TestListenerLeadsToAnotherPort(t *testing.T) {
	var dialled []string
	p := testProxy(t, "", func(o *Options) {
		o.Bootstrap = []string{"seed.test:9093"}
		o.ClientOptions = noOwnClient()
		o.TLS = fixedTLS(nil)
		o.Listeners[0].At[epoch.SideDestination] = BrokerListener{Port: 9092, Plaintext: true}
		o.Dial = func(_ context.Context, _, addr string) (net.Conn, error) {
			dialled = append(dialled, addr)
			return nil, errors.New("down")
		}
	})
	to, l := p.destination.cluster, p.listeners[0]
	require.Nil(t, to.tlsFor(l))
	_, err := p.dialBroker(t.Context(), to, l, nil, bootstrap)
	require.Error(t, err)
	to.topology.snap.Store(&topoSnap{
		brokers: map[int32]topoBroker{0: {addr: "[::1]:9093"}, 1: {addr: "b.test:9093"}, 2: {addr: "b.test:9193"}},
	})
	for id, want := range []string{"down", "brokers 1 and 2 of the destination share a host"} {
		_, err = p.dialBroker(t.Context(), to, l, nil, int32(id))
		require.ErrorContains(t, err, want)
	}
	require.Equal(t, []string{"seed.test:9092", "[::1]:9092"}, dialled)
}
