package check

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

func TestCost(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		src, dst := cluster(t, "S", kfake.SeedTopics(1, "orders", "other")), cluster(t, "D")
		cl := fakekafka.Client(t, src, kgo.ProducerBatchCompression(kgo.NoCompression()))
		write := func(topic string, age time.Duration) {
			r := &kgo.Record{Topic: topic, Value: make([]byte, 720_000), Timestamp: time.Now().Add(-age)}
			require.NoError(t, cl.ProduceSync(t.Context(), r).FirstErr())
		}
		c := parse(t, src, dst, "19100-19149")
		write("other", 0)
		write("orders", 2*time.Hour)
		write("orders", 10*time.Minute)
		fs := Run(t.Context(), c)
		find(t, fs, OK, "dc1", "disk", "about 1.44 MB")
		find(t, fs, OK, "dc1", "traffic", "about 200 B/s or 17.3 MB a day")

		write("orders", -time.Minute) // it stays recent however slow the test is
		c.Mirrors = append(c.Mirrors, c.Mirrors[0])
		c.Mirrors[1].Name = "dc2"
		fs = Run(t.Context(), c)
		find(t, fs, OK, "dc1", "traffic", "about 12 kB/s")
		find(t, fs, OK, "one instance", "CPU", "to mirror 24 kB/s")
		find(t, fs, OK, "one instance", "memory", "for 2 partitions")
	})
}

func TestCostWithoutTheRightToAsk(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		// Before version 3, a broker's refusal is just an empty response.
		for _, code := range []int16{kerr.ClusterAuthorizationFailed.Code, 0} {
			src, dst := cluster(t, "S", kfake.SeedTopics(1, "orders")), cluster(t, "D")
			src.ControlKey(kmsg.DescribeLogDirs.Int16(), func(req kmsg.Request) (kmsg.Response, error, bool) {
				src.KeepControl()
				resp := req.ResponseKind().(*kmsg.DescribeLogDirsResponse)
				resp.ErrorCode = code
				return resp, nil, true
			})
			fs := Run(t.Context(), parse(t, src, dst, "19100-19149"))
			require.False(t, Failed(fs), "%v", fs)
			find(t, fs, OK, "dc1", "disk", "That size is unknown")
			find(t, fs, OK, "one instance", "CPU", "the real traffic is unknown")
		}
	})
}
