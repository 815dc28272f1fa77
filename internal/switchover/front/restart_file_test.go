package front

import (
	"encoding/json"
	"log/slog"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/internal/waves/routing"
)

const testMirror = "dc1"

func TestProofHoldsForTheSameInstanceSoonAfter(t *testing.T) {
	dir, stays := t.TempDir(), false
	process := func(id string) *Service {
		pair := &switchover.ClusterPair{ID: id}
		pair.Halves[sites.Second] = &switchover.ClusterPart{
			ClusterPair: pair,
			Cluster:     sites.Second,
			View:        ledger.NewView(ledger.ViewOptions{}),
		}
		halves := routing.New(pair, routing.Options{Fronts: map[string]switchover.Front{testMirror: struct{ switchover.Front }{}}})
		return WithOneLedger(halves, Options{Dir: dir, Logger: slog.New(slog.DiscardHandler), StayRegistered: func() { stays = true }})
	}
	proven := func(s *Service) bool { _, ok := s.readRestartFile(testMirror); return ok }
	one := process("one")
	one.closeRestartFiles()
	require.False(t, stays)
	one.writeRestartFile(testMirror, 7)
	one.closeRestartFiles()
	require.True(t, stays, "it has ended without the ledger")
	p, ok := process("one").readRestartFile(testMirror)
	require.True(t, ok)
	require.EqualValues(t, 7, p.Raise)
	require.False(t, proven(process("two")))

	for _, age := range []time.Duration{timing.RestartFileTTL, -time.Hour} {
		text, err := json.Marshal(restartFile{At: time.Now().Add(-age)})
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(one.restartFilePath(testMirror), text, 0o600))
		require.False(t, proven(one), age)
	}
	one.writeRestartFile(testMirror, 0)
	require.NoError(t, one.removeRestartFile(testMirror))
	require.False(t, proven(one))
}
