package worlds

import (
	"encoding/base64"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
)

// A partition that was empty at the failover shares nothing with its copy. The usual failback must still hide what was written to it since,
// both on a cluster that has followed before and on one that hasn't, and as soon as the link is back.
func TestFailbackOfAPartitionThatWasEmpty(t *testing.T) {
	for _, c := range []struct {
		name, lost string
		follows    bool // the other cluster has begun to follow the lost one
	}{{"primary", primary, true}, {"standby", standby, true}, {"standby, at once", standby, false}} {
		t.Run(c.name, func(t *testing.T) {
			lost := c.lost
			runTwoSites(t, func(s *twoSites) {
				require.NoError(s, s.clusters[primary].CreateTopic("idle", 1, nil))
				clients, left := s.begin(), otherSite(lost)
				if lost == standby {
					s.switchTo(primary, standby)
					if c.follows {
						s.awaitCheck(primary, primary)
					}
				}
				s.link(true)
				s.run(left, "switch --lost --to "+left)
				require.NoError(s, clients[lost].ProduceSync(s.Context(), &kgo.Record{Topic: "idle", Value: []byte("stranded")}).FirstErr())
				s.link(false)
				s.awaitServing(20*time.Second, lost, left)
				s.run(lost, "failback --all")
				s.run(left, "check")
				s.awaitCheck(left, lost)
				require.Contains(s, s.run(left, "diverged export --all"), base64.StdEncoding.EncodeToString([]byte("stranded")))
			})
		})
	}
}

// The ledger of a cluster that has never followed has no record of its topics, so only a sync of the topics finds their commands.
func TestAFailbackDoesNotWaitForTheNextSyncOfTopics(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		s.begin()
		s.link(true)
		s.run(standby, "switch --lost --to standby")
		s.link(false)
		s.awaitServing(20*time.Second, primary, standby)
		time.Sleep(70 * time.Second) // the syncs that the failover has caused are over
		began := time.Now()
		s.run(standby, "failback --all")
		require.Less(s, time.Since(began), 2*time.Second)
	})
}

// Such a copy gets a filler record at its failover, which is deleted again (W20). That takes none of the source's offsets.
func TestACopyOfOnlyAbortedRecordsIsNotTakenForTrimmed(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		require.NoError(s, s.clusters[primary].CreateTopic("idle", 1, nil))
		clients := s.begin()
		cl := s.client(primary, kgo.TransactionalID("aborts"))
		require.NoError(s, cl.BeginTransaction())
		require.NoError(s, cl.ProduceSync(s.Context(), &kgo.Record{Topic: "idle"}).FirstErr())
		require.NoError(s, cl.EndTransaction(s.Context(), kgo.TryAbort))
		s.switchTo(primary, standby)
		require.NoError(s, clients[standby].ProduceSync(s.Context(), &kgo.Record{Topic: "idle"}).FirstErr())
		s.switchTo(standby, primary)
		s.awaitCheck(primary, standby)
		s.clusters[standby].ShufflePartitionLeaders() // the recovery drops the span in front of the filler
		time.Sleep(40 * time.Second)
		require.Contains(s, s.run(primary, "status"), "Ready to fail over")
	})
}
