package producers

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestW18WhichTransactionsACheckpointNeeds(t *testing.T) {
	s, ok := ParseFlinkID("my-job-1-70")
	require.True(t, ok)
	require.Equal(t, FlinkID{"my-job", 1, 70}, s)
	for _, id := range []string{"", "job", "job-1", "-1-2", "1-2", "job-x-2", "job-1-", "job-1-+2"} {
		_, ok := ParseFlinkID(id)
		require.False(t, ok, id)
	}
	for _, c := range []struct {
		open  string
		epoch int16
		want  Dependency
	}{
		{"", 0, Unneeded},
		{"my-job-0-70", 0, Needed},
		{"my-job-0-71", 0, Needed},
		{"second-sink-0-70", 0, Needed},
		{"my-job-0-69 my-job-1-69", 0, Unneeded},
		{"my-job-0-69", 0, Unneeded},
		{"other-job-0-500 plain", 0, Unneeded},
		{"my-job-0-70", 8, Likely},
		{"my-job-0-70 my-job-1-2", 8, Unneeded},
		{"other-job-0-70", 8, Unneeded},
	} {
		require.Equal(t, c.want, s.NeededBy(strings.Fields(c.open), c.epoch), c)
	}
}
