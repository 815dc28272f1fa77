package control

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/fate"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

func TestADeletedTopicIsToldOnceWhicheverOwnerHasAnswered(t *testing.T) {
	for _, cause := range []fate.Cause{fate.ByClient, fate.Disaster} {
		bubble.Test(t, func(t *bubble.T) {
			s := newStand(t)
			s.owner = func(r *ledger.Record, _ *ledger.Command) {
				if r.Partition == 1 {
					r.State, r.Previous, r.Error = epoch.StateFailed, r.State, "it is gone: `lockstep delete --topic a` drops it"
				}
			}
			for p := range int32(2) {
				s.partition("a", p, epoch.StatePaused, func(r *ledger.Record) { r.Desired, r.TopicID = epoch.StatePaused, ledger.ID{1} })
			}
			f := fate.CopyOf(s.view, "a").Fate(fate.Orphaned)
			f.Cause = cause
			require.NoError(t, f.Put(t.Context(), s.writer))
			_, err := s.do(Request{Verb: Resume})
			require.NoError(t, err)
			require.True(t, s.view.Until(t.Context(), func() bool { return s.view.Partition("a", 1).Record.State == epoch.StateFailed }))

			res, err := s.do(Request{Verb: Resume, Poll: true})
			require.NoError(t, err)
			require.True(t, res.Failed)
			require.Len(t, res.Partitions, 2)
			require.Equal(t, res.Partitions[0].Text, res.Partitions[1].Text)
			if cause == fate.Disaster {
				require.NotContains(t, res.Partitions[1].Text, "lockstep delete", "the copy may be the last")
			} else {
				require.Contains(t, res.Partitions[1].Text, "`lockstep delete --topic a`")
			}
		})
	}
}
