package mirror

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

func TestAGlanceSumsUpLikeAWholeSample(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		src, dst := fakeCluster(t, kfake.SeedTopics(8, "t")), fakeCluster(t)
		require.NoError(t, ledger.EnsureTopic(t.Context(), kadm.NewClient(fakeClient(t, dst)), 0))
		x := startManaged(t, src, dst, "t")
		x.reaches(t, "t", epoch.StateMirroring)
		for range 2 { // a rate needs two samples
			time.Sleep(3100 * time.Millisecond)
			x.m.Measure(x.view.All())
		}
		same := func(readings int) {
			t.Helper()
			time.Sleep(4100 * time.Millisecond)
			glance := x.m.Glance()[0]
			require.Len(t, glance.Partitions, readings)
			got := glance.Sum("i", nil, time.Now())
			want := x.m.Measure(x.view.All())[0].Sum("i", nil, time.Now())
			require.Equal(t, want, got)
		}
		same(0)
		require.NoError(t, x.writer.PutCommands(t.Context(),
			ledger.Command{Mirror: "m", Topic: "t", Partition: 1, Seq: 1, Desired: epoch.StatePaused},
			ledger.Command{Mirror: "m", Topic: "t", Partition: 2, Seq: 1, Desired: epoch.StateStopped}))
		same(1)
		src.Close()
		same(7)
	})
}

func TestStuckPartitionsKeepNoOthersFromStarting(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		working, began := 0, time.Now()
		room := startLimiter{working: func() int { return working }, limit: 10}
		for ; working < 40; working++ {
			require.True(t, room.await(t.Context(), startStallTimeout))
			require.Equal(t, working >= 10, time.Since(began) > 0)
		}
		require.Equal(t, 2*(startStallTimeout+startPause), time.Since(began))
	})
}
