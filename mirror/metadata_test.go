package mirror

import (
	"context"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
)

// A cluster that takes connections and never responds is named.
func TestNoResponse(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		ln, err := t.Host.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		defer ln.Close()
		cl := fakekafka.ClientAt(t, []string{ln.Addr().String()})
		begun := time.Now()
		_, err = fetchBrokers(context.Background(), cl)
		require.ErrorContains(t, err, "no answer from "+ln.Addr().String())
		require.Equal(t, "timeout", kconn.Name(err))
		require.Less(t, time.Since(begun), 2*firstResponseTimeout)
	})
}

// Metadata that names a partition twice, or with a number that is none, must not
// move the others to the wrong leader.
func TestNonsenseMetadata(t *testing.T) {
	led := func(leader int32) kadm.PartitionDetail {
		return kadm.PartitionDetail{Leader: leader, LeaderEpoch: leader}
	}
	m := topicMeta(kadm.TopicDetail{
		Partitions: kadm.PartitionDetails{2: led(12), -1: led(9), 0: led(10), 1: led(11), math.MaxInt32: led(9)},
	})
	require.Equal(t, []engine.PartitionMeta{{Leader: 10, Epoch: 10}, {Leader: 11, Epoch: 11}, {Leader: 12, Epoch: 12}}, m.Partitions)
}
