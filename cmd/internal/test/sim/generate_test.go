package sim

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestHistoriesCanBeReplayedAndUseEveryStep(t *testing.T) {
	unused := verbs()
	s := Series(nil)
	for seed, h := range s.FromSeeds(0, 2000) {
		require.Equal(t, h, s.Generate(uint64(seed)))
		require.Equal(t, h, s.MustParse(t, h.String())[0])
		for _, step := range h.Steps {
			delete(unused, step.Verb)
		}
	}
	require.Empty(t, unused)
}
