package plays

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/cli"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/estate"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/sim"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/twin"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/test/awstest"
	"github.com/lockstep-kafka/lockstep/internal/test/replay"
)

func TestMain(m *testing.M) {
	awstest.Isolate()
	m.Run()
}

func simulation(t *testing.T) plot.Series {
	world.Require(t)
	return sim.Series(cli.Execute)
}

func twins(t *testing.T) plot.Series { return twin.InWorld(t, cli.Execute, twin.FromEnv(t)) }

func lives(t *testing.T) plot.Series { return twin.Lives(t, cli.Execute, 2000) }

func estates(t *testing.T) plot.Series {
	world.Require(t)
	return estate.Series(cli.Execute)
}

func TestSim(t *testing.T) {
	s := simulation(t)
	s.Run(t, s.MustParse(t,
		"peer pair brokers: crash old 1; switch; kill front-2; wait 2000; switch",
		"peer: mute old new; wait 500; lose; late; switch",
	))
}

func TestTwin(t *testing.T) {
	s := twin.InWorld(t, cli.Execute, twin.Options{Length: 14})
	s.Shrink = 0
	s.Run(t, s.FromSeeds(1, 4))
}

func TestEstates(t *testing.T) {
	s := estates(t)
	s.Run(t, s.FromSeeds(0, 2))
}

func TestAHistoryReplaysPacketForPacket(t *testing.T) {
	replay.Require(t)
	for name, x := range map[string]struct {
		series  func(*testing.T) plot.Series
		history string
	}{
		"simulation": {simulation, "sites peer zero txn: evict front-1; lose"},
		"twin":       {twins, "peer sites: create alpha 2; write alpha 0 3; switch"},
		"estate":     {estates, ": estate 2"},
	} {
		t.Run(name, func(t *testing.T) {
			s := x.series(t)
			both := plot.WithSchedules(s.MustParse(t, x.history), 2)
			first := s.PlayOne(t, both[0])
			require.Nil(t, first.Fault)
			require.Equal(t, first.Trace, s.PlayOne(t, both[0]).Trace)
			require.NotEqual(t, first.Trace, s.PlayOne(t, both[1]).Trace, "another schedule")
		})
	}
}
