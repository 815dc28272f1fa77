package leaving

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// DeletedRecords tests the detach of topics whose first records were deleted on the source.
func DeletedRecords(t testing.TB, on Env) {
	const inBatch, hole, asked, kept = "front-in-batch", "front-hole", "front-asked", "front-kept"
	ctx, s, _ := newFilledMigration(t, on, "front-.*", 1)
	for _, topic := range []string{inBatch, hole, asked, kept} {
		require.NoError(t, content.CreateTopic(ctx, s.source, topic, 1, nil))
	}
	_, err := content.Produce(ctx, s.source, inBatch, 0, content.BatchOf(0, time.Now().UnixMilli(), 0, "a=a", "b=b", "c=c"))
	require.NoError(t, err)
	require.NoError(t, content.DeleteRecords(ctx, s.source, inBatch, 0, 2))
	s.openTransaction(ctx, s.source, hole, 0, 1)(true)
	s.openTransaction(ctx, s.source, hole, 1, 4)(false)
	s.write(ctx, s.source, hole, 4, 5)
	s.l.Launch()

	shown := func(list func(*kadm.Client) (kadm.ListedOffsets, error), topic string, want int64) {
		t.Helper()
		proxy := kadm.NewClient(s.client(s.proxy))
		s.until(ctx, fmt.Sprint("Lockstep shows ", want, " for ", topic), func() bool {
			all, _ := list(proxy)
			return all[topic][0].Offset == want
		})
	}
	starts := func(topic string, want int64) {
		t.Helper()
		shown(func(adm *kadm.Client) (kadm.ListedOffsets, error) { return adm.ListStartOffsets(ctx, topic) }, topic, want)
	}
	ends := func(topic string, want int64) {
		t.Helper()
		shown(func(adm *kadm.Client) (kadm.ListedOffsets, error) { return adm.ListEndOffsets(ctx, topic) }, topic, want)
	}
	for _, topic := range []string{hole, asked, kept} {
		s.l.WaitState(ctx, topic, 1, "MIRRORING")
		for n := 0; n < 4 && topic != hole; n++ { // Write the records one by one, so that the mirror merges no batches.
			ends(topic, s.write(ctx, s.source, topic, n, n+1)+1)
		}
		ends(topic, map[bool]int64{true: 7, false: 4}[topic == hole])
		require.NoError(t, content.DeleteRecords(ctx, s.source, topic, 0, 3))
		starts(topic, 3)
	}
	s.l.Verb(ctx, nil, "stop", "--regex", "front-.*")

	for _, topic := range []string{inBatch, hole} {
		require.Empty(t, s.detach(ctx, 0, "--topic", topic)[0].Differences)
		require.Equal(t, valuesOf(s.dump(ctx, s.source, topic)), valuesOf(s.dump(ctx, s.broker, topic)), topic)
	}
	starts(inBatch, 2)
	starts(hole, 3)

	s.requireRefused(ctx, "the brokers still have 3 records in partition 0 that the source has deleted", "--topic", asked)
	require.Len(t, s.dump(ctx, s.broker, asked), 4)
	s.detach(ctx, 0, "--discard-hidden", "--topic", asked)
	require.Equal(t, []string{"3"}, valuesOf(s.dump(ctx, s.broker, asked)))
	s.detach(ctx, 0, "--as-is", "--topic", kept)
	require.Len(t, s.dump(ctx, s.broker, kept), 4)
}

// FillerIsBack tests a failover while the fill's empty records are still in the log. That happens if a broker's crash undoes their
// deletion, and the failover comes before the mirror has deleted them again. The test needs fake clusters.
func FillerIsBack(t testing.TB, on Env) {
	const topic, start = "back-filler", 100
	// kfake can't lower a log start offset, so DeleteRecords is made to succeed without effect until stopped is set.
	var stopped atomic.Bool
	on.fake.ControlKey(int16(kmsg.DeleteRecords), func(q kmsg.Request) (kmsg.Response, error, bool) {
		on.fake.KeepControl()
		resp := q.ResponseKind().(*kmsg.DeleteRecordsResponse)
		resp.Topics = []kmsg.DeleteRecordsResponseTopic{{Topic: topic, Partitions: []kmsg.DeleteRecordsResponseTopicPartition{{}}}}
		return resp, nil, !stopped.Load()
	})
	ctx, s, _ := newFilledMigration(t, on, topic, 1)
	s.createAt(ctx, topic, 1, start)
	s.write(ctx, s.source, topic, 0, 2)
	s.l.Launch()
	s.l.WaitState(ctx, topic, 1, "MIRRORING")
	said, _ := s.l.CLI(ctx, "diverged", "list")
	require.Contains(t, said, "Lockstep hides no diverged records")
	s.l.Verb(ctx, nil, "stop", "--topic", topic)
	require.Len(t, s.dump(ctx, s.broker, topic), start+2)

	stopped.Store(true)
	require.Empty(t, s.detach(ctx, 0, "--topic", topic)[0].Differences)
	require.Equal(t, []string{"0", "1"}, valuesOf(s.dump(ctx, s.broker, topic)))
}
