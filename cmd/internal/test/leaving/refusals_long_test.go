//go:build long

//test:part detach

package leaving

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/detach"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// Whatever would make a group skip or repeat records is refused, before the detach and after it.
func TestRefusals(t *testing.T) {
	const topic, group = "refusals", "refusals"
	ctx, s := newSite(t, topic)
	s.create(ctx, topic)
	s.migrateAsBefore(ctx, topic)
	s.write(ctx, s.proxy, topic, 1010, 1015)
	shown := s.dump(ctx, s.proxy, topic)

	s.until(ctx, "the share group has a start", func() bool {
		answers, err := s.adm.AlterShareGroupOffsets(ctx, "shared", offsetAt(topic, 9, -1))
		return err == nil && answers.Ok()
	})
	s.requireRefused(ctx, `share group "shared" has not passed the differences`, "--topic", topic)
	deleted, failed := s.adm.DeleteGroup(ctx, "shared")
	require.NoError(t, failed)
	require.NoError(t, deleted.Err)
	s.commit(ctx, group, topic, 1009, 0)
	s.requireRefused(ctx, "has not passed the differences", "--topic", topic)
	said, _ := s.l.CLI(ctx, "detach", "--check", "--wide", "--topic", topic)
	require.Regexp(t, `(?s)^Ready to detach: no.*lockstep\.span\.N\W+1\W+10-10 .*refusals\W+0\W+1009\W+9\b`, said)
	s.commit(ctx, group, topic, 1016, -1)
	s.requireRefused(ctx, "above the end at 1015", "--topic", topic)
	s.detach(ctx, 0, "--check", "--topic", topic, "--skip-group", group)
	s.commit(ctx, group, topic, 1012, 0)
	s.requireRefused(ctx, "epoch 0 ends at 1010", "--topic", topic)
	s.detach(ctx, 0, "--check", "--topic", topic, "--ignore-epochs")
	s.commit(ctx, group, topic, 1010, 0)
	member := s.client(s.proxy, kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic), kgo.DisableAutoCommit())
	require.NoError(t, member.PollFetches(ctx).Err())
	s.requireRefused(ctx, "has members", "--topic", topic)
	member.Close()

	forgotten := s.client(s.proxy, kgo.ConsumeTopics(topic), kgo.FetchMaxWait(100*time.Millisecond))
	require.NoError(t, forgotten.PollFetches(ctx).Err())
	for range 2 {
		r := s.detach(ctx, 0, "--topic", topic)[0]
		require.Equal(t, []detach.Translation{{Group: group, Offsets: []*detach.Offset{{Old: 1010, New: 11}}}}, r.Groups)
		require.WithinDuration(t, time.Now().Add(14*24*time.Hour), *r.Differences[0].Until, time.Hour)
	}
	said, _ = s.l.CLI(ctx, "detach", "table", "--topic", topic, "--offset", "1012")
	require.Equal(t, "13\n", said)
	s.until(ctx, "the forgotten consumer hears of it", func() bool {
		err := forgotten.PollFetches(ctx).Err()
		if err != nil {
			require.ErrorIs(t, err, kerr.PolicyViolation)
		}
		return err != nil
	})
	forgotten.Close()
	s.commitsAreRefused(ctx, group, topic)
	said, _ = s.l.CLI(ctx, "start", "--topic", topic, "--discard-local", "--json")
	require.Contains(t, said, "the topic is detached")
	require.NoError(t, kadm.NewClient(s.client(s.source)).CommitAllOffsets(ctx, group, offsetAt(topic, 1008, 0)))
	s.l.CLI(ctx, "groups", "sync", "--topic", topic, "--force", "--timeout", "3s")
	require.Equal(t, kadm.Offset{At: 11, LeaderEpoch: -1, Metadata: streamsMetadata}, s.committed(ctx, group, topic))

	s.commit(ctx, "newcomer", topic, 3, 0)
	s.requireRefused(ctx, `"newcomer" has committed at the brokers`, "--topic", topic, "--undo")
	s.detach(ctx, 0, "--topic", topic, "--undo", "--skip-group", "newcomer")
	require.Equal(t, kadm.Offset{At: 1010, Metadata: streamsMetadata}, s.committed(ctx, group, topic))
	require.Empty(t, oracle.Diff(shown, s.dump(ctx, s.proxy, topic)))
}

// commitsAreRefused commits an old offset through Lockstep, together with one for an ordinary topic.
func (s *migration) commitsAreRefused(ctx context.Context, group, topic string) {
	require.NoError(s, content.CreateTopic(ctx, s.broker, "ordinary", 1, nil))
	both := offsetAt(topic, 1012, -1)
	both.AddOffset("ordinary", 0, 7, -1)
	cl := s.client(s.proxy, kgo.TransactionalID("committer"))
	answers, err := kadm.NewClient(cl).CommitOffsets(ctx, group, both)
	require.NoError(s, err)
	require.ErrorIs(s, answers[topic][0].Err, kerr.PolicyViolation)
	require.EqualValues(s, 7, s.committed(ctx, group, "ordinary").At)

	req := kmsg.NewPtrTxnOffsetCommitRequest()
	req.TransactionalID, req.Group = "committer", group
	req.ProducerID, req.ProducerEpoch, err = cl.ProducerID(ctx)
	require.NoError(s, err)
	req.Topics = []kmsg.TxnOffsetCommitRequestTopic{{Topic: topic, Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{Offset: 1012}}}}
	resp, err := req.RequestWith(ctx, cl)
	require.NoError(s, err)
	require.Equal(s, []kmsg.TxnOffsetCommitResponseTopicPartition{{ErrorCode: kerr.PolicyViolation.Code}}, resp.Topics[0].Partitions)
}
