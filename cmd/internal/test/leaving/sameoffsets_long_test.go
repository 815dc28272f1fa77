//go:build long

//test:part detach

package leaving

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// realClusters are not the shared ones, because status speaks of all topics in the ledger.
func realClusters(t *testing.T) Env {
	start := func(name string) *testkafka.Cluster {
		return testkafka.Start(t, testkafka.Options{Name: name, Props: kafka.DestinationOptions.Props})
	}
	return between(start("old"), start("new"))
}

func TestSameOffsetsOnKafka(t *testing.T) {
	on := realClusters(t)
	t.Run("clients", func(t *testing.T) { SameOffsets(t, on) })
	t.Run("records without a time", func(t *testing.T) { withoutATime(t, on) })
	t.Run("lag", func(t *testing.T) { LagAfterTheJump(t, on) })
	t.Run("recopy", func(t *testing.T) { OffsetsComeBack(t, on) })
}

// Brokers give a segment the age of its newest timestamp. Filler must not make records without one look old.
func withoutATime(t *testing.T, on Env) {
	const timeless, witness = "timeless-a", "timeless-witness"
	ctx, s, _ := newFilledMigration(t, on, timeless, 1)
	require.NoError(t, content.CreateTopic(ctx, s.source, timeless, 1, nil))
	for _, value := range []string{"deleted", "kept"} {
		_, err := content.Produce(ctx, s.source, timeless, 0, content.Batch(-1, "k", value))
		require.NoError(t, err)
	}
	require.NoError(t, content.DeleteRecords(ctx, s.source, timeless, 0, 1))
	s.migrate(ctx, timeless)

	require.NoError(t, content.CreateTopic(ctx, s.broker, witness, 1, map[string]string{"retention.ms": "1000"}))
	for range 2 {
		at, err := content.Produce(ctx, s.broker, witness, 0, content.Batch(1, "k", "old"))
		require.NoError(t, err)
		s.until(ctx, "retention has run", func() bool {
			starts, _ := s.adm.ListStartOffsets(ctx, witness)
			return starts[witness][0].Offset > at
		})
	}
	kept := s.dump(ctx, s.broker, timeless)
	require.Equal(t, []string{"kept"}, valuesOf(kept))
	require.EqualValues(t, 1, kept[0].Offset)
}
