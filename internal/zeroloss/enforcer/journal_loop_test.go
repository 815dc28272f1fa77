package enforcer

import (
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

// The journal loses a topic or a front only if a view that has been read to its end lacks it.
func TestTheJournalKeepsWhatACurrentViewHas(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		ctx, quiet := t.Context(), slog.New(slog.DiscardHandler)
		cluster := fakekafka.Start(t, kfake.NumBrokers(1))
		opts := fakekafka.Options(t, cluster.ListenAddrs())
		other := fakekafka.Client(t, cluster, kgo.RecordPartitioner(kgo.ManualPartitioner()))
		require.NoError(t, ledger.EnsureTopic(ctx, kadm.NewClient(other), 0))
		for key, entry := range map[string]interface{ Encode() ([]byte, error) }{
			ledger.PartitionKey("copied", 0): &ledger.PartitionState{
				Mirror:     "m",
				Topic:      "copied",
				State:      epoch.StateLogAlignment,
				StateEpoch: 1,
			},
			ledger.InstanceKey("back"): &ledger.Instance{ID: "back", Lease: time.Now().Add(time.Hour)},
		} {
			k, err := ledger.ParseKey([]byte(key))
			require.NoError(t, err)
			value, err := entry.Encode()
			require.NoError(t, err)
			require.NoError(t, other.ProduceSync(ctx, &kgo.Record{
				Topic:     ledger.Topic,
				Partition: k.LedgerPartition(),
				Key:       []byte(key),
				Value:     value,
			}).FirstErr())
		}
		view := ledger.NewView(ledger.ViewOptions{Client: opts, Logger: quiet})
		var running sync.WaitGroup
		t.Cleanup(running.Wait)
		running.Go(func() { time.Sleep(time.Second); _ = view.Run(ctx) }) // it has read nothing when the keeper asks
		k := &Enforcer{o: Options{Mirror: "m", Source: view, Destination: view}}

		topics, err := k.topicsWithoutCopy(ctx, []string{"copied", "deleted"})
		require.NoError(t, err)
		require.Equal(t, []string{"deleted"}, topics)
		now, err := view.Sync(ctx, time.Now())
		require.NoError(t, err)
		require.False(t, k.isUnregistered(now, now, "back"))
		require.True(t, k.isUnregistered(now, now, "gone"))
	})
}
