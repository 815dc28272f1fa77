package worlds

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/journal"
)

// The batch is copied, but its producer hears nothing. Then the only instance that has seen its header dies with the source.
func TestW3ARetryIsRecognisedAfterItsOwnerHasDied(t *testing.T) {
	runProtected(t, holding, func(s *twoSites, _ map[string]*kgo.Client) {
		const place = "elsewhere"
		cl := s.Client(s.Net.Host(place, "client"), instanceIP(standby)+":9092", kgo.ProducerLinger(0), kgo.DefaultProduceTopic("t"))
		s.write(cl, "answered")
		s.Net.SetLink(standby, place, simnet.Link{Down: true})
		done := s.send(cl, "t", "not answered")
		s.waits(done, time.Second)
		require.NoError(s, s.instances[standby].Kill())
		s.lose(primary)
		s.start(standby)
		time.Sleep(20 * time.Second)
		s.failOver(standby)
		s.Net.SetLink(standby, place, simnet.Link{})
		s.arrives(done, time.Minute)
		s.written = append(s.written, "not answered")
		s.write(cl, "later")
		require.Equal(s, s.written, s.read(standby))
	})
}

// Without zero_loss, only the instance's memory has the batch. The instance starts over when it has no ledger to save that in.
func TestW3ARetryIsRecognisedAfterTheLedgerWasReplaced(t *testing.T) {
	t.Run("move", func(t *testing.T) {
		retryAcross(t, "__mirror_state", func(s *twoSites) { s.run(standby, "ledger move") })
	})
	t.Run("import", func(t *testing.T) {
		retryAcross(t, ledger.Topic, func(s *twoSites) {
			require.NoError(s, s.clusters[standby].DeleteTopic(ledger.Topic))
			time.Sleep(5 * time.Second)
			s.run(standby, "ledger export --output ledger.json")
			s.run(standby, "ledger import --input ledger.json")
		})
	})
}

func retryAcross(t *testing.T, firstLedger string, replace func(*twoSites)) {
	runTwoSites(t, func(s *twoSites) {
		const place = "elsewhere"
		require.NoError(s, s.clusters[standby].CreateTopic(firstLedger, ledger.Partitions, map[string]string{"cleanup.policy": "compact"}))
		s.beginReadOnly()
		cl := s.Client(s.Net.Host(place, "client"), instanceIP(standby)+":9092", kgo.ProducerLinger(0), kgo.DefaultProduceTopic("t"))
		s.write(cl, "answered")
		s.Net.SetLink(standby, place, simnet.Link{Down: true})
		done := s.send(cl, "t", "not answered")
		s.waits(done, time.Second)
		replace(s)
		s.inNames("status", "^Ready to fail over")
		s.clusters[primary].Down()
		s.inNames("switch --to standby --lost", "^Switched: ")
		time.Sleep(30 * time.Second) // the client gives up on the response that is still on its way
		s.Net.SetLink(standby, place, simnet.Link{})
		s.arrives(done, time.Minute)
		s.written = append(s.written, "not answered")
		s.write(cl, "later")
		require.Equal(s, s.written, s.read(standby))
	})
}

// A header that was only sent may never be stored, as when the journal's leader has moved or the connection is reset.
func TestW3ABatchWaitsUntilTheJournalHasItsHeader(t *testing.T) {
	runProtected(t, holding, func(s *twoSites, _ map[string]*kgo.Client) {
		cl := s.client(standby, kgo.ProducerLinger(0))
		s.write(cl, "answered")
		var refusing atomic.Bool
		refusing.Store(true)
		s.clusters[standby].Fault(kfake.Fault{
			Keys:  []kmsg.Key{kmsg.Produce},
			Topic: journal.Topic,
			When:  func(kmsg.Request) bool { return refusing.Load() },
			Err:   kerr.NotLeaderForPartition,
			Count: -1,
		})
		done := s.send(cl, "t", "not answered")
		s.waits(done, time.Second)
		require.NoError(s, s.instances[standby].Kill())
		s.lose(primary)
		time.Sleep(time.Second)
		refusing.Store(false)
		s.start(standby)
		time.Sleep(20 * time.Second)
		s.failOver(standby)
		s.arrives(done, time.Minute)
		require.Equal(s, append(s.written, "not answered"), s.read(standby))
	})
}
