package libraries_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/foreign"
)

func TestTallyOf(t *testing.T) {
	inputs := []string{"1", "2", "11"}
	require.Zero(t, foreign.TallyOf(inputs, []string{"11 1", "2 1", "1 2"}))
	require.Zero(t, foreign.TallyOf(inputs, inputs))
	require.Equal(t, foreign.Tally{Missing: []int{2}, Repeated: []int{1}}, foreign.TallyOf(inputs, []string{"1", "11", "1"}))
	require.Equal(t, foreign.Tally{Wrong: []string{"11 1", "2 2", "3 1", "x"}},
		foreign.TallyOf(inputs, []string{"1 1", "11 1", "2 2", "3 1", "x"}))
}
