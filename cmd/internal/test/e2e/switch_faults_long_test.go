//go:build long

//test:part switch-faults

package e2e_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	adminapi "github.com/lockstep-kafka/lockstep/internal/control/admin"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// counting writes 0, 1, 2 … to partition 0 of a topic with one idempotent producer, which is never restarted.
type counting struct {
	topic string
	acked atomic.Int64
	err   atomic.Pointer[error]
	stop  func()
}

func startCounting(ctx context.Context, t *testing.T, topic string, seeds ...string) *counting {
	t.Helper()
	cl, err := kgo.NewClient(kgo.SeedBrokers(seeds...),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.MetadataMinAge(250*time.Millisecond))
	require.NoError(t, err)
	c := &counting{topic: topic}
	var over atomic.Bool
	var wg sync.WaitGroup
	wg.Go(func() {
		for ; !over.Load(); time.Sleep(50 * time.Millisecond) {
			r := &kgo.Record{Topic: topic, Value: strconv.AppendInt(nil, c.acked.Load(), 10)}
			if err := cl.ProduceSync(ctx, r).FirstErr(); err != nil {
				c.err.Store(&err)
				return
			}
			c.acked.Add(1)
		}
	})
	c.stop = func() { over.Store(true); wg.Wait() }
	t.Cleanup(func() { cl.Close(); c.stop() })
	return c
}

// goesOn waits for more acknowledgements.
func (c *counting) goesOn(t *testing.T) {
	t.Helper()
	want := c.acked.Load() + 5
	require.Eventually(t, func() bool {
		return c.acked.Load() >= want || c.err.Load() != nil
	}, 2*time.Minute, 20*time.Millisecond, "the producer is stuck")
	if err := c.err.Load(); err != nil {
		t.Fatalf("the producer failed: %v", *err)
	}
}

// exact ends the producer and checks that an address shows each of its records once, in order.
func (c *counting) exact(ctx context.Context, t *testing.T, bootstrap string) {
	t.Helper()
	c.goesOn(t)
	c.stop()
	recs, err := oracle.Dump(ctx, bootstrap, c.topic, 0, oracle.ReadCommitted)
	require.NoError(t, err)
	for n, r := range recs {
		require.Equal(t, strconv.Itoa(n), string(r.Value), "offset %d", r.Offset)
	}
	require.EqualValues(t, c.acked.Load(), len(recs))
}

// refusingHeldOnce relays to a peer's admin API, and returns its own address. It keeps the first attempt in HELD long
// enough for other mirrors to react, and then makes it fail.
func refusingHeldOnce(t *testing.T, peer string) string {
	t.Helper()
	to, err := url.Parse(peer)
	require.NoError(t, err)
	relay := httputil.NewSingleHostReverseProxy(to)
	var refused atomic.Bool
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if bytes.Contains(body, []byte(`"step":3`)) && !refused.Swap(true) {
			time.Sleep(3 * time.Second)
			http.Error(w, "not this time", http.StatusBadGateway)
			return
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		relay.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

// W13: a hanging transaction keeps the source's stable offset from moving. W15: another mirror of the same instance,
// and a mirror of the switched mirror, notice neither an attempt that is given up nor the switch.
func TestW13W15SwitchBesideOthers(t *testing.T) {
	const topic, other = "beside-switched", "beside-other"
	ctx := withTimeout(t, 3*time.Minute)
	src := testkafka.Start(t, testkafka.Options{Name: "old"})
	for _, name := range []string{topic, other} {
		require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), name, 1, nil))
	}
	b := e2e.NewSide(t, &binary, e2e.TwoInstallations, "b", destination(t, 1))
	c := e2e.NewSide(t, &binary, e2e.TwoInstallations, "c", destination(t, 1))
	b.AddFront("dc1")
	a := e2e.NewSide(t, &binary, e2e.TwoInstallations, "a", src)
	a.AddMirror("dc1", b.Bootstrap(), []string{topic})
	b.AddMirror("dc1", a.Bootstrap(), []string{topic}, fmt.Sprintf("source_admin: {address: %q}", refusingHeldOnce(t, a.Admin())))
	b.AddMirror("other", a.Bootstrap(), []string{other})
	c.AddMirror("chain", b.Bootstrap(), []string{topic})
	a.Up()
	b.Up()
	c.Up()
	c.WaitState(ctx, topic, 1, "MIRRORING")
	moved := startCounting(ctx, t, topic, b.Front())
	stays := startCounting(ctx, t, other, src.Seeds()...)
	moved.goesOn(t)
	_, _, _, err := content.HangTransaction(ctx, src.Bootstrap(), topic, 0, "beside-hangs")
	require.NoError(t, err)
	moved.goesOn(t)

	b.WaitSwitchable(ctx)
	out, code := b.TrySwitch(ctx, "--abort-transactions")
	require.Equal(t, 1, code)
	require.Contains(t, out, "not this time")
	require.Empty(t, a.Describe(ctx, topic), "the peer has begun a failback")
	moved.goesOn(t)
	out = b.Switch(ctx, "--abort-transactions")
	require.Contains(t, out, "Open transactions that their producers must repeat: 1.")
	require.NotContains(t, out, "Nothing is missing")
	moved.exact(ctx, t, b.Front())
	require.NotContains(t, c.Log(), "FAILED")
	a.RequireSame(ctx, a.Bootstrap(), b.Bootstrap(), topic, 0)
	c.RequireSame(ctx, c.Bootstrap(), b.Bootstrap(), topic, 0)
	stays.exact(ctx, t, src.Bootstrap())
	b.RequireSame(ctx, b.Bootstrap(), src.Bootstrap(), other, 0)
}

// The driver, or another instance at either site, is killed or frozen when an attempt has reached a step, or the leader changes
// on the cluster that clients leave. The attempt may end either way. The producer must go on, the next switch must work,
// and both clusters must end with each acknowledged record once.
func TestW12W13SwitchWithFaults(t *testing.T) {
	const topic, partitions = "faults", 6
	ctx := withTimeout(t, 10*time.Minute)
	props := map[string]string{"group.min.session.timeout.ms": "1000"} // for the instances' session of 4 s
	old := testkafka.Start(t, testkafka.Options{Name: "old", Brokers: 2, Props: props})
	dst := testkafka.Start(t, testkafka.Options{Name: "new", Brokers: 2, Props: props})
	require.NoError(t, content.CreateTopic(ctx, old.Bootstrap(), topic, partitions, nil))
	f := e2e.PrepareFleet(t, &binary, e2e.Setup{Source: old, Destination: dst, Include: []string{topic}, SessionTimeout: "4s"}, 3)
	for i, site := range []string{e2e.Standby, e2e.Standby, e2e.Primary} {
		f[i].Reconfigure(func(s *e2e.Setup) { s.Site = site })
		f[i].Launch()
	}
	producer := startCounting(ctx, t, topic, f[0].Front(), f[1].Front())
	producer.goesOn(t)
	api, err := adminapi.NewClient(network.OS{}, f[0].Admin(), "")
	require.NoError(t, err)
	clusters := map[string]*testkafka.Cluster{e2e.Primary: old, e2e.Standby: dst}
	from := e2e.Primary
	to := e2e.Standby
	var last switchover.Report
	await := func(done func() bool) {
		require.Eventually(t, func() bool {
			last = switchover.Report{}
			return api.Get(ctx, switchover.PathSwitch, url.Values{"mirror": {"dc1"}, "to": {to}},
				&last) == nil && (last.Outcome != switchover.Running || done())
		}, time.Minute, time.Millisecond)
	}
	ended := func() {
		await(func() bool { return false })
		if last.Outcome == switchover.Switched {
			from, to = to, from
		}
	}
	const limit = 4 * time.Second
	freeze := func(l *e2e.Lockstep) func() {
		return func() { l.Pause(); time.Sleep(limit + 2*time.Second); l.Continue() }
	}
	elect := func() { require.NoError(t, content.BumpEpoch(ctx, clusters[from], topic)) }
	// The report lists the steps that are done. After two the fence stands, and after seven only "point" is left.
	for _, steps := range []int{0, 1, 2, 4, 7} {
		for _, fault := range []struct {
			name string
			run  func()
		}{
			{"the driver is killed", f[0].Restart},
			{"the driver is frozen", freeze(f[0])},
			{"an instance is killed", f[1].Restart},
			{"an instance is frozen", freeze(f[1])},
			{"the primary's instance is killed", f[2].Restart},
			{"the primary's instance is frozen", freeze(f[2])},
			{"the leader changes", elect},
		} {
			for began := (switchover.Report{Outcome: switchover.Refused}); began.Outcome == switchover.Refused; {
				f[0].WaitSwitchable(ctx, "--to", to)
				req := switchover.Request{Mirror: "dc1", To: to, MaxPauseMillis: limit.Milliseconds()}
				require.NoError(t, api.Post(ctx, switchover.PathSwitch, req, &began))
			}
			await(func() bool { return len(last.Steps) >= steps })
			at := last.State + " " + last.CurrentStep
			fault.run()
			ended()
			t.Logf("fault: %s at %s (to %s): %s %s", fault.name, at, last.To, last.Outcome, last.Why)
			producer.goesOn(t)
		}
		f[0].Switch(ctx, "--to", to)
		ended()
	}
	producer.exact(ctx, t, f[1].Front())
	f[2].RequireSame(ctx, f[2].ReadAddr(clusters[to]), f[2].Front(), topic, 0)
}
