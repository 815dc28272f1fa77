//go:build long

//test:part brokers

package e2e_test

import (
	"context"
	"math/rand/v2"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/network/tcpwindow"
	"github.com/lockstep-kafka/lockstep/internal/test/relay"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// TestFaultsDuringRanges lets each fault happen while several ranges of one partition are on their way from real brokers (M33).
func TestFaultsDuringRanges(t *testing.T) {
	ctx := withTimeout(t, 10*time.Minute)
	src := startFarSource(ctx, t)
	putAll(ctx, t, src.Cluster, 0, "a", 1)
	l := e2e.Start(t, &binary, e2e.Setup{
		Source: src.Cluster, SourceBootstrap: src.bootstrap, Destination: destination(t, 1),
		Include: []string{uleTopic}, Mirror: []string{"unclean_leader_election: true"},
	})
	same := func() {
		l.WaitTruncated(ctx, uleTopic, 1)
		l.Verify(ctx, uleTopic)
	}
	leads := func(broker int32, inSync int) {
		require.NoError(t, content.WaitLeader(ctx, src.Bootstrap(), uleTopic, 0, func(p oracle.Partition) bool {
			return p.Leader == broker && len(p.ISR) == inSync
		}))
	}
	same()

	src.duringRanges(ctx, "the instance is killed", l.Kill9)
	l.Launch()
	same()

	src.duringRanges(ctx, "the leader dies", func() {
		require.NoError(t, src.Kill(1))
		leads(2, 1)
	})
	same()

	src.duringRanges(ctx, "an unclean election puts other records at the same offsets", func() {
		unclean(ctx, t, src.Cluster, 2, 1)
		src.fill(ctx)
	})
	same()
	require.Contains(t, l.Log(), "ULE_RECOVERY")
	require.NoError(t, src.StartBroker(ctx, 2))
	leads(1, 2)

	var want []oracle.Rec
	src.duringRanges(ctx, "a switch begins", func() { want = l.SourceRecs(ctx, uleTopic, 0) })
	// the delayed responses have spoiled its estimate
	l.Verb(ctx, nil, "switch", "--to", e2e.Standby, "--max-pause", "60s", "--force")
	got, err := oracle.Dump(ctx, l.Bootstrap(), uleTopic, 0, oracle.ReadCommitted)
	require.NoError(t, err)
	require.Empty(t, oracle.Diff(want, got))
}

// farSource is like uleSource, but Lockstep gets its responses as slowly as through a TCP window of the default size.
type farSource struct {
	*testkafka.Cluster
	t         *testing.T
	bootstrap string
	random    *rand.ChaCha8

	large atomic.Int32 // the responses with many records that are on their way
	armed atomic.Bool  // they will be held as soon as there are several, which with one partition takes ranges
	held  atomic.Bool
}

func startFarSource(ctx context.Context, t *testing.T) *farSource {
	t.Helper()
	o := testkafka.Options{Name: "source", Brokers: 3, Props: map[string]string{"auto.leader.rebalance.enable": "false"}}
	ports, err := testkafka.ReservePorts(2 * o.Brokers)
	require.NoError(t, err)
	t.Cleanup(ports.Release)
	s := &farSource{t: t, random: rand.NewChaCha8([32]byte{})}
	carry := func(client, broker net.Conn) {
		relay.Frames(client, broker, func(f []byte) []byte { return f }, func(f []byte) []byte { s.delay(t.Context(), len(f)); return f })
	}
	for i := range o.Brokers {
		far := testkafka.Listener{Name: "FAR", Broker: i + 1, Listen: ports.Addr(2 * i), Advertised: ports.Addr(2*i + 1)}
		o.Listeners = append(o.Listeners, far)
		s.bootstrap, err = (&relay.Relay{Carry: carry}).Listen(t, far.Advertised, far.Listen) // the last broker never dies
		require.NoError(t, err)
	}
	s.Cluster = testkafka.Start(t, o)
	uncleanTopic(ctx, t, s.Cluster)
	return s
}

func (s *farSource) delay(ctx context.Context, bytes int) {
	const roundTrip, several = 60 * time.Millisecond, 6
	if bytes > 32<<10 {
		defer s.large.Add(-1)
		if s.large.Add(1) >= several && s.armed.Swap(false) {
			s.held.Store(true)
		}
		for s.held.Load() && ctx.Err() == nil {
			backoff.Sleep(ctx, roundTrip)
		}
	}
	backoff.Sleep(ctx, roundTrip*time.Duration(1+bytes/tcpwindow.Stock))
}

// duringRanges writes a backlog, and calls do while responses to its ranges are delayed.
func (s *farSource) duringRanges(ctx context.Context, what string, do func()) {
	s.t.Helper()
	s.held.Store(true)
	s.fill(ctx)
	s.held.Store(false)
	s.armed.Store(true)
	until(ctx, s.t, "ranges before "+what, s.held.Load)
	s.t.Log(what)
	do()
	s.held.Store(false)
}

// fill writes 32 MiB.
func (s *farSource) fill(ctx context.Context) {
	s.t.Helper()
	cl, err := kgo.NewClient(kgo.SeedBrokers(s.Seeds()...), kgo.DefaultProduceTopic(uleTopic), kgo.ProducerBatchMaxBytes(16<<10))
	require.NoError(s.t, err)
	defer cl.Close()
	records := make([]*kgo.Record, 32<<10)
	for i := range records {
		records[i] = kgo.SliceRecord(make([]byte, 1<<10))
		_, _ = s.random.Read(records[i].Value) // it never fails
	}
	require.NoError(s.t, cl.ProduceSync(ctx, records...).FirstErr())
}
