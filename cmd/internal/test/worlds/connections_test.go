package worlds

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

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

// The front and the mirror of the standby's instance reach the primary from one address.
func TestABacklogMakesRoomForClients(t *testing.T) {
	const limit, clients, records, roundTrip = 60, 35, 2000, 200 * time.Millisecond
	for name, noAccept := range map[string]bool{"max.connections.per.ip": false, "max.connections": true} {
		t.Run(name, func(t *testing.T) {
			runTwoSites(t, func(s *twoSites) {
				require.NoError(s, s.clusters[primary].CreateTopic("bulk", 1, nil))
				s.Net.SetLink(primary, standby, simnet.Link{Delay: roundTrip / 2, Window: 48 << 10})
				s.Net.SetLink(standby, primary, simnet.Link{Delay: roundTrip / 2})
				s.begin()
				time.Sleep(time.Minute)
				s.Net.SetLink(standby, primary, simnet.Link{Delay: roundTrip / 2, MaxConnections: limit, NoAccept: noAccept})
				s.pile(s.direct(primary), "bulk", records)
				require.Eventually(s, func() bool {
					return s.Net.Connections("at-"+standby, primary) > limit-clients+10
				}, time.Minute, time.Second, "the backlog must take the room of the clients")

				ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
				defer cancel()
				began := time.Now()
				var all errgroup.Group
				for range clients {
					seed := s.client(standby).SeedBrokers()[0]
					all.Go(func() error { return keepConnected(ctx, seed, began.Add(40*time.Second)) })
				}
				require.NoError(s, all.Wait())
				require.Less(s, s.stored(standby, "bulk"), int64(records), "the backlog has lasted")
			})
		})
	}
}

// keepConnected sends a request each second until the given time, and returns the error of the last.
func keepConnected(ctx context.Context, broker kmsg.Requestor, until time.Time) (err error) {
	for time.Now().Before(until) {
		_, err = kmsg.NewPtrListGroupsRequest().RequestWith(ctx, broker)
		time.Sleep(time.Second)
	}
	return err
}
