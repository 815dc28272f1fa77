package sim

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

func TestHistoriesCanBeReplayedAndUseEveryStep(t *testing.T) {
	unused := verbs()
	for _, s := range []plot.Series{Series(nil), Sites(nil), ZeroLoss(nil)} {
		for seed, h := range s.Seeded(0, 500) {
			require.Equal(t, h, s.Generate(uint64(seed)))
			require.Equal(t, h, s.Parsed(t, h.String())[0])
			for _, step := range h.Steps {
				delete(unused, step.Verb)
			}
		}
	}
	require.Empty(t, unused)
}
