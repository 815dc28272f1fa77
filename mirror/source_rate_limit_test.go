package mirror

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ratelimit/ratenote"
	judged "github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

// The limit is so low that the backlogs would take half an hour.
func TestALimitHoldsBackOnlyTheBacklog(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		const records = 1000
		src, dst := fakeCluster(t, kfake.SeedTopics(1, "live")), fakeCluster(t)
		require.NoError(t, ledger.EnsureTopic(t.Context(), kadm.NewClient(fakeClient(t, dst)), 0))
		x := startManaged(t, src, dst, "live")
		end := func(topic string) int64 {
			if e := x.view.Partition(topic, 0); e != nil {
				return e.Live.Tail().VEnd
			}
			return -1
		}
		tell := func(topic string, c ledger.Command) {
			c.Mirror, c.Topic, c.At, c.Seq = "m", topic, time.Now().UTC(), x.view.Partition(topic, 0).Record.CommandSeq+1
			require.NoError(t, x.writer.PutCommands(t.Context(), c))
		}
		x.reaches(t, "live", epoch.StateMirroring)
		require.NoError(t, ratenote.Set(t.Context(), x.writer, "m", new(int64(1000))))
		x.end()

		cl := fakeClient(t, src, kgo.ProducerBatchMaxBytes(32<<10), kgo.ProducerBatchCompression(kgo.NoCompression()))
		for _, topic := range []string{"first", "second"} {
			_, err := kadm.NewClient(cl).CreateTopic(t.Context(), 1, 1, nil, topic)
			require.NoError(t, err)
			var all []*kgo.Record
			for range records {
				all = append(all, &kgo.Record{Topic: topic, Value: make([]byte, 2000)})
			}
			require.NoError(t, cl.ProduceSync(t.Context(), all...).FirstErr())
		}
		x = startManaged(t, src, dst, "live", "first", "second")
		x.reaches(t, "second", epoch.StateMirroring)
		eventually(t, "status names the limit", func() bool {
			sample := x.m.Measure(x.view.All())[0]
			return slices.ContainsFunc(sample.Sum("i", nil, time.Now()).Findings, func(f judged.Finding) bool {
				return strings.Contains(f.Cause, "max_bytes_per_second")
			})
		})
		for n := range int64(3) {
			require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{Topic: "live"}).FirstErr())
			eventually(t, "a live record", func() bool { return end("live") == n+1 })
		}
		require.Less(t, end("first"), int64(records/2))

		tell("first", ledger.Command{Desired: epoch.StateStopped, CatchUp: true})
		require.EqualValues(t, records, x.reaches(t, "first", epoch.StateStopped).Left.Offset)
		require.Less(t, end("second"), int64(records/2), "a stop lifts the limit only for its own partitions")

		require.NoError(t, ratenote.Set(t.Context(), x.writer, "m", nil))
		eventually(t, "the rest", func() bool { return end("second") == records })
	})
}
