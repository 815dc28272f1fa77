package worlds

import (
	"regexp"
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
	exitNotNow     = 4
	exitFailedOver = 6
)

func writeAs(s *estate.Deployment, id, topic string) error {
	c := s.Connect(id, s.Front("dc1"))
	defer c.Close()
	return c.ProduceSync(s.Context(), &kgo.Record{Topic: topic, Value: []byte("x")}).FirstErr()
}

func TestStatusHasOneLineForEachWave(t *testing.T) {
	onBothClusters(t, "", func(s *estate.Deployment, c *estate.Workload) {
		out := s.ExpectEventually("status", 0, `\nWAVE +ON +LAG +REFUSED +COULD MOVE\n`+
			`sinks +new +no topics +- +no: client "sink" [^\n]* reads topic out[^\n]*\n`+
			`middle +new +[\d.]+ s[^\n]* - +yes, back to old\n`+
			`dc1 \(the rest\) +old +[\d.]+ s[^\n]* - +yes, to new\n`)
		require.NotContains(s, out, "Clients of")
		require.Regexp(s, `middle +│ a wave of dc1 .* 2 MIRRORING`,
			s.Expect("status --wide", 0, ""), "the half that copies its topics speaks for it")
		s.Expect("list", 0, "^Lockstep has 1 mirror and 2 waves,")
		c.End()

		// Their connections spread over both instances, and the one that responds knows of all.
		const odd = "\x1b[2J`lockstep lift`"
		for _, id := range []string{"stray-1", "stray-2", "stray-3", odd} {
			require.ErrorIs(s, writeAs(s, id, "out"), kerr.PolicyViolation)
		}
		require.ErrorIs(s, writeAs(s, "mid-stray", "in"), kerr.PolicyViolation)
		all := `\nmiddle [^\n]* "mid-stray" .*"mid-stray" at \S+ was refused the topic "in" \(Produce\) at .*2J.*"stray-3".*"stray-2".*"stray-1" at \S+ was refused the topic "out"`
		require.NotRegexp(s, "\x1b|`lockstep lift", s.ExpectEventually("status", 0, all))
		time.Sleep(10 * time.Second)
		s.Kill(0)
		s.Serve(0)
		s.ExpectEventually("status", 0, all)

		s.Lose("new")
		out = s.ExpectEventually("status --check", exitSourceGone, `\nmiddle +new `)
		require.NotRegexp(s, `yes, `, out)
	})
}

// onOneWave calls f when a wave with a pattern has moved, and the rest has not.
func onOneWave(t *testing.T, shape world.Shape, f func(*estate.Deployment)) {
	t.Parallel()
	world.Run(t, world.Options{Main: cli.Execute}, func(w *world.World) {
		keys := estate.WithWaves("{name: billing, clients: {ids: [billing]}, topics: ['bill.*']}", sinkWave)
		s := estate.Start(w, estate.Options{
			Shape:   shape,
			Topics:  []string{"bills", "stays"},
			Mirrors: []estate.Mirror{{Name: "dc1", Keys: keys}},
		})
		s.ExpectEventually("status --check", 0, "of 2 topics")
		s.Switch("billing")
		f(s)
	})
}

func TestATopicThatItsWaveCannotWriteIsSerious(t *testing.T) {
	for _, shape := range []world.Shape{world.Alone, world.TwoSites} {
		t.Run(string(shape), func(t *testing.T) {
			onOneWave(t, shape, func(s *estate.Deployment) {
				for range 15 {
					require.NotContains(s, s.Expect("status --json", 0, ""), "unwritable")
					time.Sleep(time.Second)
				}
				require.NoError(s, s.Source.CreateTopic("bills-late", 2, nil))
				direct := s.Connect("direct", s.Source.Addr(0))
				require.NoError(s, direct.ProduceSync(s.Context(), &kgo.Record{Topic: "bills-late", Value: []byte("x")}).FirstErr())
				out := s.ExpectEventually("status --check", exitNotNow,
					`✗ billing: 1 topic read-only for the clients that have moved \(bills-late\)`)
				require.ErrorIs(s, writeAs(s, "billing", "bills-late"), kerr.PolicyViolation)

				s.Expect(regexp.MustCompile(`\$ lockstep (failover .*)`).FindStringSubmatch(out)[1], 0, "Nothing is missing")
				require.NoError(s, writeAs(s, "billing", "bills-late"))
				s.ExpectEventually("status --check", 0, "^Ready to fail over")
				time.Sleep(time.Second) // the fronts' rules follow the ledger at that pace
				require.ErrorIs(s, writeAs(s, "stray", "bills-late"), kerr.PolicyViolation)
				steps := []string{"sinks", "dc1"}
				if shape == world.TwoSites {
					steps = append(steps, "dc1 --back", "billing --back", "billing")
				}
				for _, step := range steps {
					s.Switch(step)
					require.NoError(s, writeAs(s, "billing", "bills-late"), step)
					time.Sleep(10 * time.Second)
					require.NotContains(s, s.Expect("status --json", 0, ""), "unwritable", step)
				}
			})
		})
	}
}

func TestWavesEndWithTheirMirror(t *testing.T) {
	onOneWave(t, world.Alone, func(s *estate.Deployment) {
		s.Switch("sinks")
		s.Switch("dc1")
		s.Switch("billing --back")
		s.Expect("delete --mirror dc1", exitFailed, "wave billing of mirror dc1 has partitions that are not STOPPED")
		s.Switch("billing")
		s.Expect("delete --mirror dc1", 0, "^Deleted")
		require.NoError(s, s.Source.CreateTopic("bills-late", 2, nil))
		time.Sleep(time.Minute)
		out := s.Expect("status --check", exitFailedOver, "^Mirroring has ended: clients can write to 2 topics here\n")
		require.NotRegexp(s, "billing|sinks", out+s.Expect("list", 0, "^Lockstep has 1 mirror, with 4 partitions of 2 topics"))
	})
}
