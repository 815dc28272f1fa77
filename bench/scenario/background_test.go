package scenario

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOneBurstIsNoBackground(t *testing.T) {
	left := []float64{18, 31, 17}
	got, err := usually(func() (v float64, _ error) {
		v, left = left[0], left[1:]
		return v, nil
	})
	require.NoError(t, err)
	require.InDelta(t, 18, got, 0)
}
