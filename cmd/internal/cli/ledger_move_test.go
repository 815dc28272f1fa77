package cli

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// An installation of an earlier release goes on under the ledger's former name, and moves while it runs. On its source,
// that name is Kafka's own.
func TestLedgerMovesUnderARunningInstance(t *testing.T) {
	onSite(t, func(t *world.World, s *site) {
		require.NoError(t, s.dst.CreateTopic(ledger.FormerTopic, ledger.Partitions, map[string]string{"cleanup.policy": "compact"}))
		require.NoError(t, s.src.CreateTopic(ledger.FormerTopic, 3, map[string]string{"kfake.is_internal": "true"}))
		s.src.create("t-one", 3)
		s.src.create("t-two", 3)
		s.start()
		s.ready(2)
		s.says("failover --topic t-one", 0, "Failed over: ")
		require.Nil(t, s.dst.TopicInfo(ledger.Topic))

		s.says("ledger move", 0, "The ledger is now the topic __lockstep_ledger")
		s.src.write("t-two", 0, 2)
		s.comesTo("describe --topic t-two --json", 0, `"destination_offset": 5`)
		s.says("describe --topic t-one --json", 0, `"state": "STOPPED"`)
		s.comesTo("failback --topic t-one", 0, "Mirroring again")
		s.ready(2)
		s.says("ledger move", 0, "^Nothing to move")
	})
}

// An instance that starts in the middle of a move waits for its end, as the running instances do.
func TestAnInstanceStartsDuringAMoveOfTheLedger(t *testing.T) {
	onSite(t, func(t *world.World, s *site) {
		compacted := map[string]string{"cleanup.policy": "compact"}
		require.NoError(t, s.dst.CreateTopic(ledger.Topic, ledger.Partitions, compacted))
		s.src.create("t-one", 3)
		s.start()
		s.ready(1)
		s.end()
		require.NoError(t, s.dst.CreateTopic(ledger.FormerTopic, ledger.Partitions, compacted))

		i, err := t.Serve("D", s.path, s.log)
		require.NoError(t, err)
		require.Error(t, i.AwaitReady(10*time.Second))
		require.Contains(t, s.logged(), "`lockstep ledger move` finishes a move")

		require.NoError(t, s.dst.DeleteTopic(ledger.FormerTopic))
		require.NoError(t, i.AwaitReady(time.Minute))
		s.ready(1)
		require.NoError(t, i.Stop(time.Minute))
		require.NoError(t, i.Err())
	})
}
