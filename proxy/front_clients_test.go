package proxy

import (
	"context"
	"crypto/tls"
	"net"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

func fakeCluster(t *testing.T, id string, brokers int, opts ...kfake.Opt) *kfake.Cluster {
	return fakekafka.Start(t, append(opts, kfake.ClusterID(id), kfake.NumBrokers(brokers))...)
}

// frontBetween returns an open front that knows the brokers of two clusters.
func frontBetween(t *testing.T, source, destination []string, change func(*Options)) *frontRig {
	first := freePorts(t, 3)
	p := testProxy(t, "", func(o *Options) {
		o.Listeners[0] = Listener{Address: "127.0.0.1:0", FirstPort: first, LastPort: first + 2, Cutover: "m"}
		o.Dial = nil
		o.Bootstrap = destination
		o.Sources = map[string]Source{"m": {Bootstrap: source}}
		if change != nil {
			change(o)
		}
	})
	r := &frontRig{Front: p.Front("m"), t: t}
	require.False(t, r.ServesSource())
	r.Open(epoch.SideSource, 0)
	eventually(t, "both clusters are known", func() bool { return len(p.destination.topology.snap.Load().brokers) > 0 && r.ServesSource() })
	return r
}

func (r *frontRig) switchTo(side epoch.Side, raise int32) {
	r.fence()
	r.Open(side, raise)
}

func (r *frontRig) broker(id int) *factConn {
	return dialFacts(r.t, r.p.listeners[0].lns[1+id].Addr().String())
}

func TestAnyBrokerStandsInW10(t *testing.T) {
	proxytest.LeakCheck(t)
	dst := fakeCluster(t, "new", 1)
	r := frontBetween(t, fakeCluster(t, "old", 3).ListenAddrs(), dst.ListenAddrs(), nil)
	meta := &kmsg.MetadataRequest{Version: 7}
	require.Equal(t, "old", *factAsk[*kmsg.MetadataResponse](r.broker(2), meta).ClusterID)
	r.switchTo(epoch.SideDestination, 0)
	c := r.broker(2)
	require.Equal(t, "new", *factAsk[*kmsg.MetadataResponse](c, meta).ClusterID)

	// A broker that joins later gets its own clients.
	_, _, err := dst.AddNode(2, 0)
	require.NoError(t, err)
	r.p.destination.topology.requestRefresh()
	eventually(t, "the stand-in is dismissed", func() bool { return closedFor(r.p, ReasonDraining) == 1 })
}

func TestFrontKeepsClientsOwnLoginW14(t *testing.T) {
	proxytest.LeakCheck(t)
	ca := tlstest.NewCA(t)
	server := &tls.Config{Certificates: []tls.Certificate{ca.Certificate(t, "server", "kafka.test", "*.kafka.test")}}
	trust := &tls.Config{RootCAs: ca.Pool, ServerName: "kafka.test"}
	user := func(name string) kfake.Opt { return kfake.Superuser("PLAIN", name, "pw") }
	login := func(name string) kgo.Opt { return kgo.SASL(plain.Auth{User: name, Pass: "pw"}.AsMechanism()) }
	src := fakeCluster(t, "old", 2, kfake.TLS(server), kfake.EnableSASL(), user("lockstep"), user("both"), user("old"))
	dst := fakeCluster(t, "new", 2, kfake.EnableSASL(), user("lockstep"), user("both"))
	dst.ControlKey(int16(kmsg.SASLAuthenticate), func(q kmsg.Request) (kmsg.Response, error, bool) {
		dst.KeepControl()
		refusal := &kmsg.SASLAuthenticateResponse{Version: q.GetVersion(), ErrorCode: kerr.SaslAuthenticationFailed.Code}
		return refusal, nil, string(q.(*kmsg.SASLAuthenticateRequest).SASLAuthBytes) == "\x00old\x00pw"
	})
	r := frontBetween(t, nil, dst.ListenAddrs(), func(o *Options) {
		o.Listeners[0] = Listener{
			Address: "127.0.0.1:0", Cutover: "m", TLS: func() *tls.Config { return server },
			SNI: &SNI{BootstrapHost: "kafka.test", BrokerHost: "b%d.kafka.test"},
		}
		o.ClientOptions = []kgo.Opt{login("lockstep")}
		o.Sources["m"] = Source{
			Bootstrap: src.ListenAddrs(), TLS: func(string) *tls.Config { return trust },
			ClientOptions: []kgo.Opt{login("lockstep"), kgo.DialTLSConfig(trust)},
		}
	})
	client := func(opts ...kgo.Opt) func() string {
		cl, err := kgo.NewClient(append(opts, kgo.SeedBrokers("b1.kafka.test"),
			kgo.Dialer(func(ctx context.Context, _, addr string) (net.Conn, error) {
				host, _, _ := net.SplitHostPort(addr)
				return (&tls.Dialer{Config: &tls.Config{RootCAs: ca.Pool, ServerName: host}}).DialContext(ctx, "tcp", r.p.Addr().String())
			}))...)
		require.NoError(t, err)
		t.Cleanup(cl.Close)
		return func() string {
			m, err := kmsg.NewPtrMetadataRequest().RequestWith(t.Context(), cl)
			if err != nil {
				return err.Error()
			}
			return *m.ClusterID
		}
	}
	both, old := client(login("both")), client(login("old"))
	require.Equal(t, "old", both())
	require.Equal(t, "old", old())
	require.Contains(t, client()(), "SASL", "a client without a login")
	r.switchTo(epoch.SideDestination, 0)
	require.Equal(t, "new", both())
	require.Contains(t, old(), "SASL_AUTHENTICATION_FAILED")
}

func TestFrontOffersTransactionsThatBothSidesSpeakW5(t *testing.T) {
	proxytest.LeakCheck(t)
	for want, old := range map[bool][]kfake.Opt{true: nil, false: {kfake.MaxVersions(kversion.V3_7_0())}} {
		r := frontBetween(t, fakeCluster(t, "old", 1, old...).ListenAddrs(), fakeCluster(t, "new", 1).ListenAddrs(), nil)
		r.switchTo(epoch.SideDestination, 0)
		require.NoError(t, r.SetSource(Source{Bootstrap: []string{"127.0.0.1:1"}, ClientOptions: noOwnClient()}))
		a := factAsk[*kmsg.ApiVersionsResponse](r.broker(0), &kmsg.ApiVersionsRequest{
			Version:               3,
			ClientSoftwareName:    "test",
			ClientSoftwareVersion: "1",
		})
		require.Zero(t, a.ErrorCode)
		require.Equal(t, want, slices.ContainsFunc(a.FinalizedFeatures, isTransactionsV2))
	}
}
