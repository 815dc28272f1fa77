//go:build stories

package statuspage_test

import (
	"context"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/app"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// site is a whole Lockstep between two in-process clusters. Its tokens are "act" and "look".
type site struct {
	url, proxy, destination string
	source                  *kfake.Cluster
	client                  *kgo.Client // of the source
	topics                  []string
	end                     func()
}

// newSite mirrors topics of 25 partitions each. waves are entries of the mirror's key.
func newSite(t *testing.T, topics int, front bool, waves ...string) *site {
	s := &site{}
	for i := range topics {
		kinds := []string{"orders", "payments", "shipments", "invoices", "clicks", "stock", "customers", "refunds"}
		s.topics = append(s.topics, fmt.Sprintf("shop%02d.%s", i/len(kinds), kinds[i%len(kinds)]))
	}
	cluster := func(opts ...kfake.Opt) *kfake.Cluster {
		return fakekafka.WithoutAuthorizer(fakekafka.Start(t, append(opts, kfake.NumBrokers(1))...))
	}
	s.source = cluster(kfake.ClusterID("source"), kfake.SeedTopics(25, s.topics...))
	s.destination = cluster(kfake.ClusterID("destination")).ListenAddrs()[0]
	ports, err := testkafka.ReservePorts(12)
	require.NoError(t, err)
	t.Cleanup(ports.Release)
	token := func(word string) string {
		path := filepath.Join(t.TempDir(), word)
		require.NoError(t, os.WriteFile(path, []byte(word), 0o600))
		return path
	}
	c, err := config.Parse(fmt.Appendf(nil, `
listeners: [{address: %q, broker_ports: "%d-%d"%s}]
destination: {bootstrap: [%q]}
mirrors: [{name: dc1, source: {bootstrap: [%q]}, topics: {include: ["shop.*"]}, metadata_refresh: %ds, waves: [%s]}]
admin: {address: %q, token_file: %q, read_token_file: %q}
instance: {id: lockstep-1}
limits: {drain_timeout: 100ms}
`, ports.Addr(0), ports.First+2, ports.First+11, map[bool]string{true: ", cutover: dc1"}[front],
		s.destination, s.source.ListenAddrs()[0], topics, strings.Join(waves, ", "), ports.Addr(1), token("act"), token("look")))
	require.NoError(t, err)
	s.client, err = kgo.NewClient(kgo.SeedBrokers(s.source.ListenAddrs()...), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.DisableIdempotentWrite())
	require.NoError(t, err)
	t.Cleanup(s.client.Close)

	ctx, cancel := context.WithCancel(t.Context())
	ready, done := make(chan struct{}), make(chan error, 1)
	go func() { done <- app.Run(ctx, c, app.Options{LogTo: io.Discard, Ready: ready}) }()
	select {
	case <-ready:
	case err := <-done:
		t.Fatal(err)
	}
	s.proxy = ports.Addr(0)
	s.url = "http://" + ports.Addr(1) + "/"
	s.end = sync.OnceFunc(func() { cancel(); require.NoError(t, <-done) })
	t.Cleanup(s.end)
	return s
}

func (s *site) write(ctx context.Context, topic string, partition int32, n int) error {
	records := make([]*kgo.Record, n)
	for i := range records {
		records[i] = &kgo.Record{Topic: topic, Partition: partition, Value: make([]byte, 250)}
	}
	return s.client.ProduceSync(ctx, records...).FirstErr()
}

func (s *site) commit(t *testing.T, group, topic string, partition int32, at int64) {
	var offsets kadm.Offsets
	offsets.AddOffset(topic, partition, at, -1)
	require.NoError(t, kadm.NewClient(s.client).CommitAllOffsets(t.Context(), group, offsets))
}

func (s *site) storeDrill(t *testing.T, r ledger.DrillResult) {
	cl, err := kgo.NewClient(kgo.SeedBrokers(s.destination), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	require.NoError(t, err)
	defer cl.Close()
	n := ledger.DrillResultNote.New(r.Mirror, r)
	key, err := ledger.ParseKey([]byte(n.Key()))
	require.NoError(t, err)
	value, err := n.Encode()
	require.NoError(t, err)
	require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{
		Topic:     ledger.Topic,
		Partition: key.LedgerPartition(),
		Key:       []byte(n.Key()),
		Value:     value,
	}).FirstErr())
}

// traffic writes to the first topics at a rate that rises and falls, until end is called.
func (s *site) traffic(t *testing.T) (end func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			n := (60 + 30*math.Sin(float64(i)/50)) * float64(1+i%8)
			if err := s.write(ctx, s.topics[i%8%len(s.topics)], 0, int(n)); err != nil && ctx.Err() == nil {
				t.Error(err)
			}
			time.Sleep(200 * time.Millisecond)
		}
	})
	end = func() { cancel(); wg.Wait() }
	t.Cleanup(end)
	return end
}
