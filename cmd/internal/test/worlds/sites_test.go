package worlds

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/cli"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
)

// These are the acceptance cases of an installation at two sites. The simulation plays random ones.

const primary, standby = "primary", "standby"

// twoSites has a cluster and an instance at each site, 20 ms apart. The maps go by the name of the site.
type twoSites struct {
	*world.World
	plan      *world.Installation
	dir       string
	clusters  map[string]*world.Cluster
	instances map[string]*world.Instance
	written   []string // what was acknowledged, and must not be lost

	// These add to the brokers' options, the clients', and the file's keys of the listener and of each cluster.
	brokerOpts                []kfake.Opt
	optsOf                    [2][]kfake.Opt // for one cluster
	clientOpts                func(site string) kgo.Opt
	listenerKeys, clusterKeys string
	mirrorKeys, topicKeys     string // the same for the mirror, and for its topics
}

func otherSite(site string) string {
	return map[string]string{primary: standby, standby: primary}[site]
}

func instanceIP(site string) string {
	return map[string]string{primary: "127.0.1.11", standby: "127.0.2.11"}[site]
}

func runTwoSites(t *testing.T, f func(*twoSites), prepare ...func(*twoSites)) {
	t.Parallel()
	world.Run(t, world.Options{Main: cli.Execute}, func(w *world.World) {
		s := &twoSites{World: w, dir: t.TempDir(), clusters: map[string]*world.Cluster{}, instances: map[string]*world.Instance{}}
		for _, p := range prepare {
			p(s)
		}
		s.plan = w.Install(world.Plan{
			Names:     [2]string{primary, standby},
			Instances: [2][]string{{"at-" + primary}, {"at-" + standby}},
			Brokers:   1,
			Fake:      s.brokerOpts,
			FakeOf:    s.optsOf,
		})
		for _, site := range s.plan.Sites {
			s.clusters[site.Name] = site.Cluster
		}
		require.NoError(w, s.clusters[primary].CreateTopic("t", 1, nil))
		s.link(false)
		f(s)
	})
}

func (s *twoSites) link(cut bool) {
	s.Net.SetLink(primary, standby, simnet.Link{Delay: 10 * time.Millisecond, Down: cut})
	s.Net.SetLink(standby, primary, simnet.Link{Delay: 10 * time.Millisecond, Down: cut})
}

func (s *twoSites) node(site string) *world.Node {
	return s.plan.Sites[slices.Index(s.plan.Names[:], site)].Nodes[0]
}

// start runs a site's instance with the one file.
func (s *twoSites) start(site string) { s.startAs(world.TwoSites, site) }

func (s *twoSites) startAs(shape world.Shape, site string, changes ...func(*world.File)) {
	s.plan.Shape = shape
	s.plan.ListenerKeys = s.listenerKeys
	s.plan.ClusterKeys = s.clusterKeys
	s.plan.Mirrors = []world.Mirror{{Name: "dc1", Keys: `topics: {include: [".*"]` + s.topicKeys + "}" + s.mirrorKeys}}
	f := s.node(site).File()
	for _, change := range changes {
		change(&f)
	}
	err := s.node(site).Save(f)
	require.NoError(s, err)
	s.instances[site], err = s.node(site).Serve()
	require.NoError(s, err)
}

// begin starts both instances, and returns a producer at each site.
func (s *twoSites) begin() map[string]*kgo.Client {
	s.start(primary)
	s.start(standby)
	clients := map[string]*kgo.Client{}
	for site, i := range s.instances {
		require.NoError(s, i.AwaitReady(20*time.Second))
		clients[site] = s.client(site)
		s.write(clients[site], "first at "+site)
	}
	s.awaitCheck(primary, standby)
	return clients
}

func (s *twoSites) client(site string, more ...kgo.Opt) *kgo.Client {
	if s.clientOpts != nil {
		more = append(more, s.clientOpts(site))
	}
	return s.Client(s.Net.Host(site, "client"), instanceIP(site)+":9092",
		append(more, kgo.DefaultProduceTopic("t"), kgo.ProducerLinger(0),
			kgo.MetadataMinAge(250*time.Millisecond), kgo.StopProducerOnDataLossDetected())...)
}

func (s *twoSites) lose(site string) {
	s.link(true)
	s.clusters[site].Down()
	require.NoError(s, s.instances[site].Kill())
}

// write returns how long the record took.
func (s *twoSites) write(cl *kgo.Client, value string) time.Duration {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), 30*time.Second)
	defer cancel()
	began, done := time.Now(), make(chan error, 1)
	cl.Produce(ctx, kgo.StringRecord(value), func(_ *kgo.Record, err error) { done <- err })
	select {
	case err := <-done:
		require.NoError(s, err, value)
	case <-ctx.Done():
		require.FailNow(s, "no answer", value)
	}
	s.written = append(s.written, value)
	return time.Since(began)
}

func (s *twoSites) read(site string) (values []string) {
	for _, r := range s.records(site, "t") {
		values = append(values, string(r.Value))
	}
	return values
}

// records reads a topic through a site's front, until nothing more arrives.
func (s *twoSites) records(site, topic string) (all []*kgo.Record) {
	cl := s.client(site, kgo.ConsumeTopics(topic))
	for {
		ctx, cancel := context.WithTimeout(s.Context(), 2*time.Second)
		records := cl.PollFetches(ctx).Records()
		cancel()
		if len(records) == 0 {
			return all
		}
		all = append(all, records...)
	}
}

func (s *twoSites) try(site, line string) (said string, code int) {
	out, problems, code := s.Shell(s.Context(), s.Net.Host(site, "operator"), s.node(site).Dir, "lockstep "+line)
	return out + problems, code
}

func (s *twoSites) run(site, line string) string {
	s.Helper()
	said, code := s.try(site, line)
	require.Zero(s, code, "%s: %s", line, said)
	return said
}

func (s *twoSites) get(site, path string, answer any) error {
	return plot.Get(s.Context(), &http.Client{
		Transport: s.Net.Host(site, "operator").Transport(),
	}, "http://"+instanceIP(site)+":9644"+path, answer)
}

func (s *twoSites) standing(site string) (st switchover.Sites) {
	require.NoError(s, s.get(site, switchover.PathClusters, &st))
	return st
}

func (s *twoSites) await(limit time.Duration, f func() error) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), limit)
	defer cancel()
	require.NoError(s, plot.Poll(ctx, 500*time.Millisecond, f))
}

func (s *twoSites) awaitCheck(at, to string) {
	s.Helper()
	time.Sleep(time.Second) // for what has just been written
	s.await(2*time.Minute, func() error {
		var v struct{ State, Text string }
		err := s.get(at, "/v1/verdict", &v)
		// On the way back in an installation of two parts, only the check has to pass.
		mustBeReady := to != "source --mirror dc1"
		if err != nil || (mustBeReady && v.State != "ready") {
			return fmt.Errorf("%+v: %w", v, err)
		}
		if said, code := s.try(at, "switch --check --to "+to); code != 0 {
			return fmt.Errorf("%s", said)
		}
		return nil
	})
}

func (s *twoSites) awaitServing(limit time.Duration, at, cluster string) {
	s.Helper()
	s.await(limit, func() error {
		if err := s.get(at, "/readyz", nil); err != nil {
			return err
		}
		if st := s.standing(at); st.InUse != cluster || st.Disputed {
			return fmt.Errorf("%+v", st)
		}
		return nil
	})
}

func (s *twoSites) switchTo(at, to string) {
	s.Helper()
	s.awaitCheck(at, to)
	require.Contains(s, s.run(at, "switch --to "+to), "Switched: the clients of dc1 are on "+to)
}

func TestTwoSitesThereAndBack(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		clients := s.begin()
		for round, to := range []string{standby, primary, standby} {
			from := otherSite(to)
			require.Less(s, s.write(clients[from], fmt.Sprint("local ", round)), 10*time.Millisecond, "no request crosses the link")
			s.switchTo([]string{primary, standby, standby}[round], to)
			for site, cl := range clients {
				s.write(cl, fmt.Sprint("at ", site, " in round ", round))
			}
		}
		require.Equal(s, s.written, s.read(primary))
		for site, c := range s.clusters {
			groups, err := kadm.NewClient(s.Client(s.Net.Host(site, "admin"), c.Addr(0))).DescribeGroups(s.Context(), "__lockstep")
			require.NoError(s, err)
			require.Len(s, groups["__lockstep"].Members, 1, "an instance owns partitions only at its site")
		}
	})
}

func TestEachVerbWorksAtEitherSite(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		s.begin()
		for _, to := range []string{standby, primary, standby} {
			from := otherSite(to)
			s.awaitCheck(from, to)
			for _, site := range []string{primary, standby} {
				said := s.run(site, "status --wide")
				require.Regexp(s, map[string]string{
					primary: "^Ready to fail over",
					standby: "^Moved to standby",
				}[from]+": (?s:.*)lockstep switch --to "+to+"(?s:.*)The clients are on "+from, said)
				require.NotRegexp(s, "[Tt]he (source|destination)", said)
				require.Contains(s, s.run(site, "verify"), "Both sides are equal: 2 records")
				s.run(site, "drill")
			}
			s.switchTo(from, to)
		}
		s.run(primary, "ledger export --output ledger.json")
		require.Contains(s, s.run(primary, "ledger import --cluster standby --input ledger.standby.json"), "No partition is lost")

		require.NoError(s, s.instances[primary].Kill())
		time.Sleep(45 * time.Second)
		require.Contains(s, s.run(standby, "status"), "no instance runs at the site of primary")
		s.run(standby, "forget at-primary")
		time.Sleep(time.Second) // the instance reads that back
		for _, cluster := range []string{primary, standby} {
			require.NotContains(s, s.run(standby, "instances --cluster "+cluster), "at-primary")
		}
	})
}

func TestEitherSiteDies(t *testing.T) {
	for _, clientsOn := range []string{primary, standby} {
		for _, lost := range []string{primary, standby} {
			t.Run("the clients are on "+clientsOn+" and "+lost+" dies", func(t *testing.T) {
				runTwoSites(t, func(s *twoSites) {
					clients, left := s.begin(), otherSite(lost)
					if clientsOn == standby {
						s.switchTo(primary, standby)
						s.write(clients[left], "after the switch")
						s.awaitCheck(left, primary)
					}
					s.lose(lost)
					began := time.Now()
					if lost == clientsOn {
						said := s.run(left, "switch --lost --to "+left)
						require.Contains(s, said, "instance at-"+lost+" did not answer")
						require.NotContains(s, said, "Nothing is missing")
						s.write(clients[left], "after the loss")
						require.Less(s, time.Since(began), 5*time.Second)
					}
					time.Sleep(70 * time.Second)
					require.NoError(s, s.instances[left].Stop(time.Minute))
					s.start(left)
					s.write(clients[left], "after a restart without the other site")

					s.clusters[lost].Up()
					s.link(false)
					s.start(lost)
					s.awaitServing(20*time.Second, lost, left)
					if lost == clientsOn {
						s.run(lost, "failback --all")
					}
					s.switchTo(left, lost)
					s.write(clients[lost], "back")
					require.Equal(s, s.written, s.read(left))
				})
			})
		}
	}
}

func TestASiteDiesInASwitch(t *testing.T) {
	for _, lost := range []string{primary, standby} {
		for _, step := range []string{"arm", "transactions", "fence", "stop", "point"} {
			t.Run(lost+" at "+step, func(t *testing.T) {
				runTwoSites(t, func(s *twoSites) {
					clients, left := s.begin(), otherSite(lost)
					ctx, cancel := context.WithTimeout(s.Context(), 5*time.Second)
					defer cancel()
					go s.Shell(ctx, s.Net.Host(standby, "operator"), s.node(standby).Dir, "lockstep switch --timeout 5s --to standby")
					require.NoError(s, plot.Poll(ctx, time.Millisecond, func() error {
						var r switchover.Report
						err := s.get(standby, switchover.PathSwitch, &r)
						isStep := func(x switchover.Step) bool { return x.Name == step }
						reached := err == nil && (r.CurrentStep == step || slices.ContainsFunc(r.Steps, isStep))
						if !reached {
							return fmt.Errorf("%+v: %w", r, err)
						}
						return nil
					}))
					s.lose(lost)
					time.Sleep(time.Second)
					s.run(left, "switch --lost --to "+left)
					s.write(clients[left], "after the loss")
					require.Equal(s, s.written, s.read(left))
					time.Sleep(5 * time.Second) // the first command ends
				})
			})
		}
	}
}

func TestW25ACutLink(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		clients := s.begin()
		s.link(true)
		s.run(standby, "switch --to standby --lost")
		s.write(clients[standby], "on the standby")
		kept := slices.Clone(s.written)
		s.write(clients[primary], "stranded")
		time.Sleep(20 * time.Second)
		require.Contains(s, s.run(standby, "status"), "1 instance without word of the failover to standby (at-primary)")

		s.link(false)
		s.awaitServing(5*time.Second, primary, standby)
		s.write(clients[primary], "moved")
		require.Equal(s, append(kept, "moved"), s.read(primary))
		time.Sleep(70 * time.Second)
		require.True(s, s.standing(standby).Clusters[0].Unfenced)
		var parts struct{ Partitions []json.RawMessage }
		require.NoError(s, s.get(standby, "/v1/partitions?cluster=primary", &parts))
		require.Empty(s, parts.Partitions, "nothing is cut without consent")

		for _, site := range []string{primary, standby} {
			said := s.run(site, "status")
			require.Contains(s, said, "primary is back with records that standby lacks")
			require.Contains(s, said, "lockstep failback --all")
		}
		require.Contains(s, s.run(primary, "late list"), "Cluster primary has 1 record that")

		s.run(standby, "failback --all")
		require.Contains(s, s.run(standby, "diverged export --all --output diverged.jsonl"), "Exported 1 record")
		require.Contains(s, s.run(standby, "diverged import --all --input diverged.jsonl"), "Imported 1 record")
		s.switchTo(standby, primary)
		require.Equal(s, append(kept, "moved", "stranded"), s.read(primary))
		require.Contains(s, s.run(standby, "diverged list --cluster primary"), "1 diverged record")
	})
}

func TestW24ASiteThatComesBackAloneStaysShut(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		clients := s.begin()
		s.lose(primary)
		s.run(standby, "switch --to standby --lost")
		s.write(clients[standby], "on the standby")
		time.Sleep(65 * time.Second)
		s.clusters[primary].Up()
		s.start(primary)
		require.Error(s, s.instances[primary].AwaitReady(20*time.Second))
		require.Contains(s, s.standing(primary).Shut, "the clients may have moved")

		// If each cluster is declared lost by the other site, no client moves.
		s.run(primary, "switch --to primary --lost")
		s.write(clients[primary], "on the primary")
		s.link(false)
		time.Sleep(15 * time.Second)
		for _, site := range []string{primary, standby} {
			require.True(s, s.standing(site).Disputed)
			require.Equal(s, []string{"on the " + site}, s.read(site)[2:])
		}
		said, _ := s.try(primary, "switch --to standby")
		require.Contains(s, said, "both clusters take writes")

		s.run(primary, "switch --to standby --lost")
		s.awaitServing(5*time.Second, primary, standby)
		s.write(clients[primary], "moved")
		require.Equal(s, []string{"on the standby", "moved"}, s.read(primary)[2:])
	})
}

// The primary has never followed the standby, so its leader epochs are lower than those that the clients have seen.
func TestW11BackToAClusterThatHasNotFollowed(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		clients := s.begin()
		epoch := func() int32 {
			ends, err := kadm.NewClient(s.client(primary)).Metadata(s.Context(), "t")
			require.NoError(s, err)
			return ends.Topics["t"].Partitions[0].LeaderEpoch
		}
		s.clusters[primary].Down()
		s.run(primary, "switch --to standby --lost")
		s.write(clients[primary], "lost with the standby")
		seen := epoch()
		// This consumer is away until the primary has grown beyond its position.
		host := s.Net.Host(primary, "reader")
		reader := s.Client(host, instanceIP(primary)+":9092", kgo.ConsumeTopics("t"))
		readsUpTo := func(last string) (values []string) {
			ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
			defer cancel()
			for !slices.Contains(values, last) {
				require.NoError(s, ctx.Err(), "it has read %q", values)
				reader.PollFetches(ctx).EachRecord(func(r *kgo.Record) { values = append(values, string(r.Value)) })
			}
			return values
		}
		readsUpTo("lost with the standby")
		host.SetDown(true)
		s.lose(standby)
		s.clusters[primary].Up()
		s.await(time.Minute, func() error {
			if said, code := s.try(primary, "switch --to primary --lost"); code != 0 {
				return fmt.Errorf("%s", said)
			}
			return nil
		})
		s.write(clients[primary], "back")
		require.Greater(s, epoch(), seen)
		s.write(clients[primary], "further")
		require.Equal(s, []string{"back", "further"}, s.read(primary)[2:])
		host.SetDown(false)
		require.Equal(s, []string{"back", "further"}, readsUpTo("further"))

		s.clusters[standby].Up()
		s.link(false)
		s.start(standby)
		s.awaitServing(20*time.Second, standby, primary)
		s.run(primary, "failback --all")
		seen = epoch()
		s.switchTo(primary, standby)
		s.write(clients[primary], "there again")
		require.Greater(s, epoch(), seen)
	})
}

// The primary has entered the topic into its ledger, but waits for a dead instance before it follows.
func TestW11BackToAClusterThatWasAboutToFollow(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		s.mirrorKeys = ", metadata_refresh: 1s"
		clients := s.begin()
		s.switchTo(primary, standby)
		require.NoError(s, s.instances[standby].Kill())
		s.write(clients[primary], "lost with the standby")
		s.await(10*time.Second, func() error {
			if said := s.run(primary, "describe"); !strings.Contains(said, "LOG_ALIGNMENT") {
				return fmt.Errorf("%s", said)
			}
			return nil
		})
		s.clusters[standby].Down()
		require.Contains(s, s.run(primary, "switch --to primary --lost"), "topic t has not followed")
		s.write(clients[primary], "back")
		require.Equal(s, []string{"back"}, s.read(primary)[2:])
	})
}

// startPart runs a site's part of an installation in two parts. The one at the standby has the front.
func (s *twoSites) startPart(site string) { s.startAs(world.WithPeer, site) }

// These are the commands of docs/how-to/two-parts.md for a lost destination.
func TestTwoPartsLoseTheDestination(t *testing.T) {
	for _, moved := range []bool{false, true} {
		t.Run(fmt.Sprint("the clients were there: ", moved), func(t *testing.T) {
			runTwoSites(t, func(s *twoSites) {
				s.startPart(primary)
				s.startPart(standby)
				s.write(s.client(standby), "before")
				s.awaitCheck(standby, "destination --mirror dc1")
				if moved {
					s.run(standby, "switch --mirror dc1")
					s.awaitCheck(standby, "source --mirror dc1")
				}
				s.lose(standby)
				if moved {
					s.run(primary, "switch --mirror dc1 --source-lost")
				}
				s.write(s.client(primary, kgo.SeedBrokers(instanceIP(primary)+":9192")), "at the peer")
				s.clusters[standby].Up()
				s.link(false)
				s.startPart(standby)
				require.NoError(s, s.instances[standby].AwaitReady(time.Minute))
				if moved {
					s.run(standby, "switch --mirror dc1 --back --discard-local")
				}
				s.awaitCheck(standby, "destination --mirror dc1")
				s.run(standby, "switch --mirror dc1")
				require.Equal(s, s.written, s.read(standby))
			})
		})
	}
}

func TestTwoPartsChangeOver(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		s.startPart(primary)
		s.startPart(standby)
		cl := s.client(standby)
		for _, to := range []string{"destination", "source"} {
			s.write(cl, "before the switch to the "+to)
			s.awaitCheck(standby, to+" --mirror dc1")
			s.run(standby, "switch --mirror dc1 --to "+to)
		}
		for _, site := range []string{standby, primary} {
			require.NoError(s, s.instances[site].Stop(time.Minute))
			s.start(site)
			s.write(cl, "after the change at "+site)
			if site == standby {
				said, _ := s.try(standby, "switch --to standby")
				require.Contains(s, said, "instance at-primary serves only one cluster")
			}
		}
		for _, to := range []string{standby, primary} {
			s.switchTo(standby, to)
			s.write(cl, "on the "+to)
		}
		require.Equal(s, s.written, s.read(primary))
	})
}
