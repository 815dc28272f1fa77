package leaving

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// unfinished is metadata as Parallel Consumer writes it: a bit for each offset behind the committed one.
const unfinished = "bAAJ/gE="

func (s *site) commitWith(ctx context.Context, at, group, topic string, offset int64, metadata string) {
	s.Helper()
	offsets := kadm.Offsets{topic: {0: {Topic: topic, At: offset, LeaderEpoch: -1, Metadata: metadata}}}
	require.NoError(s, kadm.NewClient(s.client(at)).CommitAllOffsets(ctx, group, offsets))
}

// named runs a detach command, and returns the groups that it tells to wait.
func (s *site) named(ctx context.Context, args ...string) (groups []string) {
	s.Helper()
	for _, r := range s.detach(ctx, 0, args...) {
		for _, w := range r.GroupWaits {
			groups = append(groups, w.Group)
		}
	}
	return groups
}

// MetadataAtTheLevel has groups with unknown metadata in a topic whose offsets jump, and in one whose offsets stay.
func MetadataAtTheLevel(t testing.TB, on Stage) {
	const jumps, stays = "meta-jumps", "meta-stays"
	ctx, s, _ := newFilledSite(t, on, "meta-.*", 1)
	for _, topic := range []string{jumps, stays} {
		require.NoError(t, content.CreateTopic(ctx, s.source, topic, 1, nil))
	}
	s.openTransaction(ctx, s.source, jumps, 0, 2)(kgo.TryCommit)
	s.write(ctx, s.source, jumps, 2, 20) // at the offsets 3 to 20
	s.write(ctx, s.source, stays, 0, 20)
	s.migrate(ctx, jumps, stays)
	s.commitWith(ctx, s.proxy, "behind", jumps, 5, unfinished)
	s.commitWith(ctx, s.proxy, "ended", jumps, 21, unfinished)
	s.commitWith(ctx, s.proxy, "streams", jumps, 5, streamsTime)
	s.commitWith(ctx, s.proxy, "unmoved", stays, 5, unfinished)

	both := []string{"behind", "ended"}
	require.Equal(t, both, s.named(ctx, "--check"))
	require.Equal(t, both, s.named(ctx, "--all"))
	next := s.write(ctx, s.proxy, jumps, 20, 30)
	require.Equal(t, both, s.named(ctx, "--check"), "a new record alone makes no group safe")
	said, _ := s.l.CLI(ctx, "detach", "--check")
	require.Regexp(t, `(?s)^Detached: 2 topics\.[^\n]* 2 groups could skip records.*Group "behind".*Leave its consumers.*groups that are not named above can move`, said)

	stored, err := kadm.NewClient(s.client(s.proxy)).FetchOffsets(ctx, "behind")
	require.NoError(t, err)
	require.EqualValues(t, 5, stored[jumps][0].At, "a consumer that restarts at Lockstep gets the offset from which its metadata counts")

	s.commitWith(ctx, s.proxy, "behind", jumps, 7, unfinished)
	s.commitWith(ctx, s.proxy, "ended", jumps, next+1, unfinished)
	require.Equal(t, []string{"behind"}, s.named(ctx, "--check"))
	s.commitWith(ctx, s.proxy, "behind", jumps, 9, "")
	require.Empty(t, s.named(ctx, "--check"))
}

// MetadataInATranslation has groups with unknown metadata in a topic that gets other offsets.
func MetadataInATranslation(t testing.TB, on Stage) {
	const topic = "meta-translated"
	ctx, s, _ := siteOn(t, on, topic, 1)
	require.NoError(t, content.CreateTopic(ctx, s.source, topic, 1, nil))
	s.openTransaction(ctx, s.source, topic, 0, 2)(kgo.TryCommit)
	s.write(ctx, s.source, topic, 2, 20) // the marker at offset 2 is not copied
	s.migrate(ctx, topic)
	s.commitWith(ctx, s.proxy, "before-the-hole", topic, 1, unfinished)
	s.commitWith(ctx, s.proxy, "behind-the-hole", topic, 5, unfinished)
	s.commitWith(ctx, s.proxy, "streams", topic, 5, streamsTime)

	both := []string{"before-the-hole", "behind-the-hole"}
	require.Equal(t, both, s.named(ctx, "--check"))
	require.Equal(t, both, s.named(ctx, "--all"))
	s.commitWith(ctx, s.broker, "new", topic, 3, unfinished)
	require.Equal(t, both, s.named(ctx, "--check"))
	said, _ := s.l.CLI(ctx, "detach", "--check")
	require.Contains(t, said,
		"$ kafka-consumer-groups.sh --bootstrap-server "+s.broker+
			" --group=behind-the-hole --topic="+topic+":0 --reset-offsets --to-current --execute\n")
	require.Contains(t, said, "Start the consumers of the groups that are not named above")

	s.commitWith(ctx, s.broker, "behind-the-hole", topic, s.committed(ctx, "behind-the-hole", topic).At, "") // as that command does
	require.Equal(t, []string{"before-the-hole"}, s.named(ctx, "--check"))
}
