package active

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

// The model keeps a set of changed members for each reader, which is what the cursors save.
func TestAgainstAModel(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	var s Set[int]
	var cursors [2]Cursor
	var lost [2]bool
	members := map[int]*Entry[int]{}
	reasons := map[int]Reason{}
	changed := [2]map[int]bool{{}, {}}
	require.Empty(t, s.Active(nil))
	for range 5000 {
		n, reader := rng.IntN(12), rng.IntN(2)
		switch m, step := members[n], rng.IntN(10); {
		case m == nil:
			members[n], changed[0][n], changed[1][n] = s.Add(n), true, true
		case step == 0:
			m.Remove()
			m.SetReason(1, true)
			delete(members, n)
			delete(reasons, n)
			lost = [2]bool{true, true}
		case step < 7:
			r, has := Reason(rng.IntN(3)), rng.IntN(3) == 0
			reasons[n] &^= r
			if has {
				reasons[n] |= r
			}
			m.SetReason(r, has)
			changed[0][n], changed[1][n] = true, true
		default:
			var active, seen []int
			for n, m := range members {
				_, quiet := m.Idle()
				require.Equal(t, reasons[n] == 0, quiet)
				if !quiet {
					active = append(active, n)
				}
				if !quiet || changed[reader][n] {
					seen = append(seen, n)
				}
			}
			got, gone := s.Since(&cursors[reader])
			require.ElementsMatch(t, seen, got)
			require.ElementsMatch(t, active, s.Active(nil))
			require.Equal(t, lost[reader], gone)
			changed[reader], lost[reader] = map[int]bool{}, false
		}
	}
}
