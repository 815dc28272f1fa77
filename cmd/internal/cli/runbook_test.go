package cli

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

// TestStartATopicAnew follows the runbook of that name: a mirror topic that was deleted on the destination is mirrored
// again with the same offsets.
func TestStartATopicAnew(t *testing.T) {
	const topic = "t-orders"
	onSite(t, func(t *world.World, s *site) {
		require.NoError(t, s.src.CreateTopic(topic, 2, nil))
		var start kadm.Offsets
		want := map[int32][]string{}
		for p := range int32(2) {
			for i := range 20 {
				value := fmt.Append(nil, p, "/", i)
				require.NoError(t, s.src.cl.ProduceSync(t.Context(), &kgo.Record{Topic: topic, Partition: p, Value: value}).FirstErr())
				want[p] = append(want[p], fmt.Sprintf("%d %s", i, value))
			}
			start.AddOffset(topic, p, 5, -1)
			want[p] = want[p][5:]
		}
		_, err := s.src.adm.DeleteRecords(t.Context(), start)
		require.NoError(t, err)
		shown := func() map[int32][]string {
			s.start()
			defer s.end()
			cl := fakekafka.ClientAt(t, []string{siteListener}, kgo.ConsumeTopics(topic),
				kgo.MetadataMinAge(50*time.Millisecond), kgo.MetadataMaxAge(time.Second))
			defer cl.Close()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			got := map[int32][]string{}
			for len(got[0])+len(got[1]) < 30 && ctx.Err() == nil {
				for r := range cl.PollFetches(ctx).RecordsAll() {
					got[r.Partition] = append(got[r.Partition], fmt.Sprintf("%d %s", r.Offset, r.Value))
				}
			}
			return got
		}
		require.Equal(t, want, shown())
		_, err = s.dst.adm.DeleteTopic(t.Context(), topic)
		require.NoError(t, err)
		require.Equal(t, want, shown())
	})
}
