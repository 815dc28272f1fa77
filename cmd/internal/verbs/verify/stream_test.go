package verify

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

func TestRecordsThatAreWrittenAgainAreNotMissing(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		p := newPair(t)
		p.topic("t", 1, nil)
		p.both(record("t", 0, 1))
		shown := time.Now().Add(3 * time.Second)
		p.dst.ControlKey(int16(kmsg.Fetch), func(req kmsg.Request) (kmsg.Response, error, bool) {
			p.dst.KeepControl()
			asked, part := req.(*kmsg.FetchRequest).Topics[0], kmsg.NewFetchResponseTopicPartition()
			part.HighWatermark, part.LastStableOffset = 1, 1
			empty := req.ResponseKind().(*kmsg.FetchResponse)
			empty.Topics = []kmsg.FetchResponseTopic{
				{Topic: asked.Topic, TopicID: asked.TopicID, Partitions: []kmsg.FetchResponseTopicPartition{part}},
			}
			return empty, nil, time.Now().Before(shown)
		})
		require.Equal(t, Equal, p.run(Options{Topics: []string{"t"}}).Partitions[0].Outcome)
	})
}
