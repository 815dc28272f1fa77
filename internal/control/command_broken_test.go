package control

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

func TestAFailedTopicBlocksNoOther(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		s := newStand(t)
		s.owner = func(r *ledger.PartitionState, c *ledger.Command) {
			if r.Topic != "bad" {
				obey(r, c)
			}
		}
		s.partition("bad", 0, epoch.StateFailed, func(r *ledger.PartitionState) { r.Previous, r.Error = epoch.StateMirroring, "no way" })
		s.partition("good", 0, epoch.StateMirroring)
		for _, verb := range []Verb{Pause, Resume, Failover, Failback} {
			before := s.seq("bad", 0)
			res, err := s.do(Request{Verb: verb, Now: verb == Failover})
			require.NoError(t, err, verb)
			require.True(t, res.Failed && res.IsFinal() && !res.Done, "%+v", res)
			require.Equal(t, "no way", res.Partitions[0].Text, verb)
			require.Equal(t, goalStates[verb], res.Partitions[1].State, verb)
			if verb == Failover {
				require.NotNil(t, res.Partitions[1].Completeness, "the report covers those that have stopped")
				require.False(t, res.Complete)
			} else {
				require.Equal(t, before, s.seq("bad", 0), verb)
			}
		}
		_, err := s.do(Request{Verb: Failback, Selection: Selection{Topics: []string{"bad"}}})
		require.Equal(t, Refused, kind(t, err))
	})
}
