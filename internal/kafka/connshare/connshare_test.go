package connshare

import (
	"context"
	"errors"
	"net"
	"strconv"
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
	"github.com/twmb/franz-go/pkg/kversion"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"pgregory.net/rapid"

	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/test/histories"
	"github.com/lockstep-kafka/lockstep/internal/test/leaktest"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
)

func TestMain(m *testing.M) { leaktest.Main(m) }

const roundTrip = 40 * time.Millisecond

// rig has a pool whose broker is a round trip away.
type rig struct {
	*bubble.T
	cluster   *kfake.Cluster
	dialer    *kconn.Dialer
	pool      *Pool
	switching atomic.Bool
	dials     atomic.Int32
}

func newRig(t *bubble.T, opts ...kfake.Opt) *rig {
	r := &rig{T: t, cluster: fakekafka.Start(t, append(opts, kfake.NumBrokers(1), kfake.SeedTopics(1, "t"))...)}
	t.Net.SetLink("test", "far", simnet.Link{Delay: roundTrip / 2})
	t.Net.SetLink("far", "test", simnet.Link{Delay: roundTrip / 2})
	host := t.Net.Host("far", "instance")
	r.dialer = (&kconn.Dialer{DialFunc: func(ctx context.Context, network, addr string) (net.Conn, error) {
		r.dials.Add(1)
		return host.DialContext(ctx, network, addr)
	}}).Init()
	r.pool = NewPool(r.dialer, r.switching.Load)
	time.Sleep(startTime)
	return r
}

func (r *rig) client(opts ...kgo.Opt) *kgo.Client {
	own := []kgo.Opt{kgo.SeedBrokers(r.cluster.ListenAddrs()...), kgo.Dialer(r.pool.Dial), kgo.DisableClientMetrics()}
	cl, err := transit.NewClient(append(own, opts...)...)
	require.NoError(r, err)
	r.Cleanup(cl.Close)
	return cl
}

func (r *rig) open() int { return r.Net.Connections("far", "test") }

// ask sends a request whose response repeats the given name, and fails if the client gets somebody else's response.
func (r *rig) ask(ctx context.Context, cl *kgo.Client, name string) error {
	q := kmsg.NewPtrMetadataRequest()
	q.Topics = []kmsg.MetadataRequestTopic{{Topic: &name}}
	a, err := q.RequestWith(ctx, cl.SeedBrokers()[0])
	if err == nil {
		assert.Equal(r, name, *a.Topics[0].Topic)
	}
	return err
}

// together lets each client send n requests in a row, and returns how long that has taken.
func (r *rig) together(clients []*kgo.Client, n int) time.Duration {
	began := time.Now()
	var all sync.WaitGroup
	for i, cl := range clients {
		all.Go(func() {
			for range n {
				assert.NoError(r, r.ask(r.Context(), cl, "topic-"+strconv.Itoa(i)))
			}
		})
	}
	all.Wait()
	return time.Since(began)
}

func (r *rig) clients(n int, opts ...kgo.Opt) (all []*kgo.Client) {
	for i := range n {
		all = append(all, r.client(opts...))
		require.NoError(r, r.ask(r.Context(), all[i], "first"))
	}
	return all
}

func TestClientsTakeTurnsAtRestAndGetTheirOwnConnectionsUnderLoad(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		clients := r.clients(10)
		r.together(clients[:2], 5)
		require.EqualValues(t, 1, r.dials.Load())

		require.Less(t, r.together(clients, 50), 70*roundTrip)
		require.GreaterOrEqual(t, r.open(), 9)
		time.Sleep(2*surplusIdle + roundTrip)
		require.Equal(t, 1, r.open())
		time.Sleep(lastIdle)
		require.Zero(t, r.open())

		r.together(clients[:1], 1)
		for _, cl := range clients {
			cl.Close()
		}
		require.Zero(t, r.open())
		require.Empty(t, r.pool.groups)
	})
}

func TestUrgentWorkNeverWaitsForAnotherRequest(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		journal := r.clients(2, kgo.ClientID(clientid.Journal))
		others := r.clients(2)
		require.Equal(t, 2, r.open(), "each client id has its own")
		r.together(journal, 1)
		require.Less(t, r.together(journal, 10), 11*roundTrip)

		r.switching.Store(true)
		r.together(others[:1], 1)
		time.Sleep(lastIdle + 2*surplusIdle)
		require.Less(t, r.together(others, 1), 2*roundTrip, "spare connections are ready")
	})
}

// farRig returns a rig whose new pool has a broker 600 ms away.
func farRig(t *bubble.T) (_ *rig, farTrip time.Duration) {
	farTrip = 600 * time.Millisecond
	r := newRig(t)
	t.Net.SetLink("test", "far", simnet.Link{Delay: farTrip / 2})
	t.Net.SetLink("far", "test", simnet.Link{Delay: farTrip / 2})
	r.pool = NewPool(r.dialer, r.switching.Load)
	return r, farTrip
}

func TestTheStartLastsLongerForADistantCluster(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, farTrip := farRig(t)
		clients := r.clients(3)
		r.together(clients, 1)
		time.Sleep(2 * startTime)
		require.Less(t, r.together(clients, 1), 2*farTrip)
		time.Sleep(startTrips * farTrip)
		require.LessOrEqual(t, r.open(), 1)
	})
}

func TestADistantLedgerKeepsItsConnectionsBetweenRenewals(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		const betweenRenewals = 6 * time.Second
		r, farTrip := farRig(t)
		clients := r.clients(2, kgo.ClientID(clientid.Ledger))
		r.together(clients, 1)
		for range 20 {
			time.Sleep(betweenRenewals)
			require.Less(t, r.together(clients, 1), 2*farTrip)
		}
	})
}

func TestAClientsRequestsStayPipelined(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		cl := r.clients(1)[0]
		require.Less(t, r.together([]*kgo.Client{cl, cl, cl, cl, cl}, 1), 2*roundTrip)
		require.Equal(t, 1, r.open())
	})
}

func TestAConsumerKeepsItsConnectionWhileItFetches(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		other := r.clients(1)
		consumer := r.client(kgo.ConsumeTopics("t"), kgo.FetchMaxWait(100*time.Millisecond))
		time.Sleep(10 * time.Second)
		r.together(other, 1)
		dials := r.dials.Load()
		require.Less(t, r.together(other, 100), 110*roundTrip)
		require.Equal(t, dials, r.dials.Load())
		require.Equal(t, 2, r.open())
		consumer.PauseFetchTopics("t")
		time.Sleep(2 * surplusIdle)
		require.Equal(t, 1, r.open())
	})
}

func TestARequestThatHangsOrIsCancelledHarmsNoOtherClient(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		clients := r.clients(3)
		r.cluster.ControlKey(int16(kmsg.Metadata), func(q kmsg.Request) (kmsg.Response, error, bool) {
			if topics := q.(*kmsg.MetadataRequest).Topics; len(topics) > 0 && *topics[0].Topic == "late" {
				r.cluster.SleepControl(func() { time.Sleep(5 * time.Second) })
			}
			return nil, nil, false
		})
		var hanging sync.WaitGroup
		defer hanging.Wait()
		hanging.Go(func() {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			assert.ErrorIs(t, r.ask(ctx, clients[0], "late"), context.DeadlineExceeded)
		})
		time.Sleep(roundTrip)
		brief, cancel := context.WithTimeout(t.Context(), roundTrip/4)
		defer cancel()
		require.ErrorIs(t, r.ask(brief, clients[2], "waits in the queue"), context.DeadlineExceeded)
		require.Less(t, r.together(clients[1:2], 1), 10*roundTrip)
		r.together(clients[1:], 200)
		r.together(clients, 1)
	})
}

func TestARestartFailsOneRequestAndBringsTheNewVersions(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, kfake.Ports(9092), kfake.MaxVersions(kversion.V2_8_0()))
		clients := r.clients(8)
		r.together(clients, 10)
		newer := func() error {
			_, err := kmsg.NewPtrListTransactionsRequest().RequestWith(t.Context(), clients[1].SeedBrokers()[0])
			return err
		}
		require.Error(t, newer())
		r.cluster.Close()
		r.cluster = fakekafka.Start(t, kfake.Ports(9092), kfake.NumBrokers(1))
		time.Sleep(roundTrip)
		require.Error(t, r.ask(t.Context(), clients[0], "stale"))
		require.NoError(t, r.ask(t.Context(), clients[0], "fresh"))
		require.NoError(t, r.ask(t.Context(), clients[1], "finds other versions, and the client dials again"))
		require.NoError(t, newer())
	})
}

func TestThePoolLogsInAndRenewsTheLoginOfABusyConnection(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, kfake.EnableSASL(), kfake.Superuser("PLAIN", "user", "right"),
			kfake.BrokerConfigs(map[string]string{"connections.max.reauth.ms": "3000"}))
		login := func(password string) {
			r.dialer.SASL = []sasl.Mechanism{plain.Auth{User: "user", Pass: password}.AsMechanism()}
		}
		login("wrong")
		err := r.ask(t.Context(), r.client(), "t")
		require.ErrorIs(t, err, kconn.ErrCredentials)

		login("right")
		logins := 0
		r.cluster.ControlKey(int16(kmsg.SASLHandshake), func(kmsg.Request) (kmsg.Response, error, bool) {
			logins++
			return nil, nil, false
		})
		cl := r.clients(1)[0]
		var late sync.WaitGroup
		late.Go(func() {
			time.Sleep(roundTrip / 2) // so that a response is always due
			r.together([]*kgo.Client{cl}, 300)
		})
		r.together([]*kgo.Client{cl}, 300)
		late.Wait()
		require.Greater(t, logins, 3)

		somebodyElse := r.client(kgo.SASL(plain.Auth{User: "other", Pass: "other"}.AsMechanism()))
		require.ErrorIs(t, r.ask(t.Context(), somebodyElse, "t"), errLogin)
	})
}

func TestErrorsNameTheirCause(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		// A broker that wants a login allows one request for its versions.
		asked := 0
		r.cluster.ControlKey(int16(kmsg.ApiVersions), func(kmsg.Request) (kmsg.Response, error, bool) {
			asked++
			if asked == 2 {
				return nil, errors.New("closed"), true
			}
			return nil, nil, false
		})
		cl := r.client()
		require.ErrorContains(t, kconn.ExplainClientError(cl, r.ask(t.Context(), cl, "t")), "wants a SASL login")

		r.dialer.SASL = []sasl.Mechanism{plain.Auth{User: "user", Pass: "wrong"}.AsMechanism()}
		r.cluster.ControlKey(int16(kmsg.SASLHandshake), func(q kmsg.Request) (kmsg.Response, error, bool) { return q.ResponseKind(), nil, true })
		r.cluster.ControlKey(int16(kmsg.SASLAuthenticate), func(q kmsg.Request) (kmsg.Response, error, bool) {
			return &kmsg.SASLAuthenticateResponse{Version: q.GetVersion(), ErrorCode: kerr.SaslAuthenticationFailed.Code}, nil, true
		})
		require.ErrorIs(t, r.ask(t.Context(), cl, "t"), kerr.SaslAuthenticationFailed)

		r.cluster.Close()
		require.Equal(t, "refused", kconn.Name(r.ask(t.Context(), cl, "t")))
	})
}

func TestFramesAreCountedHoweverTheyAreCut(t *testing.T) {
	histories.Check(t, func(t *rapid.T) {
		var stream []byte
		var ends []int
		for _, size := range rapid.SliceOf(rapid.IntRange(0, 300)).Draw(t, "sizes") {
			stream = append(append(stream, 0, 0, byte(size>>8), byte(size)), make([]byte, size)...)
			ends = append(ends, len(stream))
		}
		var f frameCounter
		for read := 0; read < len(stream); {
			n := rapid.IntRange(1, len(stream)-read).Draw(t, "read")
			want := 0
			for _, end := range ends {
				if read < end && end <= read+n {
					want++
				}
			}
			require.Equal(t, want, f.count(stream[read:read+n]))
			read += n
		}
	})
}
