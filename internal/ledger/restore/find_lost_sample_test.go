package restore

import (
	"context"
	"math"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/network/tcpwindow"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// The search for stamped batches in a distant cluster with default settings is not limited by one connection's TCP window. It finds the one
// stamped partition even if the broker allows no further connections.
func TestSurveyFillsADistantLink(t *testing.T) {
	const partitions, batch, roundTrip = 128, tcpwindow.Stock, 100 * time.Millisecond
	const overOne = 2 * partitions * roundTrip // a find makes the search read twice
	for name, c := range map[string]struct {
		dials  int32
		within time.Duration
	}{"any number of connections": {math.MaxInt32, overOne / 4}, "five connections": {5, 2 * overOne}} {
		bubble.Sub(t, name, func(t *bubble.T) {
			fake := fakekafka.Start(t, kfake.NumBrokers(1), kfake.SeedTopics(partitions, "a-plain"), kfake.SeedTopics(8, "copy"))
			records := make([]*kgo.Record, partitions)
			for n := range records {
				records[n] = &kgo.Record{Topic: "a-plain", Partition: int32(n), Value: make([]byte, batch)}
			}
			near := fakekafka.Client(t, fake, kgo.RecordPartitioner(kgo.ManualPartitioner()),
				kgo.ProducerBatchCompression(kgo.NoCompression()))
			require.NoError(t, near.ProduceSync(t.Context(), records...).FirstErr())
			stamped := protocol.Batch(content.Batch(1, "key", "value"))
			require.NoError(t, stamped.WriteStamp(protocol.Stamp{V: 7}))
			_, err := content.Produce(t.Context(), fake.ListenAddrs()[0], "copy", 5, stamped)
			require.NoError(t, err)

			link := simnet.Link{Delay: roundTrip / 2, Window: tcpwindow.Stock}
			t.Net.SetLink("test", "far", link)
			t.Net.SetLink("far", "test", link)
			var dials atomic.Int32
			host := t.Net.Host("far", "lockstep")
			far := fakekafka.Client(t, fake, kgo.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
				if dials.Add(1) > c.dials {
					return nil, syscall.ECONNREFUSED
				}
				return host.DialContext(ctx, network, addr)
			}))
			// The client's own connection for fetches must be among those that are allowed.
			_, err = latestEntries(t.Context(), far, "copy")
			require.NoError(t, err)

			began := time.Now()
			lost, err := Lost(t.Context(), far, nil)
			require.NoError(t, err)
			require.Equal(t, []string{"copy"}, lost)
			require.Less(t, time.Since(began), c.within)
		})
	}
}
