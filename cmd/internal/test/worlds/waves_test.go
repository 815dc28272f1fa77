package worlds

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/cli"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/estate"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
)

const (
	sinkWave   = "{name: sinks, clients: {ids: [sink]}, groups: [asleep]}"
	middleWave = "{name: middle, clients: {ids: ['mid.*']}, topics: [out]}"
)

// onPipeline calls f with one mirror, whose front serves a producer, an exactly-once application and a sink. keys are further ones of it.
func onPipeline(t *testing.T, shape world.Shape, keys string, f func(*estate.Deployment, *estate.Workload)) {
	t.Parallel()
	world.Run(t, world.Options{Main: cli.Execute}, func(w *world.World) {
		s := estate.Start(w, estate.Options{
			Shape:   shape,
			Topics:  []string{"in", "out"},
			Mirrors: []estate.Mirror{{Name: "dc1", Keys: estate.WithWaves() + keys}},
		})
		c := s.StartWorkload(func(string) string { return "dc1" },
			estate.App{ID: "producer", Writes: []string{"in"}},
			estate.App{ID: "middle", Reads: []string{"in"}, Writes: []string{"out"}},
			estate.App{ID: "sink", Reads: []string{"out"}})
		s.ExpectEventually("switch --mirror dc1 --check", 0, "Ready to switch: yes")
		time.Sleep(5 * time.Second)
		f(s, c)
	})
}

func cutOut(s *estate.Deployment, waves ...string) {
	_, further, _ := strings.Cut(s.Mirrors[0].Keys, "waves: []")
	s.Mirrors[0].Keys = estate.WithWaves(waves...) + further
	s.Configure()
	time.Sleep(5 * time.Second)
}

// copied returns how many records the destination's brokers have more than the source's.
func copied(s *estate.Deployment, topic string) (more int64) {
	for p := range int32(2) {
		more += s.Destination.PartitionInfo(topic, p).HighWatermark - s.Source.PartitionInfo(topic, p).HighWatermark
	}
	return more
}

func TestAPipelineMovesInThreeWaves(t *testing.T) {
	for _, input := range []string{"prompt", "late"} {
		t.Run(input, func(t *testing.T) {
			onPipeline(t, world.Alone, "", func(s *estate.Deployment, c *estate.Workload) {
				c.Waited("producer")
				cutOut(s, sinkWave, middleWave)
				s.ExpectEventually("switch --mirror middle --check",
					exitFailed, `client "sink" at \S+ of wave sinks reads topic out of wave middle`)
				s.ExpectEventually("status --check", 0, "^Ready to fail over: .* of 2 topics")
				s.Switch("sinks")
				time.Sleep(5 * time.Second)
				if input == "late" {
					aheadOfInput(s, "middle", "dc1")
				} else {
					s.Switch("middle")
				}
				time.Sleep(5 * time.Second)
				require.Less(s, c.Waited("producer"), 200*time.Millisecond)
				s.Switch("dc1")
				time.Sleep(5 * time.Second)
				s.Audit(c)
				s.Expect("late list --all", 0, "no diverged records")
			})
		})
	}
}

func TestWavesGoBack(t *testing.T) {
	for _, shape := range []world.Shape{world.WithPeer, world.TwoSites} {
		t.Run(string(shape), func(t *testing.T) {
			onPipeline(t, shape, "", func(s *estate.Deployment, c *estate.Workload) {
				// The waves inherit what an earlier round trip has left: switch sequence numbers, epochs, and the producers' identities.
				s.Switch("dc1")
				time.Sleep(5 * time.Second)
				s.Switch("dc1", "--back")
				time.Sleep(5 * time.Second)
				cutOut(s, sinkWave, middleWave)
				for _, step := range []string{"sinks", "middle", "middle --back", "sinks --back", "sinks", "middle", "dc1"} {
					s.Switch(step)
					time.Sleep(5 * time.Second)
				}
				s.Audit(c)
			})
		})
	}
}

func TestAWaveKeepsTheSameOffsets(t *testing.T) {
	onPipeline(t, world.Alone, ", same_offsets: {enabled: true, room_for: [out]}", func(s *estate.Deployment, c *estate.Workload) {
		cutOut(s, sinkWave, middleWave)
		for _, name := range []string{"sinks", "middle", "dc1"} {
			s.Switch(name)
		}
		s.Audit(c)
		require.NotContains(s, s.ExpectEventually("detach --topic out", 0, "Detached"), "translat")
	})
}

// No front has seen the reader's group yet, so nothing says that it belongs to the wave that stays.
func TestAWaveThatGoesBackEvictsNoMemberOfAnother(t *testing.T) {
	onTopics(t, world.TwoSites, estate.WithWaves(), func(s *estate.Deployment) {
		s.Switch("dc1", "--to new")
		s.Connect("reader", s.Front("dc1"), kgo.ConsumerGroup("readers"), kgo.ConsumeTopics("bills"),
			kgo.HeartbeatInterval(5*time.Minute), kgo.SessionTimeout(5*time.Minute))
		time.Sleep(5 * time.Second)
		members := func() int {
			described, err := s.Admin(s.Destination).DescribeGroups(s.Context(), "readers")
			require.NoError(s, err)
			return len(described["readers"].Members)
		}
		require.Equal(s, 1, members())
		cutOut(s, "{name: readers, clients: {ids: [reader]}}", "{name: billing, clients: {ids: [biller]}, topics: [bills]}")
		s.Switch("billing", "--to old")
		time.Sleep(5 * time.Second)
		require.Equal(s, 1, members())
	}, "bills", "other")
}

func TestAWaveIsCutOutAndPutBackWithoutACopy(t *testing.T) {
	onPipeline(t, world.Alone, "", func(s *estate.Deployment, c *estate.Workload) {
		closed := func() {
			writer := s.Connect("writer", s.PlainAddr())
			defer writer.Close()
			require.ErrorIs(s, writer.ProduceSync(s.Context(), &kgo.Record{Topic: "in", Value: []byte("x")}).FirstErr(),
				kerr.PolicyViolation)
		}
		for i, waves := range [][]string{
			{"{name: all, clients: {networks: [0.0.0.0/0]}, topics: [in, out]}"},
			nil,
			{"{name: first, clients: {ids: [producer]}, topics: [in]}"},
			nil,
		} {
			s.Mirrors[0].Keys = estate.WithWaves(waves...)
			s.Configure()
			if i > 1 { // it dies while the partitions change hands
				time.Sleep(time.Duration(i) * 700 * time.Millisecond)
				s.Kill(1)
				closed()
				s.Serve(1)
			}
			closed()
			holder := []string{"all", "dc1", "first", "dc1"}[i]
			s.ExpectEventually("describe --topic in --json", 0, fmt.Sprintf(`"mirror": "%s".*"mirror": "%[1]s"`, holder))
			s.ExpectEventually("status --check", 0, "^Ready to fail over: [^\n]* of 2 topics;[^\n]*\n[^!✗]*$")
		}
		s.Audit(c)
		require.Zero(s, copied(s, "in"))
		require.NotContains(s, s.Logged(0)+s.Logged(1), "level=ERROR")
	})
}

// The wave's switch has counted further than its mirror's, and its partitions were stopped by its last state.
func TestAWaveIsPutBackOnTheDestination(t *testing.T) {
	onPipeline(t, world.WithPeer, "", func(s *estate.Deployment, c *estate.Workload) {
		cutOut(s, "{name: all, clients: {networks: [0.0.0.0/0]}, topics: [in, out]}")
		for _, line := range []string{"--mirror all", "--mirror all --back", "--mirror all", "--mirror dc1"} {
			s.ExpectEventually("switch "+line, 0, "Switched")
		}
		c.Restart([]string{"middle"}, func() {
			s.Mirrors[0].Keys = estate.WithWaves()
			s.Configure()
			s.ExpectEventually("describe --topic in --json", 0, `"mirror": "dc1".*"mirror": "dc1"`)
		})
		s.Audit(c)
	})
}

func TestInstancesWithOtherWavesRefuseASwitch(t *testing.T) {
	onPipeline(t, world.Alone, "", func(s *estate.Deployment, c *estate.Workload) {
		cutOut(s, sinkWave)
		s.Mirrors[0].Keys = estate.WithWaves(strings.Replace(sinkWave, "[sink]", "[sink, other]", 1))
		s.Configure(1)
		time.Sleep(10 * time.Millisecond)
		s.Expect("switch --mirror sinks --force", exitFailed, "other waves")
		for _, name := range []string{"sinks", "dc1"} {
			s.ExpectEventually("switch --force --mirror "+name, exitFailed, "Refused: instance front-1 has other waves in mirror dc1")
		}
		s.Configure(0)
		s.Switch("sinks")
		s.Audit(c)
	})
}

func TestOneCommandFailsOverAllThatHasNotMoved(t *testing.T) {
	onPipeline(t, world.Alone, "", func(s *estate.Deployment, c *estate.Workload) {
		cutOut(s, sinkWave, middleWave, "{name: first, clients: {ids: [producer]}, topics: [in]}")
		s.Switch("sinks")
		c.Paused.Store(true)
		time.Sleep(10 * time.Second)
		s.Source.Down()
		s.Expect("switch --mirror dc1 --to destination --lost",
			0, "^[^G]*Switched: the clients of dc1.*middle have moved too: 2 partitions failed over.*first have moved too")
		c.Paused.Store(false)
		before := c.Acknowledged("in")
		time.Sleep(30 * time.Second)
		require.Greater(s, c.Acknowledged("in"), before)
		s.Audit(c)
	})
}
