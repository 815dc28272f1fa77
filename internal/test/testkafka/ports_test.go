package testkafka_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// Port blocks never overlap and lie below the ephemeral range.
func TestReservePorts(t *testing.T) {
	seen := map[int]bool{}
	for range 5 {
		p, err := testkafka.ReservePorts(3)
		require.NoError(t, err)
		defer p.Release()
		require.False(t, seen[p.First], "given out twice")
		seen[p.First] = true
		require.Less(t, p.First+16, 32768)
		require.True(t, strings.HasPrefix(p.Addr(1), "127.0.0.1:"))
	}
	_, err := testkafka.ReservePorts(17)
	require.Error(t, err)
}
