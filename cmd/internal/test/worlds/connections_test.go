package worlds

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/kafka/connlimit"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
)

func TestAnInstanceAtRestHasFewConnectionsToABroker(t *testing.T) {
	for name, keys := range map[string]string{"default": "", "zero loss": holding, "transactions": ", zero_loss: {transactions: true}"} {
		for _, roundTrip := range []time.Duration{0, 20 * time.Millisecond, 200 * time.Millisecond} {
			t.Run(fmt.Sprint(name, " ", roundTrip), func(t *testing.T) {
				runTwoSites(t, func(s *twoSites) {
					require.NoError(s, s.clusters[primary].CreateTopic("tall", 40, nil))
					require.NoError(s, s.clusters[primary].CreateTopic("other", 40, nil))
					s.Net.SetLink(primary, standby, simnet.Link{Delay: roundTrip / 2})
					s.Net.SetLink(standby, primary, simnet.Link{Delay: roundTrip / 2})
					clients := s.begin()
					for range 10 {
						s.write(clients[primary], "busy")
					}
					for _, cl := range clients {
						cl.Close()
					}
					time.Sleep(90 * time.Second)
					most := map[string]int{}
					for range 1300 {
						time.Sleep(100 * time.Millisecond)
						for _, from := range []string{primary, standby} {
							for _, to := range []string{primary, standby} {
								way := from + " to " + to
								most[way] = max(most[way], s.Net.Connections("at-"+from, to))
							}
						}
					}
					s.Log(most)
					for way, n := range most {
						require.Positive(s, n, way)
						require.LessOrEqual(s, n, connlimit.AtRest, way)
					}
				}, func(s *twoSites) { s.mirrorKeys = keys })
			})
		}
	}
}
