package cli

import (
	"crypto/rand"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
)

// A few records are enough for a no, if they get nowhere.
func TestASwitchNamesWhatHoldsTheBacklogUp(t *testing.T) {
	for name, c := range map[string]struct {
		check, givenUp string
		hinder         func(s *site, on *atomic.Bool)
	}{
		"a quota": {
			"the source throttles Lockstep",
			"has not caught up.* because the source throttles Lockstep.*consumer_byte_rate", func(s *site, on *atomic.Bool) {
				s.src.ControlKey(int16(kmsg.Fetch), func(r kmsg.Request) (kmsg.Response, error, bool) {
					s.src.KeepControl()
					resp := r.ResponseKind().(*kmsg.FetchResponse)
					resp.ThrottleMillis = 200
					return resp, nil, on.Load()
				})
			},
		},
		"a full disk": {
			"gets nowhere on partition t-a-0: .*KAFKA_STORAGE_ERROR",
			"has not caught up.* because .*KAFKA_STORAGE_ERROR", func(s *site, on *atomic.Bool) {
				id := s.dst.TopicInfo("t-a").TopicID
				s.dst.ControlKey(int16(kmsg.Produce), func(r kmsg.Request) (kmsg.Response, error, bool) {
					s.dst.KeepControl()
					resp := r.ResponseKind().(*kmsg.ProduceResponse)
					topic := r.(*kmsg.ProduceRequest).Topics[0]
					resp.Topics = []kmsg.ProduceResponseTopic{{
						Topic:      topic.Topic,
						TopicID:    topic.TopicID,
						Partitions: []kmsg.ProduceResponseTopicPartition{{ErrorCode: kerr.KafkaStorageError.Code}},
					}}
					return resp, nil, on.Load() && (topic.TopicID == id || topic.Topic == "t-a")
				})
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			onSite(t, func(t *world.World, s *site) {
				s.src.create("t-a", 5)
				s.saveWithFront()
				s.start()
				s.comesTo("switch --mirror dc1 --check", 0, "^Ready to switch: yes")
				s.ready(1)
				var on atomic.Bool
				on.Store(true)
				c.hinder(s, &on)
				for range 10 { // a fetch that is under way may still get the first
					value := make([]byte, 200_000)
					_, _ = rand.Read(value)
					require.NoError(t, s.src.cl.ProduceSync(t.Context(), &kgo.Record{Topic: "t-a", Value: value}).FirstErr())
				}
				s.comesTo("switch --mirror dc1 --check", exitFailed, "^Ready to switch: no, [^\n]*"+c.check)
				s.comesTo("switch --mirror dc1 --force --max-pause 1s", exitFailed, "\nGiven up: [^\n]*"+c.givenUp)
				on.Store(false)
				s.comesTo("switch --mirror dc1 --check", 0, "^Ready to switch: yes")
			})
		})
	}
}

func TestDescribeSaysThatADeadSourceIsNotMirrored(t *testing.T) {
	onSite(t, func(t *world.World, s *site) {
		s.src.create("t-a", 5)
		s.start()
		s.ready(1)
		s.src.Close()
		s.comesTo("describe", 0, "^Partition t-a-0 is MIRRORING, but nothing is heard from the source")
	})
}

func TestOnlyAnEmptySelectionIsBlamedAtTheStart(t *testing.T) {
	onSite(t, func(t *world.World, s *site) {
		s.src.create("t-a", 5)
		s.start()
		require.Eventually(t, func() bool {
			out, code := s.run("status --check")
			assert.NotContains(t, out, "topics.include matches")
			return code == 0
		}, time.Minute, 5*time.Millisecond)

		s.end()
		s.save("name: dc1", "name: dc2", "t-.*", "none")
		s.start()
		s.comesTo("status", 0, "dc2: Not known: no partition is mirrored\n")
	})
}
