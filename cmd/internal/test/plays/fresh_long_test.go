//go:build long && !race

package plays

import (
	"slices"
	"testing"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/twin"
)

func TestSimFresh(t *testing.T) { simulation(t).Fresh(t, 200) }

func TestFreshHistories(t *testing.T) { twins(t).Fresh(t, 200) }

func TestFreshHistoriesAtTwoSites(t *testing.T) { twin.AtTwoSites(twins(t)).Fresh(t, 100) }

func TestFreshEstates(t *testing.T) { estates(t).Fresh(t, 50) }

// A saved history may settle to reach the state that it is about, but not to keep away from a race. So it must pass without that too.
func TestSavedHistoriesInHaste(t *testing.T) {
	s := twins(t)
	s.Run(t, plot.Scheduled(twin.InHaste(s.Parsed(t, slices.Concat(savedTwinHistories(), faultsOfARelease())...)), s.Number(t, "COUNT", 1)))
}

// Holds and evictions are where one order of the goroutines in twenty has lost a record.
func TestSavedHistoriesUnderManySchedules(t *testing.T) {
	s := simulation(t)
	all := s.Parsed(t, slices.Concat(found(), afterTheDecision(), withZeroLoss())...)
	all = slices.DeleteFunc(all, func(h plot.History) bool { return !h.Has("zero") && !h.Takes("evict") })
	s.Shrink = 0
	s.Run(t, plot.Scheduled(all, s.Number(t, "COUNT", 20)))
}
