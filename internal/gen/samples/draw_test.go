//go:build stories

package samples_test

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// Two releases give the test a history that never changes.
const (
	earlier = "959c0bd5"
	later   = "c15d51fd"
)

func draw(t *testing.T, args ...string) string {
	out, err := exec.CommandContext(t.Context(), "./draw.py", append(args, "--since", earlier, "--at", later)...).CombinedOutput()
	require.NoError(t, err, string(out))
	return string(out)
}

func TestASeedDecidesTheSample(t *testing.T) {
	testkafka.RequirePrograms(t, "git", "python3")
	testkafka.RequireCommit(t, earlier)
	testkafka.RequireCommit(t, later)

	for kind, last := range map[string]string{"files": "10", "conditions": "20", "types": "30", "comments": "20"} {
		sample := draw(t, kind, "1")
		require.Contains(t, sample, "\n"+last+". ", kind)
		require.NotContains(t, sample, "_test.go", kind)
		require.Equal(t, sample, draw(t, kind, "1"), kind)

		_, items, _ := strings.Cut(sample, "\n") // The first line names the seed.
		require.NotContains(t, draw(t, kind, "2"), items, kind)
	}
}
