package topics

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicadmin"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// A fill that switches retention off names the policy too, although that stays.
func TestARepeatedValueWasNotTakenBack(t *testing.T) {
	compact := map[string]string{"cleanup.policy": "compact"}
	for now, contested := range map[string]bool{"compact": false, "delete": true} {
		var f configSync
		f.detectReverts(configSync{at: time.Now(), found: compact}, topicrules.Configs{"cleanup.policy": {Value: now}},
			topicrules.Plan{Alter: compact, Set: compact}, compact)
		require.Equal(t, contested, f.contested(), now)
	}
}

func TestAnOlderListOfConfigsDoesNotUndoANewerOneBeforeCopyingBegins(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, kfake.SeedTopics(1, "t"))
		other := r.local.NewSyncer(r.o, standIn{r}, standIn{r})
		older := r.looked()
		_, err := r.src.AlterTopicConfigs(t.Context(), []kadm.AlterConfig{{Name: "retention.ms", Value: new("9000000000")}}, "t")
		require.NoError(t, err)
		r.synced()

		require.NoError(t, other.sync(t.Context(), older))
		configs, err := topicadmin.Configs(t.Context(), r.dst, "t")
		require.NoError(t, err)
		require.Equal(t, "9000000000", configs["t"]["retention.ms"].Value)
	})
}

func TestPartitionsThatAnotherInstanceHasAddedAreNoFailure(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, kfake.SeedTopics(1, "t"))
		other := r.local.NewSyncer(r.o, standIn{r}, standIn{r})
		r.begun()
		older := r.looked()
		_, err := r.src.UpdatePartitions(t.Context(), 2, "t")
		require.NoError(t, err)
		r.synced()

		require.NoError(t, other.sync(t.Context(), older))
		require.True(t, other.Pending())
		require.Empty(t, other.Failed())
	})
}

func TestAnotherInstancesChangeWasNotTakenBack(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, kfake.SeedTopics(1, "t"))
		other := r.local.NewSyncer(r.o, standIn{r}, standIn{r})
		set := func(at *kadm.Client, value string) {
			_, err := at.AlterTopicConfigs(t.Context(), []kadm.AlterConfig{{Name: "retention.ms", Value: &value}}, "t")
			require.NoError(t, err)
		}
		set(r.src, "90000000")
		r.begun()
		r.synced()

		// Somebody lowers the retention for a moment, and only the other instance sees that.
		set(r.src, "1000")
		require.NoError(t, other.sync(t.Context(), r.looked()))
		set(r.src, "90000000")
		require.Empty(t, r.synced().warnings)

		r.synced()
		set(r.dst, "1000")
		require.Empty(t, r.synced().warnings, "one change may be another instance's late request")
		require.True(t, r.Contested("t"), "the topic is watched all the same")

		r.synced()
		set(r.dst, "1000")
		require.Len(t, r.synced().warnings, 1, "a second change at the destination's brokers is somebody else's")
	})
}
