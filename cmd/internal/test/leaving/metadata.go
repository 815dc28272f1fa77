package leaving

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// parallelConsumerMetadata is commit metadata as Parallel Consumer writes it, with a bit for each offset after the committed offset.
const parallelConsumerMetadata = "bAAJ/gE="

func (s *migration) commitWith(ctx context.Context, at, group, topic string, offset int64, metadata string) {
	s.Helper()
	offsets := kadm.Offsets{topic: {0: {Topic: topic, At: offset, LeaderEpoch: -1, Metadata: metadata}}}
	require.NoError(s, kadm.NewClient(s.client(at)).CommitAllOffsets(ctx, group, offsets))
}

// waitingGroups runs a detach command, and returns the groups that must wait before they move, according to the command's report.
func (s *migration) waitingGroups(ctx context.Context, args ...string) (groups []string) {
	s.Helper()
	for _, r := range s.detach(ctx, 0, args...) {
		for _, w := range r.GroupWaits {
			groups = append(groups, w.Group)
		}
	}
	return groups
}

// MetadataWithSameOffsets tests groups whose commits carry metadata in a format that Lockstep doesn't know. The detach makes one topic's
// offsets jump ahead, and leaves the other topic's offsets unchanged.
func MetadataWithSameOffsets(t testing.TB, on Env) {
	const jumps, stays = "meta-jumps", "meta-stays"
	ctx, s, _ := newFilledMigration(t, on, "meta-.*", 1)
	for _, topic := range []string{jumps, stays} {
		require.NoError(t, content.CreateTopic(ctx, s.source, topic, 1, nil))
	}
	s.openTransaction(ctx, s.source, jumps, 0, 2)(kgo.TryCommit)
	s.write(ctx, s.source, jumps, 2, 20) // at the offsets 3 to 20
	s.write(ctx, s.source, stays, 0, 20)
	s.migrate(ctx, jumps, stays)
	s.commitWith(ctx, s.proxy, "behind", jumps, 5, parallelConsumerMetadata)
	s.commitWith(ctx, s.proxy, "ended", jumps, 21, parallelConsumerMetadata)
	s.commitWith(ctx, s.proxy, "streams", jumps, 5, streamsMetadata)
	s.commitWith(ctx, s.proxy, "unmoved", stays, 5, parallelConsumerMetadata)

	both := []string{"behind", "ended"}
	require.Equal(t, both, s.waitingGroups(ctx, "--check"))
	require.Equal(t, both, s.waitingGroups(ctx, "--all"))
	next := s.write(ctx, s.proxy, jumps, 20, 30)
	require.Equal(t, both, s.waitingGroups(ctx, "--check"), "a new record alone makes no group safe")
	said, _ := s.l.CLI(ctx, "detach", "--check")
	require.Regexp(t, `(?s)^Detached: 2 topics\.[^\n]* 2 groups could skip records.*Group "behind".*Leave its consumers.*groups that are not named above can move`, said)

	stored, err := kadm.NewClient(s.client(s.proxy)).FetchOffsets(ctx, "behind")
	require.NoError(t, err)
	require.EqualValues(t, 5, stored[jumps][0].At, "a consumer that restarts at Lockstep gets the offset from which its metadata counts")

	s.commitWith(ctx, s.proxy, "behind", jumps, 7, parallelConsumerMetadata)
	s.commitWith(ctx, s.proxy, "ended", jumps, next+1, parallelConsumerMetadata)
	require.Equal(t, []string{"behind"}, s.waitingGroups(ctx, "--check"))
	s.commitWith(ctx, s.proxy, "behind", jumps, 9, "")
	require.Empty(t, s.waitingGroups(ctx, "--check"))
}

// MetadataInATranslation tests groups whose commits carry metadata in a format that Lockstep doesn't know, when the detach translates their
// offsets to the brokers' offsets.
func MetadataInATranslation(t testing.TB, on Env) {
	const topic = "meta-translated"
	ctx, s, _ := newMigration(t, on, topic, 1)
	require.NoError(t, content.CreateTopic(ctx, s.source, topic, 1, nil))
	s.openTransaction(ctx, s.source, topic, 0, 2)(kgo.TryCommit)
	s.write(ctx, s.source, topic, 2, 20) // the marker at offset 2 is not copied
	s.migrate(ctx, topic)
	s.commitWith(ctx, s.proxy, "before-the-hole", topic, 1, parallelConsumerMetadata)
	s.commitWith(ctx, s.proxy, "behind-the-hole", topic, 5, parallelConsumerMetadata)
	s.commitWith(ctx, s.proxy, "streams", topic, 5, streamsMetadata)

	both := []string{"before-the-hole", "behind-the-hole"}
	require.Equal(t, both, s.waitingGroups(ctx, "--check"))
	require.Equal(t, both, s.waitingGroups(ctx, "--all"))
	s.commitWith(ctx, s.broker, "new", topic, 3, parallelConsumerMetadata)
	require.Equal(t, both, s.waitingGroups(ctx, "--check"))
	said, _ := s.l.CLI(ctx, "detach", "--check")
	require.Contains(t, said,
		"$ kafka-consumer-groups.sh --bootstrap-server "+s.broker+
			" --group=behind-the-hole --topic="+topic+":0 --reset-offsets --to-current --execute\n")
	require.Contains(t, said, "Start the consumers of the groups that are not named above")

	// This commit has the same effect as the suggested command.
	s.commitWith(ctx, s.broker, "behind-the-hole", topic, s.committed(ctx, "behind-the-hole", topic).At, "")
	require.Equal(t, []string{"before-the-hole"}, s.waitingGroups(ctx, "--check"))
}
