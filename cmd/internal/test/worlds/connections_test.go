package worlds

import (
	"context"
	"crypto/tls"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/cli"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/estate"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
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
					requireFewConnections(s.World, connlimit.AtRest, []way{
						{"at-" + primary, primary}, {"at-" + primary, standby}, {"at-" + standby, primary}, {"at-" + standby, standby},
					})
				}, func(s *twoSites) { s.mirrorKeys = keys })
			})
		}
	}
}

func TestWavesAndSiblingsAtRestHaveFewConnectionsToABroker(t *testing.T) {
	var topics, waves []string
	var siblings []estate.Mirror
	for n := range 6 {
		topic := fmt.Sprint("t", n)
		topics = append(topics, topic)
		waves = append(waves, fmt.Sprintf("{name: w%d, clients: {ids: [c%[1]d]}, topics: [%s]}", n, topic))
		siblings = append(siblings, estate.Mirror{Name: topic, Keys: "topics: {include: [" + topic + "]}"})
	}
	inWaves := []estate.Mirror{{Name: "dc1", Keys: estate.WithWaves(waves[1:]...)}}
	for name, o := range map[string]estate.Options{
		"waves":              {Shape: world.Alone, Mirrors: inWaves},
		"waves at two sites": {Shape: world.TwoSites, Mirrors: inWaves},
		"siblings":           {Shape: world.Alone, Mirrors: siblings},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o.Topics = topics
			world.Run(t, world.Options{Main: cli.Execute}, func(w *world.World) {
				s := estate.Start(w, o)
				writer := s.Connect("writer", s.Source.Addr(0))
				for _, topic := range topics {
					require.NoError(s, writer.ProduceSync(s.Context(), &kgo.Record{Topic: topic}).FirstErr())
				}
				requireFewConnections(w, connlimit.AtRest+connlimit.PerFurtherMirror*(len(o.Mirrors)-1), waysToBrokers(s))
			})
		})
	}
}

// way leads from an instance to a broker.
type way struct{ from, to string }

// waysToBrokers pairs each instance with each broker.
func waysToBrokers(s *estate.Deployment) (ways []way) {
	for _, node := range s.Nodes() {
		for _, site := range s.Sites {
			for id := range s.Brokers {
				ways = append(ways, way{node.ID, fmt.Sprintf("%s-broker-%d", site.Name, id)})
			}
		}
	}
	return ways
}

// requireFewConnections lets the instances come to rest, and then watches them for longer than their slowest loop takes.
func requireFewConnections(w *world.World, limit int, ways []way) {
	time.Sleep(90 * time.Second)
	most := map[way]int{}
	for range 1300 {
		time.Sleep(100 * time.Millisecond)
		for _, each := range ways {
			most[each] = max(most[each], w.Net.Connections(each.from, each.to))
		}
	}
	w.Log(most)
	for each, n := range most {
		require.Positive(w, n, each)
		require.LessOrEqual(w, n, limit, each)
	}
}

// The front and the mirror of the standby's instance reach the primary from one address.
func TestABacklogMakesRoomForClients(t *testing.T) {
	const limit, clients, records, roundTrip = 60, 35, 2000, 200 * time.Millisecond
	for name, c := range map[string]struct{ noAccept, tls bool }{
		"max.connections.per.ip":          {},
		"max.connections":                 {noAccept: true},
		"max.connections.per.ip with TLS": {tls: true},
		"max.connections with TLS":        {noAccept: true, tls: true},
	} {
		t.Run(name, func(t *testing.T) {
			var prepare []func(*twoSites)
			if c.tls {
				prepare = append(prepare, encrypted(t))
			}
			runTwoSites(t, func(s *twoSites) {
				require.NoError(s, s.clusters[primary].CreateTopic("bulk", 1, nil))
				s.Net.SetLink(primary, standby, simnet.Link{Delay: roundTrip / 2, Window: 48 << 10})
				s.Net.SetLink(standby, primary, simnet.Link{Delay: roundTrip / 2})
				s.begin()
				time.Sleep(time.Minute)
				s.Net.SetLink(standby, primary, simnet.Link{Delay: roundTrip / 2, MaxConnections: limit, NoAccept: c.noAccept})
				s.pile(s.direct(primary), "bulk", records)
				require.Eventually(s, func() bool {
					return s.Net.Connections("at-"+standby, primary) > limit-clients+10
				}, time.Minute, time.Second, "the backlog must take the room of the clients")

				ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
				defer cancel()
				began := time.Now()
				lockedOut := make([]time.Duration, clients)
				var all sync.WaitGroup
				for i := range clients {
					seed := s.client(standby).SeedBrokers()[0]
					all.Go(func() { lockedOut[i] = keepConnected(ctx, seed, began) })
				}
				all.Wait()
				s.Log("the last client is served after", slices.Max(lockedOut))
				require.Less(s, slices.Max(lockedOut), 20*time.Second)
				require.Less(s, s.stored(standby, "bulk"), int64(records), "the backlog has lasted")
			}, prepare...)
		})
	}
}

// encrypted gives the brokers and the listeners TLS.
func encrypted(t *testing.T) func(*twoSites) {
	return func(s *twoSites) {
		ca := tlstest.NewCA(t)
		authority, _ := ca.OwnFiles(t, s.dir, "ca")
		front, frontKey := ca.Files(t, s.dir, "front", "front", instanceIP(primary), instanceIP(standby))
		s.clusterKeys = fmt.Sprintf(", tls: {enabled: true, ca_file: %q}", authority)
		s.listenerKeys = fmt.Sprintf(", tls: {enabled: true, cert_file: %q, key_file: %q}", front, frontKey)
		broker := ca.Certificate(t, "broker", "127.0.1.1", "127.0.2.1")
		s.brokerOpts = []kfake.Opt{kfake.TLS(&tls.Config{Certificates: []tls.Certificate{broker}})}
		s.clientOpts = func(site string) kgo.Opt { return s.dialsTLS(site, &tls.Config{RootCAs: ca.Pool}) }
	}
}

// keepConnected sends a request each second for 40 s. It returns for how long after began a request has failed or waited.
func keepConnected(ctx context.Context, broker kmsg.Requestor, began time.Time) (lockedOut time.Duration) {
	for time.Since(began) < 40*time.Second {
		sent := time.Now()
		_, err := kmsg.NewPtrListGroupsRequest().RequestWith(ctx, broker)
		if err != nil || time.Since(sent) > 2*time.Second {
			lockedOut = time.Since(began)
		}
		time.Sleep(time.Second)
	}
	return lockedOut
}
