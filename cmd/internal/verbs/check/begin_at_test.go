package check

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

func TestWhatALateBeginLeavesOut(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		src, dst := cluster(t, "S", kfake.SeedTopics(1, "orders")), cluster(t, "D")
		cl := fakekafka.Client(t, src, kgo.ProducerBatchCompression(kgo.NoCompression()))
		_, err := kadm.NewClient(cl).CreateTopic(t.Context(), 1, 1,
			map[string]*string{"cleanup.policy": kadm.StringPtr("compact")}, "orders-table")
		require.NoError(t, err)
		for range 4 {
			require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Value: make([]byte, 500_000)}).FirstErr())
		}
		c := parse(t, src, dst, "19100-19149")
		topics := &c.Mirrors[0].Topics
		topics.Include, topics.BeginAt = []string{"orders.*"}, "end"
		fs := Run(t.Context(), c)
		find(t, fs, Warn, "dc1", "topics.begin_at", "the copy of 1 new topic will lack about 3 records")
		find(t, fs, OK, "dc1", "topics.begin_at", "1 compacted topic, such as orders-table")
		find(t, fs, OK, "dc1", "first copy", "about 500 kB, because topics.begin_at leaves out about 1.5 MB")

		topics.BeginFor = []string{"clicks"}
		find(t, Run(t.Context(), c), Warn, "dc1", "topics.begin_at", "matches none")
	})
}
