package mirror

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

// DU-07: the destination holds an exact prefix of the source, as another mirroring
// tool has copied it. It can't be told from records of another origin: a copy has
// other leader epochs, so neither a reader's position nor the next alignment could
// be checked against it. It is left alone with advice; told so, the mirror copies
// anew behind it, and each record is shown once.
func TestDU07ExactPrefix(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		src := fakeCluster(t, kfake.SeedTopics(1, "t", "u"))
		dst := fakeCluster(t, kfake.SeedTopics(1, "t"))
		require.NoError(t, ledger.EnsureTopic(t.Context(), kadm.NewClient(fakeClient(t, dst)), 0))
		write := func(c *kfake.Cluster, values ...string) {
			t.Helper()
			cl := fakeClient(t, c)
			for _, v := range values {
				require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{
					Topic:     "t",
					Value:     []byte(v),
					Timestamp: time.UnixMilli(1_700_000_000_000),
				}).FirstErr())
			}
		}
		write(src, "a", "b", "c")
		write(dst, "a", "b", "c")
		write(src, "d", "e")
		x := startManaged(t, src, dst, "t", "u")
		s := x.m.mirrors[0]
		eventually(t, "left alone", func() bool { return topics.Reason(s.topics.Err("t")) == "foreign_topic" })
		require.ErrorContains(t, s.topics.Err("t"), "--discard-local")
		eventually(t, "the other topic is mirrored", func() bool {
			e := x.view.Partition("u", 0)
			return e != nil && e.Record != nil && e.Record.State == epoch.StateMirroring
		})
		require.Nil(t, x.view.Partition("t", 0), "its clients notice nothing")
		end := func() int64 {
			ends, err := kadm.NewClient(fakeClient(t, dst)).ListEndOffsets(t.Context(), "t")
			require.NoError(t, err)
			o, ok := ends.Lookup("t", 0)
			require.True(t, ok)
			return o.Offset
		}
		require.EqualValues(t, 3, end(), "nothing was written")

		require.NoError(t, x.writer.PutCommands(t.Context(), ledger.Command{
			Mirror:       "m",
			Topic:        "t",
			Desired:      epoch.StateMirroring,
			Seq:          1,
			DiscardLocal: true,
		}))
		eventually(t, "mirrored", func() bool {
			e := x.view.Partition("t", 0)
			return e != nil && e.Record != nil && e.Record.State == epoch.StateMirroring && e.Live.Tail().VEnd == 5
		})
		require.Equal(t, []string{"a", "b", "c", "d", "e"}, virtual(t, dst, x.view, "t", 0))
	})
}

// A mirror whose source.bootstrap leads to the destination itself takes no topic,
// empty ones neither, and says what to correct.
func TestSourceIsDestination(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		c := fakeCluster(t, kfake.SeedTopics(1, "t"))
		require.NoError(t, ledger.EnsureTopic(t.Context(), kadm.NewClient(fakeClient(t, c)), 0))
		x := startManaged(t, c, c, "t")
		s := x.m.mirrors[0]
		eventually(t, "refused", func() bool {
			err := s.topics.State().Err
			return err != nil && strings.Contains(err.Error(), "correct source.bootstrap")
		})
		require.Nil(t, x.view.Partition("t", 0))
	})
}
