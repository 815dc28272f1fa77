package mirror

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

func TestLedgerPartitionsTakeTurnsAtCheckpoints(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		const parts = 30
		src, dst := fakeCluster(t, kfake.SeedTopics(parts, "t")), fakeCluster(t)
		require.NoError(t, ledger.EnsureTopic(t.Context(), kadm.NewClient(fakeClient(t, dst)), 0))
		x := startManaged(t, src, dst, "t")
		cl := fakeClient(t, src, kgo.RecordPartitioner(kgo.ManualPartitioner()))
		x.reaches(t, "t", epoch.StateMirroring)
		time.Sleep(2 * checkpointEvery)
		for p := range int32(parts) {
			cl.Produce(t.Context(), &kgo.Record{Topic: "t", Partition: p}, nil)
		}
		require.NoError(t, cl.Flush(t.Context()))

		saved := map[int32]bool{}
		for range 2 * checkpointEvery / time.Millisecond { // a checkpoint may be no older (M22)
			time.Sleep(time.Millisecond)
			written := map[int32]bool{}
			x.view.EachOf("t", func(p *ledger.Partition) {
				if !saved[p.Partition] && p.Checkpoint != nil && p.Checkpoint.Position == 1 {
					saved[p.Partition], written[p.LedgerPartition] = true, true
				}
			})
			if len(written) > 0 {
				require.Len(t, written, 1)
				require.Empty(t, x.m.mirrors[0].engine.Audit(), "a checkpoint that waits for its turn is not forgotten")
			}
		}
		require.Len(t, saved, parts)
	})
}
