package topics

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

// An instance finds the topic that another one has just created, before its view has that one's records.
func TestALaggingViewKeepsTheSourcesID(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, kfake.SeedTopics(1, "t"))
		first := r.synced()
		record, id := *r.view.Partition("t", 0).Record, r.view.TopicIDs("t").Shown
		require.EqualValues(t, first.Source.ID, id)
		require.NoError(t, r.local.Writer.Delete(t.Context(), "t", 0))

		lagsUntil := time.Now().Add(4 * time.Second)
		r.here.ControlKey(int16(kmsg.Fetch), func(kmsg.Request) (kmsg.Response, error, bool) {
			r.here.SleepControl(func() { time.Sleep(time.Until(lagsUntil)) })
			return nil, nil, false
		})
		time.Sleep(3 * time.Second) // the Fetches that were waiting end
		var other sync.WaitGroup
		other.Go(func() { r.local.Owned.PutAll(t.Context(), []*ledger.PartitionState{&record}) })
		r.synced()
		other.Wait()
		require.Equal(t, id, r.view.TopicIDs("t").Shown)
	})
}
