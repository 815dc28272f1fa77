//go:build long && linux

//test:part transactions

package e2e_test

import (
	"fmt"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/bench/measure"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// T7: the first release, which has no transaction buffer, and today's code mirror the same traffic side by side. The test prints their
// ratios of CPU time and asserts those of bytes. Run it without the race detector.
func TestTransactionsCost(t *testing.T) {
	ctx, src := withTimeout(t, 4*time.Minute), sharedSource(t)
	loads := []struct {
		topic              string
		producers, records int // records of 1 KiB in each of a transaction's ten batches
		txns               bool
	}{{"cost-plain", 12, 10, false}, {"cost-one", 1, 10, true}, {"cost-twelve", 12, 1, true}, {"cost-twelve-bulk", 12, 50, true}}
	for _, load := range loads {
		require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), load.topic, 1, nil))
	}
	var both []*e2e.Lockstep
	for _, b := range []*e2e.Binary{e2e.BinaryAt(t, e2e.Release01), &binary} {
		both = append(both, e2e.Start(t, b, e2e.Setup{
			Older:       e2e.EarlierRelease,
			Source:      src,
			Destination: destination(t, 1),
			Include:     []string{"cost-.*"},
			Mirror:      []string{"groups:", "  enabled: false"},
		}))
	}
	used := func(topic string) (cpu, bytes [2]float64) {
		for _, l := range both {
			l.WaitPosition(ctx, topic, 0, end(ctx, t, src.Bootstrap(), topic))
		}
		for i, l := range both {
			u, err := measure.Process(l.Process().Pid())
			require.NoError(t, err)
			io, err := os.ReadFile(fmt.Sprintf("/proc/%d/io", l.Process().Pid()))
			require.NoError(t, err)
			var read, written float64
			_, err = fmt.Sscanf(string(io), "rchar: %f\nwchar: %f", &read, &written)
			require.NoError(t, err)
			cpu[i], bytes[i] = u.CPU.Seconds(), read+written
		}
		return cpu, bytes
	}
	for _, load := range loads {
		cpu0, bytes0 := used(load.topic)
		var wg sync.WaitGroup
		for i := range load.producers {
			opts := []kgo.Opt{kgo.ProducerBatchCompression(kgo.NoCompression())}
			if load.txns {
				opts = append(opts, kgo.TransactionalID(fmt.Sprint(load.topic, i)))
			}
			cl, value := manual(t, src.Bootstrap(), opts...), make([]byte, 1<<10)
			wg.Go(func() {
				for until := time.Now().Add(20 * time.Second); time.Now().Before(until) && !t.Failed(); {
					if load.txns {
						assert.NoError(t, cl.BeginTransaction())
					}
					for range 10 {
						batch := make([]*kgo.Record, load.records)
						for k := range batch {
							batch[k] = &kgo.Record{Topic: load.topic, Value: value}
						}
						assert.NoError(t, cl.ProduceSync(ctx, batch...).FirstErr())
						time.Sleep(10 * time.Millisecond)
					}
					if load.txns {
						assert.NoError(t, cl.EndTransaction(ctx, kgo.TryCommit))
					}
				}
			})
		}
		wg.Wait()
		require.NoError(t, content.WaitDecided(ctx, src.Bootstrap(), load.topic, 0))
		cpu, bytes := used(load.topic)
		ratio := (bytes[1] - bytes0[1]) / (bytes[0] - bytes0[0])
		t.Logf("%s: CPU %.2f times (%.2f s against %.2f s), bytes %.2f times of %.0f MB", load.topic,
			(cpu[1]-cpu0[1])/(cpu[0]-cpu0[0]), cpu[1]-cpu0[1], cpu[0]-cpu0[0], ratio, (bytes[0]-bytes0[0])/1e6)
		assert.Less(t, ratio, 1.1, load.topic)
	}
}
