package worlds

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
)

func TestAFrontThatIsStartingIsNotMissing(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		s.Net.SetLink(primary, standby, simnet.Link{Delay: 50 * time.Millisecond})
		s.start(primary)
		var all string
		for began := time.Now(); time.Since(began) < 10*time.Second; time.Sleep(10 * time.Millisecond) {
			proposed, _ := s.try(primary, "waves")
			said, _ := s.try(primary, checkStandby)
			require.NotContains(s, proposed+said, "no listener is a front")
			all += said
		}
		require.Contains(s, all, "front is not registered in the ledger yet")
	})
}
