package worlds

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/estate"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/config"
)

func TestWhatAKilledInstanceHasSeenOutlastsItsNote(t *testing.T) {
	onPipeline(t, world.Alone, "", func(s *estate.Deployment, c *estate.Workload) {
		s.Expect("waves --watch", 0, "are watching")
		time.Sleep(10 * time.Second)
		c.End()
		_, proposal, _ := strings.Cut(s.Expect("waves", 0, "has 3 applications to move"), "\n")
		s.Kill(1)
		time.Sleep(4 * time.Minute)
		require.Contains(s, s.Expect("waves", 0, "have watched for 4m"), proposal)
	})
}

func TestWavesAreProposed(t *testing.T) {
	onPipeline(t, world.Alone, "", func(s *estate.Deployment, c *estate.Workload) {
		const odd = "it's\n\x1b[2J: #\u202e"
		var asleep kadm.Offsets
		asleep.AddOffset("out", 0, 0, -1)
		require.NoError(s, s.Admin(s.Source).CommitAllOffsets(s.Context(), "nightly", asleep))
		s.Expect("waves", 0, "don't note what their clients do; `lockstep waves --watch")
		s.Expect("waves --watch", 0, "are watching")
		time.Sleep(time.Second)
		s.Connect(odd, s.Front("dc1"), kgo.ConsumeTopics("out"))
		time.Sleep(10 * time.Second)
		// What an instance has seen outlives it.
		c.End()
		s.Kill(1)
		time.Sleep(90 * time.Second)

		out := s.Expect("waves", 0,
			`^    # Mirror dc1 has 5 applications to move, in 5 waves. The fronts have watched for 1m\d+s.*No front has seen group "nightly"`)
		require.NotRegexp(s, `[^ -~\n]`, out)
		file, err := config.Parse([]byte("listeners: [{address: 127.0.0.1:1, broker_ports: 2-3}]\ndestination: {bootstrap: ['a:1']}\nmirrors:\n" +
			"  - name: dc1\n    source: {bootstrap: ['b:1']}\n    topics: {include: ['.*']}\n" + out))
		require.NoError(s, err, out)
		var names []string
		for _, w := range file.Mirrors[0].Waves {
			names = append(names, w.Name)
		}
		require.Equal(s, []string{"it-s-2J", "nightly", "sink", "middle", "producer"}, names)
		require.Regexp(s, "^"+file.Mirrors[0].Waves[0].Clients.IDs[0]+"$", odd)
		require.Equal(s, config.Wave{
			Name:    "middle",
			Clients: config.WaveClients{IDs: []string{"middle"}},
			Topics:  []string{"out"},
			Groups:  []string{"middle"},
		}, file.Mirrors[0].Waves[3])

		s.Expect("waves --watch=false", 0, "don't note")
		time.Sleep(10 * time.Second)
		s.Expect("waves --watch", 0, "are watching")
		s.Expect("waves", 0, "have watched for 0s")
	})
}
