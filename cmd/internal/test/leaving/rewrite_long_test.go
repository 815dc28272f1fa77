//go:build long

//test:part detach

package leaving

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/detach"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// pace counts the Produce requests of a copy, and how many of them were sent before an earlier one's response.
type pace struct {
	on                  atomic.Bool
	sent, open, overlap atomic.Int64
}

func (p *pace) OnBrokerWrite(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	if key == int16(kmsg.Produce) && p.on.Load() {
		p.sent.Add(1)
		if p.open.Add(1) > 1 {
			p.overlap.Add(1)
		}
	}
}

func (p *pace) OnBrokerRead(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	if key == int16(kmsg.Produce) && p.on.Load() {
		p.open.Add(-1)
	}
}

// Small neighbours become one batch, and batches between holes don't wait for each other.
func TestRewriteOfSmallBatches(t *testing.T) {
	const dense, holed, records = "small-dense", "small-holed", 10_000
	ctx, s := newSite(t, "small-.*")
	s.create(ctx, dense)
	require.NoError(t, content.CreateTopic(ctx, s.source, holed, 1, map[string]string{
		"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0",
	}))
	var kvs []string
	for i := range records {
		kvs = append(kvs, fmt.Sprintf("%d=%d", i, i), "gone=") // the cleaner leaves a hole after each record
	}
	_, err := content.Produce(ctx, s.source, holed, 0, content.BatchOf(0, time.Now().UnixMilli()-1000, 0, kvs...))
	require.NoError(t, err)
	s.until(ctx, "the source is compacted", func() bool {
		s.write(ctx, s.source, holed, records, records+1)
		return s.dump(ctx, s.source, holed)[1].Offset == 2
	})
	s.migrateAsBefore(ctx, dense, holed)
	cl := s.client(s.broker, kgo.ProducerBatchMaxBytes(512), kgo.ProducerBatchCompression(kgo.NoCompression()))
	var small []*kgo.Record
	for range records {
		small = append(small, &kgo.Record{Topic: dense, Value: make([]byte, 250)}) // one in each batch
	}
	require.NoError(t, cl.ProduceSync(ctx, small...).FirstErr())
	shown := map[string][]oracle.Rec{dense: s.dump(ctx, s.proxy, dense), holed: s.dump(ctx, s.proxy, holed)}
	s.l.Stop()

	paces := map[string]*pace{dense: {}, holed: {}}
	for topic, p := range paces {
		var began time.Time
		require.NoError(t, s.run(ctx, detach.Options{Destination: []kgo.Opt{kgo.WithHooks(p)}, Progress: func(step string) {
			p.on.Store(strings.HasSuffix(step, "copying"))
			if p.on.Load() {
				began = time.Now()
			} else if strings.HasSuffix(step, "comparing the copy") {
				t.Logf("%s: %d requests in %v", topic, p.sent.Load(), time.Since(began))
			}
		}}, false, topic))
		require.Empty(t, oracle.Diff(contents(shown[topic]), contents(s.dump(ctx, s.broker, topic))), topic)
	}
	require.Less(t, paces[dense].sent.Load(), int64(records/100))
	require.Greater(t, paces[holed].overlap.Load(), int64(0))

	require.NoError(t, s.run(ctx, detach.Options{}, true, dense, holed))
	s.l.Launch()
	for topic, want := range shown {
		require.Empty(t, oracle.Diff(want, s.dump(ctx, s.proxy, topic)), topic)
	}
}
