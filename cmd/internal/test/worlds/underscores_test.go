package worlds

import (
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/cli"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/estate"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
)

// A file with the default exclusion keeps it, and the advice of check brings the application's topic along.
func TestATopicWithTwoUnderscoresMoves(t *testing.T) {
	t.Parallel()
	world.Run(t, world.Options{Main: cli.Execute}, func(w *world.World) {
		const heartbeat, canary = "__debezium-heartbeat.shop", "__amazon_msk_canary"
		s := estate.Start(w, estate.Options{
			Shape:   world.TwoSites,
			Topics:  []string{"alpha", heartbeat, canary},
			Mirrors: []estate.Mirror{{Name: "dc1", Keys: estate.WithWaves()}},
		})
		s.ExpectEventually("status --check", 0, "1 topic")
		out, _ := s.Run("check")
		advice := regexp.MustCompile(`(?s)debezium-heartbeat.*stay\s+behind.*?("__\(\S*")`).FindStringSubmatch(out)
		require.NotNil(s, advice, out)
		require.NotContains(s, out, canary)

		s.Mirrors[0].Keys = "topics: {include: ['.*'], exclude: [" + advice[1] + "]}"
		s.Configure()
		s.ExpectEventually("status --check", 0, "2 topics")
		out, _ = s.Run("check")
		require.NotRegexp(s, `stay\s+behind`, out)
		cl := s.Connect("debezium", s.Front("dc1"), kgo.RecordPartitioner(kgo.ManualPartitioner()))
		for offset, to := range []string{"new", "old", ""} {
			r, err := cl.ProduceSync(s.Context(), &kgo.Record{Topic: heartbeat}).First()
			require.NoError(s, err)
			require.EqualValues(s, offset, r.Offset)
			if to != "" {
				s.Switch("dc1", "--to", to)
			}
		}
	})
}
