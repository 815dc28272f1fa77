package attempt

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

func TestALossHasATimeOrSaysWhatToGoBy(t *testing.T) {
	t.Parallel()
	second := func(n int64) ledger.Left { return ledger.Left{Heard: time.Unix(n, 0)} }
	const unknown = ", it is not known from what time on records may be missing. Go by the timestamp of "
	for want, lefts := range map[string][]ledger.Left{
		"Records that the source acknowledged after 1970-01-01 00:00:01.000 UTC may be missing.": {second(2), second(1)},

		"For partition t-1" + unknown + "its last record, 1970-01-01 00:00:03.000 UTC. " +
			"The other partitions have all that the source acknowledged before 1970-01-01 00:00:09.000 UTC.": {second(9), {Timestamp: 3000}},

		"For partition t-0, t-1" + unknown +
			"each one's last record; the oldest is 1970-01-01 00:00:03.000 UTC.": {{Timestamp: 4000}, {Timestamp: 3000}},

		"For partition t-0" + unknown + "a partition's last record, and count an empty one as lost. " +
			"Offsets that are known to be missing: 5.": {{Timestamp: -1, SourceEnd: 5}},
	} {
		var parts []*ledger.Partition
		for i := range lefts {
			parts = append(parts, &ledger.Partition{Topic: "t", Partition: int32(i), Record: &ledger.PartitionState{Left: &lefts[i]}})
		}
		require.Equal(t, want, lossText(parts, time.Unix(10, 0)))
	}
}

// A topic that was created after the source's last list is missing altogether.
func TestALossBeginsNoLaterThanTheLastListOfTopics(t *testing.T) {
	t.Parallel()
	parts := []*ledger.Partition{{Topic: "t", Record: &ledger.PartitionState{Left: &ledger.Left{Heard: time.Unix(9, 0)}}}}
	require.Equal(t, "Records that the source acknowledged after 1970-01-01 00:00:07.000 UTC may be missing.",
		lossText(parts, time.Unix(7, 0)))
}
