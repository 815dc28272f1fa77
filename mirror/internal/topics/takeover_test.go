package topics

import (
	"maps"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

func TestAPartitionThatABrokerDoesNotListIsNotTakenForEmpty(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		r.emptyHere()
		producer := fakekafka.Client(t, r.here, kgo.RecordPartitioner(kgo.ManualPartitioner()))
		require.NoError(t, producer.ProduceSync(t.Context(), &kgo.Record{Topic: "t", Partition: 1}).FirstErr())
		have, err := ask.Topic(t.Context(), r.local.Client, "t")
		require.NoError(t, err)
		full, _, err := r.local.nonEmptyPartitions(t.Context(), have)
		require.NoError(t, err)
		require.Equal(t, map[int32]bool{1: true}, full)

		// Another broker has already reported a third partition.
		have.Partitions = maps.Clone(have.Partitions)
		have.Partitions[2] = kadm.PartitionDetail{Topic: "t", Partition: 2}
		_, _, err = r.local.nonEmptyPartitions(t.Context(), have)
		require.ErrorIs(t, err, ErrPending)
	})
}
