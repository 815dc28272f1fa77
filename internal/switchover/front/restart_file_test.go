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
		pair := &switchover.Pair{ID: id}
		pair.Halves[sites.Second] = &switchover.Half{Pair: pair, Cluster: sites.Second, View: ledger.NewView(ledger.ViewOptions{})}
		halves := routing.New(pair, routing.Options{Fronts: map[string]switchover.Front{testMirror: struct{ switchover.Front }{}}})
		return WithOneLedger(halves, Options{Dir: dir, Logger: slog.New(slog.DiscardHandler), StayRegistered: func() { stays = true }})
	}
	proven := func(s *Service) bool { _, ok := s.readProof(testMirror); return ok }
	one := process("one")
	one.leaveProofs()
	require.False(t, stays)
	one.renewProof(testMirror, 7)
	one.leaveProofs()
	require.True(t, stays, "it has ended without the ledger")
	p, ok := process("one").readProof(testMirror)
	require.True(t, ok)
	require.EqualValues(t, 7, p.Raise)
	require.False(t, proven(process("two")))

	for _, age := range []time.Duration{timing.ProofLife, -time.Hour} {
		text, err := json.Marshal(proof{At: time.Now().Add(-age)})
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(one.proofFile(testMirror), text, 0o600))
		require.False(t, proven(one), age)
	}
	one.renewProof(testMirror, 0)
	require.NoError(t, one.dropProof(testMirror))
	require.False(t, proven(one))
}
