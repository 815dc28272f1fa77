package mirror

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

// syncedByHand mirrors topic t and syncs only when syncNow is called.
func syncedByHand(t testing.TB, src, dst *kfake.Cluster) (*managed, *runningMirror) {
	t.Helper()
	require.NoError(t, ledger.EnsureTopic(t.Context(), kadm.NewClient(fakeClient(t, dst)), 0))
	x := startManagedWith(t, src, dst, func(o *MirrorOptions) { o.Refresh = time.Hour }, "t")
	eventually(t, "mirrored", func() bool { return x.state("t", 0) == epoch.StateMirroring })
	return x, x.m.mirrors[0]
}

// A source without topic ids may add partitions, but not to a topic that it has created again.
func TestRecreatedWithoutTopicIDs(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		src := fakeCluster(t, kfake.SeedTopics(1, "t"), kfake.MaxVersions(kversion.V2_7_0()))
		dst := fakeCluster(t)
		cl := fakeClient(t, src)
		there := kadm.NewClient(cl)
		require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{Topic: "t", Value: []byte("x")}).FirstErr())
		x, s := syncedByHand(t, src, dst)
		eventually(t, "the record", func() bool { return topics.MirroredEnd(x.view.Partition("t", 0)) == 1 })
		_, err := there.UpdatePartitions(t.Context(), 2, "t")
		require.NoError(t, err)
		require.NoError(t, s.topics.SyncNow(t.Context()))
		eventually(t, "the added partition", func() bool { return x.state("t", 1) == epoch.StateMirroring })

		_, err = there.DeleteTopic(t.Context(), "t")
		require.NoError(t, err)
		_, err = there.CreateTopic(t.Context(), 4, 1, nil, "t")
		require.NoError(t, err)
		require.NoError(t, s.topics.SyncNow(t.Context()))
		rows, _ := x.m.Topics()
		require.Len(t, rows, 1)
		require.Equal(t, fault.Recreated, rows[0].Reason)
		require.Nil(t, x.view.Partition("t", 2))
	})
}
