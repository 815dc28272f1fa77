//go:build long && !race

package plays

import (
	"slices"
	"testing"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/twin"
)

func TestSimFresh(t *testing.T) { simulation(t).RunFresh(t, 200) }

func TestFreshHistories(t *testing.T) { twins(t).RunFresh(t, 200) }

func TestFreshHistoriesAtTwoSites(t *testing.T) { twin.AtTwoSites(twins(t)).RunFresh(t, 100) }

func TestFreshLives(t *testing.T) { lives(t).RunFresh(t, 100) }

func TestFreshEstates(t *testing.T) { estates(t).RunFresh(t, 50) }

// A saved history may settle to reach the state that it is about, but not to keep away from a race. So it must pass without that too.
func TestSavedHistoriesInHaste(t *testing.T) {
	s := twins(t)
	s.Run(t, plot.WithSchedules(twin.WithoutSettle(s.MustParse(t, slices.Concat(savedTwinHistories(), faultsOfARelease())...)),
		s.EnvInt(t, "COUNT", 1)))
}

// Holds and evictions are where one order of the goroutines in twenty has lost a record.
func TestSavedHistoriesUnderManySchedules(t *testing.T) {
	s := simulation(t)
	all := s.MustParse(t, slices.Concat(found(), afterTheDecision(), withZeroLoss())...)
	all = slices.DeleteFunc(all, func(h plot.History) bool { return !h.Has("zero") && !h.HasStep("evict") })
	s.Shrink = 0
	s.Run(t, plot.WithSchedules(all, s.EnvInt(t, "COUNT", 20)))
}
