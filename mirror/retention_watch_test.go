package mirror

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

func TestRetentionLoss(t *testing.T) {
	const none = topicrules.Unlimited
	keeps := func(ms, bytes int64) topicrules.Retention { return topicrules.Retention{Millis: ms, Bytes: bytes} }
	for name, x := range map[string]struct {
		exact       bool
		src, dst    topicrules.Retention
		young, kept int64 // the source begins at 10 and the destination at 100
	}{
		"source keeps all":          {true, keeps(none, none), keeps(7, none), 10, 10},
		"source keeps the newer":    {true, keeps(20, none), keeps(7, none), 60, 60},
		"expired on both sides":     {true, keeps(7, none), keeps(7, none), 150, 100},
		"config corrected too late": {true, keeps(20, none), keeps(20, none), 60, 60},
		"perhaps only a hole":       {false, keeps(7, none), keeps(7, none), 60, 100},
		"equal size limits":         {true, keeps(none, 9), keeps(none, 9), 10, 100},
		"lower size limit":          {true, keeps(none, 9), keeps(none, 5), 10, 10},
	} {
		require.Equal(t, retentionLoss{10, x.kept, 100}, lossOf(logFront{deleted: 100, exact: x.exact}, 10, x.young, x.src, x.dst), name)
	}
}

// A stop learns of a deletion that is newer than the last periodic comparison.
func TestRetentionIsComparedOnDemand(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		src, dst := fakeCluster(t, kfake.SeedTopics(1, "t")), fakeCluster(t)
		cl := fakeClient(t, src)
		for range 5 {
			require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{Topic: "t", Value: []byte("x")}).FirstErr())
		}
		x, s := syncedByHand(t, src, dst)
		eventually(t, "the records", func() bool { return topics.MirroredEnd(x.view.Partition("t", 0)) == 5 })
		var below kadm.Offsets
		below.AddOffset("t", 0, 3, -1)
		_, err := kadm.NewClient(fakeClient(t, dst)).DeleteRecords(t.Context(), below)
		require.NoError(t, err)
		w := s.retention.Load()
		require.NoError(t, w.rounds.Another(t.Context(), w.wake))
		ws := slices.DeleteFunc(x.m.Warnings(), func(w Warning) bool { return w.Kind != "retention" })
		require.Len(t, ws, 1)
		require.Contains(t, ws[0].Text, "3 offsets that the source still keeps, in 1 partition (partition 0: 0 to 2)")
	})
}
