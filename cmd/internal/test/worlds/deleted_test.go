package worlds

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/cli"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/estate"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
)

// Partitions fail on one broker's word that their topic was created again, but the ledger notes a deletion only when all brokers agree.
// A switch that falls in between must wait for the note, and not be refused because the partitions are FAILED.
func TestASwitchWaitsUntilADeletionIsNoted(t *testing.T) {
	t.Parallel()
	world.Run(t, world.Options{Main: cli.Execute}, func(w *world.World) {
		s := estate.Start(w, estate.Options{Shape: world.TwoSites, Topics: []string{"alpha", "beta", "gamma"}, Mirrors: []estate.Mirror{{Name: "dc1", Keys: estate.WithWaves()}}})
		s.ComesTo("status --check", 0, "of 3 topics")
		var sure atomic.Bool
		s.Source.ControlKey(int16(kmsg.Metadata), func(req kmsg.Request) (kmsg.Response, error, bool) {
			s.Source.KeepControl()
			q := req.(*kmsg.MetadataRequest)
			if sure.Load() || s.Source.CurrentNode() != 1 || len(q.Topics) != 1 || q.Topics[0].Topic == nil || *q.Topics[0].Topic != "alpha" {
				return nil, nil, false
			}
			return nil, kerr.NetworkException, true
		})
		_, err := s.Admin(s.Source).DeleteTopic(s.Context(), "alpha")
		require.NoError(s, err)
		require.NoError(s, s.Source.CreateTopic("alpha", 3, nil))
		s.ComesTo("describe --topic alpha", 0, "FAILED")
		time.Sleep(time.Minute) // each instance has synced its topics by then
		time.AfterFunc(5*time.Second, func() { sure.Store(true) })
		s.Says("switch --to new", 0, "Switched")
		require.True(s, sure.Load(), "the switch has not waited")
	})
}
