package leaving

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// LagAfterTheJump tests that a group's lag stays the same when a detach makes a topic's offsets jump ahead to the brokers' offsets. One
// topic gets records and transactions after its failover, and the other topic gets none.
func LagAfterTheJump(t testing.TB, on Env) {
	const busy, idle = "jump-busy", "jump-idle"
	ctx, s, _ := newFilledMigration(t, on, "jump-.*", 1)
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	for _, topic := range []string{busy, idle} {
		require.NoError(t, content.CreateTopic(ctx, s.source, topic, 1, nil))
		s.openTransaction(ctx, s.source, topic, 0, 2)(kgo.TryCommit)
		s.write(ctx, s.source, topic, 2, 20) // at the offsets 3 to 20
	}
	s.migrate(ctx, busy, idle)
	s.openTransaction(ctx, s.proxy, busy, 100, 102)(kgo.TryAbort)
	s.write(ctx, s.proxy, busy, 20, 30)
	abort := s.openTransaction(ctx, s.proxy, busy, 102, 103)
	through := kadm.NewClient(s.client(s.proxy))
	offsetAndLag := func(topic string) (at, lag int64) {
		stored, err := through.FetchOffsets(ctx, topic)
		require.NoError(t, err)
		ends, err := through.ListEndOffsets(ctx, topic)
		require.NoError(t, err)
		return stored[topic][0].At, ends[topic][0].Offset - stored[topic][0].At
	}
	for _, topic := range []string{busy, idle} {
		s.commit(ctx, topic, topic, 11, -1)
		_, before := offsetAndLag(topic)
		s.detach(ctx, 0, "--topic", topic)
		at, after := offsetAndLag(topic)
		require.Equal(t, before, after, topic)
		said, _ := s.l.CLI(ctx, "detach", "table", "--topic", topic, "--partition", "0", "--offset", fmt.Sprint(at))
		require.Equal(t, fmt.Sprint(at), strings.TrimSpace(said), "the offset holds at the brokers")
		stable, err := through.FetchOffsets(kadm.RequireStable(ctx), topic)
		require.NoError(t, err)
		require.EqualValues(t, 11, stable[topic][0].At, "an application that commits metadata may hold old offsets in its state")

		// A member that has kept running through the detach still commits offsets from before the jump.
		require.NoError(t, through.CommitAllOffsets(ctx, topic, offsetAt(topic, 13, -1)))
		_, after = offsetAndLag(topic)
		require.Equal(t, before-2, after, topic)
	}
	abort(kgo.TryAbort)
	s.write(ctx, s.proxy, busy, 30, 35)

	// An application that deletes the records below its committed offset, as Kafka Streams does, must not delete unread records.
	got := s.readAndCommit(ctx, s.proxy, busy, busy, 3)
	at, _ := offsetAndLag(busy)
	require.NoError(t, content.DeleteRecords(ctx, s.proxy, busy, 0, at))
	require.Equal(t, "15", valuesOf(s.dump(ctx, s.broker, busy))[0])
	require.EqualValues(t, 16, s.dump(ctx, s.proxy, busy)[0].Offset, "a reader from the start still gets the old offsets")

	// A consumer continues from the committed offset through a leader election, and gets the same offsets as at the brokers.
	cl := s.client(s.proxy, kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.FetchMaxPartitionBytes(1), kgo.ConsumeResetOffset(kgo.NoResetOffset()),
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{busy: {0: kgo.NoResetOffset().At(at)}}))
	for i, want := range s.dump(ctx, s.broker, busy) {
		fetches := cl.PollRecords(ctx, 1)
		require.NoError(t, fetches.Err(), "after %v", got)
		r := fetches.Records()[0]
		require.Equal(t, want.Offset, r.Offset)
		got = append(got, string(r.Value))
		if i == 0 {
			require.NoError(t, on.elect(busy))
			s.write(ctx, s.broker, busy, 35, 36) // kfake knows a leader epoch only once a batch was written in it.
		}
	}
	var want []string
	for n := 12; n < 35; n++ {
		want = append(want, fmt.Sprint(n))
	}
	require.Equal(t, want, got)
	require.Equal(t, want[:8], s.readAndCommit(ctx, s.proxy, idle, idle, 8))
	_, lag := offsetAndLag(idle)
	require.Zero(t, lag)
}
