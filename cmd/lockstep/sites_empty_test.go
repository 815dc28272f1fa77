package main

import (
	"encoding/base64"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
)

// A partition that was empty at the failover shares nothing with its copy. The usual failback must still cut what it has
// taken since, both on a cluster that has followed before and on one that hasn't, and as soon as the link is back.
func TestFailbackOfAPartitionThatWasEmpty(t *testing.T) {
	for _, lost := range []string{primary, standby} {
		t.Run(lost, func(t *testing.T) {
			runTwoSites(t, func(s *twoSites) {
				require.NoError(s, s.clusters[primary].CreateTopic("idle", 1, nil))
				clients, left := s.begin(), otherSite(lost)
				if lost == standby {
					s.switchTo(primary, standby)
					s.awaitCheck(primary, primary)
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
