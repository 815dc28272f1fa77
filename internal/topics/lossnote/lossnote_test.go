package lossnote

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

func TestMuch(t *testing.T) {
	for _, c := range []struct {
		lost, all     int
		much, several bool
	}{
		{0, 0, false, false},
		{1, 1, true, false},
		{1, 2, false, false},
		{2, 3, true, false},
		{3, 5, true, true},
		{3, 6, false, false},
		{9, 20, false, false},
		{10, 100, true, true},
		{10, 101, false, false},
		{500, 5000, true, true},
	} {
		require.Equal(t, c.much, IsDisaster(c.lost, c.all), c)
		require.Equal(t, c.several, IsMassLoss(c.lost, c.all), c)
	}
}

type garbled struct{}

func (garbled) Note(string, string) *ledger.Note { return &ledger.Note{Value: []byte(`{"later":1}`)} }

func TestUnreadableLossIsOpen(t *testing.T) {
	open := Undecided(garbled{}, "m", time.Now())
	require.Len(t, open, 4, "one for each kind")
	require.ErrorContains(t, open[0].Err, "later")
}
