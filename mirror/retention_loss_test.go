package mirror

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completeness"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/topics/beginnote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

// The source begins at 10 and the destination at 100.
func TestRetentionLoss(t *testing.T) {
	const none, kept, lost, unknown = topicrules.Unlimited, completeness.OldestKept, completeness.OldestLost, completeness.OldestUnknown
	keeps := func(ms, bytes int64) topicrules.Retention { return topicrules.Retention{Millis: ms, Bytes: bytes} }
	records := func(int64, int64) (bool, error) { return true, nil }
	hole := func(int64, int64) (bool, error) { return false, nil }
	unread := func(int64, int64) (bool, error) { return false, errLongHole }
	for name, x := range map[string]struct {
		src, dst    topicrules.Retention
		young, size int64                            // a size of 0 is not known
		source      func(int64, int64) (bool, error) // nil if the copy's beginning is exact
		kept        int64
		want        completeness.Oldest
	}{
		"source keeps all":           {keeps(none, none), keeps(7, none), 10, 0, nil, 10, lost},
		"source keeps the newer":     {keeps(20, none), keeps(7, none), 60, 0, nil, 60, lost},
		"expired on both sides":      {keeps(7, none), keeps(7, none), 150, 0, nil, 100, kept},
		"config corrected too late":  {keeps(20, none), keeps(20, none), 60, 0, nil, 60, lost},
		"only a hole":                {keeps(7, none), keeps(7, none), 60, 0, hole, 100, kept},
		"records before the hole":    {keeps(7, none), keeps(7, none), 60, 0, records, 60, lost},
		"perhaps only a hole":        {keeps(7, none), keeps(7, none), 60, 0, unread, 60, unknown},
		"as large as the limit":      {keeps(none, 9), keeps(none, 9), 10, 9, nil, 100, kept},
		"smaller than the limit":     {keeps(none, 9), keeps(none, 9), 10, 8, nil, 10, lost},
		"nothing but an equal limit": {keeps(none, 9), keeps(none, 9), 10, 0, nil, 10, unknown},
		"lower size limit":           {keeps(none, 9), keeps(none, 5), 10, 0, nil, 10, lost},
	} {
		l := startGap{
			start: copyStart{deleted: 100, exact: x.source == nil},
			from:  10,
			src:   x.src,
			dst:   x.dst,
		}.loss(x.young, x.size, x.size > 0, x.source)
		require.Equal(t, []any{x.kept, x.want}, []any{l.kept, l.oldest()}, name)
	}
}

func TestDeletedRecordsInASegmentAreNoPartOfACopy(t *testing.T) {
	copyFrom := func(offset int64) startGap { return startGap{start: copyStart{deleted: offset}, end: 100} }
	require.EqualValues(t, 750, copyFrom(25).effectiveSize(750, 1000))
	require.EqualValues(t, 500, copyFrom(75).effectiveSize(1000, 1000))
}

func TestHasRecordsSkipsAbortedTransactions(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		src := fakeCluster(t, kfake.SeedTopics(1, "t"))
		cl := fakekafka.Client(t, src, kgo.TransactionalID("app"))
		for _, end := range []kgo.TransactionEndTry{kgo.TryAbort, kgo.TryCommit} {
			require.NoError(t, cl.BeginTransaction())
			require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{Topic: "t"}).FirstErr())
			require.NoError(t, cl.EndTransaction(t.Context(), end))
		}
		source, err := ask.Topics(t.Context(), cl, "t")
		require.NoError(t, err)
		for to, want := range map[int64]bool{2: false, 3: true} {
			found, err := hasRecords(t.Context(), source, partkey.Of("t", 0), 0, to)
			require.NoError(t, err)
			require.Equal(t, want, found, "below offset %d", to)
		}
	})
}

// A failover learns of a deletion that is newer than the last periodic comparison.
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
		require.NoError(t, w.rounds.WakeAndWait(t.Context(), w.wake))
		ws := slices.DeleteFunc(x.m.Warnings(), func(w Warning) bool { return w.Kind != "retention" })
		require.Len(t, ws, 1)
		require.Contains(t, ws[0].Text, "3 offsets that the source still keeps, in 1 partition (partition 0: 0 to 2)")
	})
}

func TestOnlyItsNoteExcusesACopyThatBeginsLate(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newBeginRig(t)
		r.create("late", "delete")
		_, err := kadm.NewClient(r.cl).AlterTopicConfigs(t.Context(), []kadm.AlterConfig{{Name: "retention.ms", Value: new("-1")}}, "late")
		require.NoError(t, err)
		x := r.start(hour(1), "late")
		r.begins("late", 0, 2)
		name := x.m.mirrors[0].o.Name
		oldest := func() completeness.Oldest {
			x.m.CompareRetention(t.Context(), name)
			return x.m.Oldest(name)[partkey.Of("late", 0)]
		}
		require.Equal(t, completeness.OldestKept, oldest())

		require.NoError(t, x.m.opts.Writer.PutNotes(t.Context(), beginnote.Local.Tombstone("late")))
		require.Equal(t, completeness.OldestLost, oldest())

		_, err = kadm.NewClient(r.cl).DeleteRecords(t.Context(), kadm.Offsets{"late": {0: {Topic: "late", At: 2}}})
		require.NoError(t, err)
		require.Equal(t, completeness.OldestKept, oldest(), "the source lacks them too")
	})
}
