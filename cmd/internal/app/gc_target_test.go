package app

import (
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

func TestALargeMirrorHasATightHeapUnlessItObeysCommands(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		c := fakekafka.Start(t, kfake.NumBrokers(1), kfake.SeedTopics(ledger.Partitions, ledger.Topic))
		cl := fakekafka.Client(t, c, kgo.RecordPartitioner(kgo.ManualPartitioner()))
		view := ledger.NewView(ledger.ViewOptions{Client: fakekafka.Options(t, c.ListenAddrs()), Logger: slog.New(slog.DiscardHandler)})
		var percent atomic.Int64
		var running sync.WaitGroup
		t.Cleanup(running.Wait)
		running.Go(func() { _ = view.Run(t.Context()) })
		running.Go(func() { tuneGC(t.Context(), view, func(p int) { percent.Store(int64(p)) }) })
		write := func(partition int32, entry interface {
			Key() string
			Encode() ([]byte, error)
		},
		) {
			value, err := entry.Encode()
			require.NoError(t, err)
			cl.Produce(t.Context(), &kgo.Record{
				Topic:     ledger.Topic,
				Partition: ledger.PartitionOf("t", partition),
				Key:       []byte(entry.Key()),
				Value:     value,
			}, nil)
		}
		after := func(d time.Duration) int64 {
			require.NoError(t, cl.Flush(t.Context()))
			time.Sleep(d)
			return percent.Load()
		}
		for n := range int32(lowGCMinPartitions) {
			if n == lowGCMinPartitions-1 {
				require.Zero(t, after(2*time.Second), "a small mirror sets nothing")
			}
			write(n, &ledger.PartitionState{
				Mirror:     "m",
				Topic:      "t",
				Partition:  n,
				State:      epoch.StateLogAlignment,
				Desired:    epoch.StateMirroring,
				StateEpoch: 1,
			})
		}
		require.EqualValues(t, lowGCPercent, after(2*time.Second))
		write(0, &ledger.Command{Mirror: "m", Topic: "t", Desired: epoch.StateStopped, Seq: 1, At: time.Now()})
		require.EqualValues(t, defaultGCPercent, after(2*time.Second))
		require.EqualValues(t, lowGCPercent, after(defaultGCAfterCommand))
	})
}
