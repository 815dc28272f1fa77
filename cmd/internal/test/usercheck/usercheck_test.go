package usercheck_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
	"github.com/lockstep-kafka/lockstep/internal/logins/usercheck"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
)

const passing, swapping = epoch.SideSource, epoch.SideDestination

// rig describes two clusters, of which the second swaps. Every password is "pw".
type rig struct {
	usercheck.Options
	addrs                     [2]string
	listenerKeys, clusterKeys string
	entries                   []string
	seen                      []needs.Login
	tokens                    [2]atomic.Int64 // that each cluster has got
}

func (r *rig) enter(name, sasl string) {
	r.entries = append(r.entries, fmt.Sprintf("  - {client: {username: %s, password_file: pw}, at: {new: {%s}}}", name, sasl))
}

func key(name string) string {
	return "sasl: {mechanism: PLAIN, password_file: pw, username: " + name + "}"
}

func (r *rig) prover(t testing.TB) *usercheck.Checker {
	dir := t.TempDir()
	tlstest.Write(t, filepath.Join(dir, "pw"), []byte("pw"))
	for i, part := range slices.Collect(slices.Chunk(r.entries, 500)) {
		tlstest.Write(t, filepath.Join(dir, fmt.Sprint("users", i)), []byte("users:\n"+strings.Join(part, "\n")))
	}
	var err error
	r.Config, err = config.Parse(fmt.Appendf(nil, `
listeners: [{address: "127.0.0.1:9092", broker_ports: 9100-9101%s}]
clusters: [{name: old, bootstrap: [%q]}, {name: new, bootstrap: [%q], client_logins: swap%s}]
mirrors: [{name: m, topics: {include: [t]}}]
users_file: %s/users*`, r.listenerKeys, r.addrs[0], r.addrs[1], r.clusterKeys, dir))
	require.NoError(t, err)
	r.Users, err = users.Open(r.Config)
	require.NoError(t, err)
	r.Seen = func(now time.Time) []needs.Observations {
		var s needs.Observations
		for _, l := range r.seen {
			s.Rows = append(s.Rows, needs.Row{Key: needs.Key{Need: needs.Need{Kind: needs.LogsIn, Login: l}}, Last: now})
		}
		return []needs.Observations{s}
	}
	p, err := usercheck.New(r.Options)
	require.NoError(t, err)
	return p
}

// inWorld gives both clusters two brokers on one host, and these PLAIN users.
func inWorld(t *testing.T, names []string, f func(*world.World, *rig, [2]*world.Cluster)) {
	world.Run(t, world.Options{}, func(w *world.World) {
		var opts []kfake.Opt
		for _, name := range names {
			opts = append(opts, kfake.EnableSASL(), kfake.Superuser("PLAIN", name, "pw"))
		}
		host := w.Net.Host("new", "lockstep")
		r := &rig{}
		clusters := [2]*world.Cluster{}
		for i, name := range []string{"old", "new"} {
			c := w.Cluster(world.ClusterOptions{ID: name, Site: name, IP: fmt.Sprintf("127.0.%d.1", i+1), Brokers: 2, Fake: opts})
			c.ControlKey(kmsg.SASLAuthenticate.Int16(), func(kmsg.Request) (kmsg.Response, error, bool) {
				r.tokens[i].Add(1)
				return nil, nil, false
			})
			clusters[i], r.addrs[i], r.Own[i], r.Dial = c, c.Addr(0), w.Client(host, c.Addr(0)), host.DialContext
		}
		f(w, r, clusters)
	})
}

func start(ctx context.Context, p *usercheck.Checker) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() { _ = p.Run(ctx) })
	return func() { cancel(); wg.Wait() }
}

type states = map[needs.State]int

func statesAt(p *needs.LoginReport, side epoch.Side) states {
	all := states{}
	for _, o := range p.Outcomes {
		if o.Side == side {
			all[o.State] += o.Count
		}
	}
	return all
}

func TestTrialsKeepTheirPausesAndOutlastAnOutage(t *testing.T) {
	inWorld(t, []string{"app"}, func(w *world.World, r *rig, clusters [2]*world.Cluster) {
		r.enter("app", key("unknown"))
		r.seen = []needs.Login{{Mechanism: "PLAIN", User: "app"}}
		p := r.prover(w)
		defer start(w.Context(), p)()
		time.Sleep(61 * time.Minute)
		require.EqualValues(w, 2, r.tokens[passing].Load())
		require.EqualValues(w, 14, r.tokens[swapping].Load(), "at minutes 0, 1, 3 and 7, and then at every fifth")

		clusters[passing].Down()
		clusters[swapping].Down()
		asked := time.Now()
		p.Recheck(asked)
		time.Sleep(time.Minute)
		require.Equal(w, asked, p.Report().Asked)
		require.Equal(w, states{needs.Accepted: 1}, statesAt(p.Report(), passing))
		require.Equal(w, states{needs.Failed: 1}, statesAt(p.Report(), swapping))
	})
}

func TestAnEarlierSuccessDoesNotAnswerARequest(t *testing.T) {
	inWorld(t, []string{"app"}, func(w *world.World, r *rig, _ [2]*world.Cluster) {
		r.enter("app", key("app"))
		r.seen = []needs.Login{{Mechanism: "PLAIN", User: "app"}}
		w.Net.SetLink("new", "old", simnet.Link{Delay: time.Second / 2})
		p := r.prover(w)
		defer start(w.Context(), p)()
		for range 2 {
			time.Sleep(time.Minute)
			require.Equal(w, states{needs.Accepted: 1}, statesAt(p.Report(), passing))
			p.Recheck(time.Now())
			time.Sleep(2 * time.Second)
			require.Equal(w, states{needs.Pending: 1}, statesAt(p.Report(), passing))
		}
	})
}

func TestADeadClusterHoldsNoneOfManyUsersUp(t *testing.T) {
	names := make([]string, 10_000)
	for i := range names {
		names[i] = fmt.Sprint("user", i)
	}
	inWorld(t, names, func(w *world.World, r *rig, _ [2]*world.Cluster) {
		w.Net.SetLink("new", "old", simnet.Link{Down: true})
		for _, name := range names {
			r.enter(name, key(name))
		}
		ctx, cancel := context.WithTimeout(w.Context(), 10*time.Second)
		defer cancel()
		proof := r.prover(w).Once(ctx)
		require.Equal(w, states{needs.Pending: len(names)}, statesAt(proof, passing))
		require.Equal(w, states{needs.Accepted: len(names)}, statesAt(proof, swapping))
	})
}

func TestAPasswordThatComesWithTLSGoesNowhereWithout(t *testing.T) {
	inWorld(t, []string{"app"}, func(w *world.World, r *rig, _ [2]*world.Cluster) {
		r.listenerKeys = ", tls: {enabled: true, cert_file: c, key_file: k}"
		r.seen = []needs.Login{{Mechanism: "PLAIN", User: "app"}}
		r.enter("app", key("app"))
		r.enter("unseen", key("unseen"))
		require.Equal(w, states{needs.Unsafe: 2}, statesAt(r.prover(w).Once(w.Context()), passing))
		require.Zero(w, r.tokens[passing].Load())
	})
}

func TestAnAccountWithoutALoginNeedsAnAnswer(t *testing.T) {
	for want, names := range map[needs.State][]string{needs.Accepted: nil, needs.Failed: {"somebody"}} {
		inWorld(t, names, func(w *world.World, r *rig, _ [2]*world.Cluster) {
			r.enter("app", "")
			require.Equal(w, states{want: 1}, statesAt(r.prover(w).Once(w.Context()), swapping))
		})
	}
}

func TestAPortFailsOnlyWhileItsClusterAnswers(t *testing.T) {
	inWorld(t, nil, func(w *world.World, r *rig, clusters [2]*world.Cluster) {
		r.listenerKeys = ", at: {old: {port: 9092}, new: {port: 9092}}"
		r.enter("app", "")
		clusters[passing].Down()
		ports := r.prover(w).Once(w.Context()).Ports
		require.Equal(w, needs.Pending, ports[passing].State)
		require.Equal(w, needs.Port{
			Side:   swapping,
			Number: 9092,
			State:  needs.Failed,
			Why:    "brokers 0 and 1 share a host",
		}, ports[swapping])
	})
}

// onLoopback has only the cluster that swaps.
func onLoopback(t *testing.T, opts ...kfake.Opt) (*rig, *kfake.Cluster) {
	c, err := kfake.NewCluster(append(opts, kfake.NumBrokers(1))...)
	require.NoError(t, err)
	t.Cleanup(c.Close)
	return &rig{
		addrs:   [2]string{"never-dialled.invalid:9092", c.ListenAddrs()[0]},
		Options: usercheck.Options{Dial: new(net.Dialer).DialContext, Own: [2]*kgo.Client{1: {}}},
	}, c
}

func TestATrialShowsTheClientsCertificateAndNeverLocksteps(t *testing.T) {
	ca, dir := tlstest.NewCA(t), t.TempDir()
	r, _ := onLoopback(t, kfake.TLS(&tls.Config{
		Certificates: []tls.Certificate{ca.Certificate(t, "broker", "127.0.0.1")},
		ClientCAs:    ca.Pool,
		ClientAuth:   tls.RequireAndVerifyClientCert,
	}))
	caCert, caKey := ca.OwnFiles(t, dir, "ca")
	files := func(name string) string {
		cert, key := ca.Files(t, dir, name, name)
		return fmt.Sprintf("cert_file: %q, key_file: %q", cert, key)
	}
	r.clusterKeys = fmt.Sprintf(", tls: {enabled: true, ca_file: %q, %s}", caCert, files("lockstep"))
	r.enter("app", "")
	identity := fmt.Sprintf(", tls: {enabled: true, %s, client_auth: required, client_ca_file: c}, client_identity: {ca_cert_file: %q, ca_key_file: %q}",
		files("front"), caCert, caKey)
	for keys, want := range map[string]needs.State{
		"": needs.Failed,
		", broker_certificate: {" + files("clients") + "}": needs.Accepted,
		identity: needs.Accepted,
	} {
		r.listenerKeys = keys
		p := r.prover(t)
		t.Cleanup(start(t.Context(), p))
		require.Eventually(t, func() bool { return statesAt(p.Report(), swapping)[needs.Pending] == 0 }, time.Minute, 10*time.Millisecond)
		require.Equal(t, states{want: 1}, statesAt(p.Report(), swapping), keys)
	}
}

func TestAHangingTokenEndpointHoldsNoOtherTrialUp(t *testing.T) {
	r, c := onLoopback(t, kfake.EnableSASL(), kfake.Superuser("PLAIN", "app", "pw"))
	c.ControlKey(kmsg.SASLHandshake.Int16(), func(q kmsg.Request) (kmsg.Response, error, bool) {
		c.KeepControl()
		return q.ResponseKind(), nil, q.(*kmsg.SASLHandshakeRequest).Mechanism == "OAUTHBEARER"
	})
	mute, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer mute.Close()
	const hanging = 1000 // more than get their turn within the minute below
	for i := range hanging {
		r.enter(fmt.Sprint("user", i),
			fmt.Sprintf(`sasl: {mechanism: OAUTHBEARER, oauth: {token_url: "http://%s", client_id: c%d, client_secret_file: pw}}`,
				mute.Addr(), i))
	}
	r.enter("app", key("app"))
	p := r.prover(t)
	defer start(t.Context(), p)()
	require.Eventually(t, func() bool { return statesAt(p.Report(), swapping)[needs.Accepted] == 1 }, time.Minute, 10*time.Millisecond)
	require.Greater(t, statesAt(p.Report(), swapping)[needs.Pending], hanging/2)
}
