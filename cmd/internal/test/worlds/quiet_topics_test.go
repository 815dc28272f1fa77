//go:build unix

package worlds

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
)

// afterSurvey calls f when the next attempt has read the ends, and is about to prepare its failovers.
func (s *twoParts) afterSurvey(f func() error) (wait func()) {
	time.Sleep(checkpointed)
	s.mu.Lock()
	defer s.mu.Unlock()
	surveyed := make(chan struct{}, 1)
	s.surveyed = surveyed
	var wg sync.WaitGroup
	wg.Go(func() {
		if ctxsync.Wait(s.Context(), surveyed) {
			assert.NoError(s, f())
		}
	})
	return wg.Wait
}

func (s *twoParts) offset(which logread.OffsetSpec) int64 {
	all, err := ask.Offsets(s.Context(), s.producer, which, "t0")
	require.NoError(s, err)
	return all.Of("t0", 0).Offset
}

func TestW36AQuietTopicIsTouchedAfterTheSurvey(t *testing.T) {
	at := func(offset int64) (o kadm.Offsets) { o.AddOffset("t0", 0, offset, -1); return o }
	runTwoParts(t, 2, 2, 10*time.Millisecond, func(s *twoParts) {
		ctx := s.Context()
		admin := kadm.NewClient(s.producer)
		back := false
		write := func() error { return s.producer.ProduceSync(ctx, &kgo.Record{Topic: "t0"}).FirstErr() }
		commit := func(offset int64) error { return admin.CommitAllOffsets(ctx, "readers", at(offset)) }
		switchDuring := func(f func() error) (drained string) {
			defer s.afterSurvey(f)()
			_, seen := s.switches(back)
			back = !back
			s.settle(back)
			return seen.drained
		}
		for _, end := range []int64{3, 5} { // there and back
			require.NoError(s, write()) // the client has its connection then
			assert.Contains(s, switchDuring(write), `"busy":["t0"]`)
			assert.Equal(s, end, s.offset(logread.HighWatermark))
		}

		require.NoError(s, commit(2))
		assert.Contains(s, switchDuring(func() error { return commit(4) }), `"surveyed":true}`, "a commit leaves all topics quiet")
		committed, err := admin.FetchOffsets(ctx, "readers")
		require.NoError(s, err)
		assert.EqualValues(s, 4, committed["t0"][0].At)

		assert.Contains(s, switchDuring(func() error { _, err := admin.DeleteRecords(ctx, at(2)); return err }), `"busy":["t0"]`)
		assert.EqualValues(s, 2, s.offset(logread.Start))
	})
}

func TestW36AQuietTopicIsWrittenPastTheFront(t *testing.T) {
	runTwoParts(t, 2, 2, 10*time.Millisecond, func(s *twoParts) {
		defer s.afterSurvey(func() error { return s.stray.ProduceSync(s.Context(), &kgo.Record{Topic: "t1"}).FirstErr() })()
		out, problems, code := s.try("--json")
		assert.NotZero(s, code)
		assert.Contains(s, out+problems, "somebody writes to t1 past the front")
		s.settle(false)
		s.switches(false)
	})
}

// To a switch, a topic that doesn't exist looks like one that Lockstep may not describe.
func TestW36AWriteToAnUnlistedTopicLeavesTheOthersQuiet(t *testing.T) {
	runTwoParts(t, 2, 2, 10*time.Millisecond, func(s *twoParts) {
		write := func() error {
			q := kmsg.NewPtrProduceRequest()
			q.Topics = []kmsg.ProduceRequestTopic{
				{Topic: "hidden", TopicID: [16]byte{7}, Partitions: []kmsg.ProduceRequestTopicPartition{{}}},
			}
			_, err := q.RequestWith(s.Context(), s.producer.SeedBrokers()[0])
			return err
		}
		require.NoError(s, write()) // the client has its connection then
		defer s.afterSurvey(write)()
		out, problems, code := s.try("--json")
		require.Zero(s, code, out+problems)
		assert.Contains(s, out, "clients have sent records to 1 topic that Lockstep's user may not describe")
		assert.NotContains(s, out, "Nothing is missing")
		s.mu.Lock()
		defer s.mu.Unlock()
		assert.Contains(s, s.fenced.drained, `"surveyed":true}`)
	})
}
