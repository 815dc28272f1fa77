package topics

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

func TestTheSameLookSyncsOnlyWhatCanGetOn(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, foreign := newRig(t, kfake.SeedTopics(2, "t")), ledger.PartitionOf("t", 1)
		r.local.Owned.Fence(foreign)
		l := r.looked()
		again := func() *Topic {
			require.NoError(t, r.sync(t.Context(), l))
			return r.State().Topics["t"]
		}
		waiting := again()
		require.ErrorIs(t, waiting.Err, ErrPending)
		require.Same(t, waiting, again())
		r.local.Owned.MarkEnded(map[int32]bool{foreign: true})
		require.NoError(t, r.local.Owned.Acquire(t.Context(), foreign))
		done := again()
		require.NoError(t, done.Err)
		require.Same(t, done, again())
		require.NotSame(t, done, r.synced())
	})
}

func TestAnUnfitTopicNeedsNoSyncOfAll(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, kfake.SeedTopics(1, "t"))
		r.begun()
		l := r.looked()
		_, err := r.src.AlterTopicConfigs(t.Context(), []kadm.AlterConfig{{Name: "delete.retention.ms", Value: new("7000")}}, "t")
		require.NoError(t, err)
		since := time.Now()
		require.NotEmpty(t, r.PendingConfigs("t", since))
		time.Sleep(time.Second)
		require.True(t, r.syncConfigsOnly(t.Context(), l))
		require.Empty(t, r.PendingConfigs("t", since))
		require.Empty(t, r.resync)
		require.Equal(t, 7*time.Second, r.State().Topics["t"].Dest.KeepsTombs, "the look's configs are too old")

		time.Sleep(SnapshotTTL)
		require.NotEmpty(t, r.PendingConfigs("t", time.Now()))
		require.False(t, r.syncConfigsOnly(t.Context(), l))
	})
}
