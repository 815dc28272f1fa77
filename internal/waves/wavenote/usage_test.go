package wavenote

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/clients"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

func TestANoteKeepsTheNewestUsesThatFit(t *testing.T) {
	now := time.Unix(1e9, 0).UTC()
	seen := Usage{Since: now.Add(-time.Hour)}
	for i := range 2000 {
		seen.Uses = append(seen.Uses, waves.Use{
			Client: clients.Client{Front: "a", ID: "\"<\n", Host: "::1"},
			Kind:   waves.Joins,
			Name:   fmt.Sprint(i, strings.Repeat("x", 1000)),
			Last:   now.Add(-time.Duration(i) * time.Second),
		})
	}
	n := Note("one", seen, now)
	require.LessOrEqual(t, len(n.Value), ledger.MaxNoteBytes)
	value, err := usesNote.Read(n)
	require.NoError(t, err)
	got := value.usage()
	require.Greater(t, len(got.Uses), 500)
	require.Equal(t, waves.Merge(seen.Uses[:len(got.Uses)]), waves.Merge(got.Uses))
	require.Equal(t, Usage{Since: seen.Since, Missed: seen.Uses[len(got.Uses)].Last}, Usage{Since: got.Since, Missed: got.Missed})
}
