package worlds

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/lockstep-kafka/lockstep/cmd/internal/cli"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/estate"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/network/tcpwindow"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
)

func runFar(t *testing.T, setting string, f func(slowSite)) {
	world.Run(t, world.Options{Main: cli.Execute}, func(w *world.World) {
		f(slowSite{estate.Start(w, estate.Options{
			Shape: world.TwoSites, Topics: []string{"far"}, Mirrors: []estate.Mirror{{Name: "dc1", Keys: estate.WithWaves()}},
			Fake: []kfake.Opt{kfake.BrokerConfigs(map[string]string{tcpwindow.Setting: setting})},
		})})
	})
}

func TestTheCheckNamesASmallWindowAtADistance(t *testing.T) {
	for setting, small := range map[string]bool{"102400": true, "1048576": false, "-1": false} {
		runFar(t, setting, func(s slowSite) {
			require.NotContains(s, s.Expect("check --wide", 0, ""), tcpwindow.Setting)
			for _, far := range []string{"old", "new"} {
				s.Net.ResetLinks()
				s.Net.SetLink(far, "clients", simnet.Link{Delay: 100 * time.Millisecond})
				said := s.Expect("check --wide", 0, "")
				if small {
					require.Regexp(s, `(?s)TCP window.*100\W+ms.*socket.send.buffer.bytes=-1\W+on\W+cluster\W+old`, said)
				} else {
					require.NotContains(s, said, tcpwindow.Setting)
				}
			}
		})
	}
}

// On the way back, the ranges are read through the proxy.
func TestABacklogIsReadInRangesBothWays(t *testing.T) {
	const records, size, roundTrip = 200, 200_000, 200 * time.Millisecond
	runFar(t, "102400", func(s slowSite) {
		for i, way := range [][2]string{{"old", "new"}, {"new", "old"}} {
			s.Net.SetLink(way[0], way[1], simnet.Link{Delay: roundTrip / 2, Window: tcpwindow.Stock})
			s.Net.SetLink(way[1], way[0], simnet.Link{Delay: roundTrip / 2})
			s.Kill(i) // its connections know the shorter round trip
			s.Serve(i)
			s.ExpectEventually("switch --check --to "+way[1], 0, "yes")
			s.put(s.writer([]string{s.Source.Addr(0), s.Front("dc1")}[i]), records, size)
			began := time.Now()
			s.awaitStored(s.Sites[1-i].Cluster, "far", int64(i+1)*records)
			require.Less(s, time.Since(began), records*size/tcpwindow.Stock*roundTrip/4)
			s.Net.ResetLinks()
			s.Expect("verify", 0, "")
			s.Switch("dc1", "--to "+way[1])
		}
	})
}
