package control

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
)

func TestAFailbackTakesTheTopicThatHasADeletedOnesName(t *testing.T) {
	for name, c := range map[string]struct{ now, started int32 }{
		"nobody has created it again": {now: 0, started: 2},
		"it has fewer partitions":     {now: 1, started: 1},
		"it has more partitions":      {now: 3, started: 3},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				s := newStand(t)
				s.svc.o.PartitionCount = func(context.Context, string) (int32, error) { return c.now, nil }
				deleted := deletenote.Deletion{Topic: "a", Mirror: "dc1", Step: deletenote.Ended, Cause: deletenote.Retired, Partitions: 2}
				require.NoError(t, deleted.Put(t.Context(), s.writer))
				require.True(t, s.view.Until(t.Context(), func() bool { return deletenote.Of(s.view, "a") != nil }))

				res, err := s.svc.Command(t.Context(), Request{Verb: Failback, Selection: Selection{Mirror: "dc1", Topics: []string{"a"}}})
				require.NoError(t, err)
				require.Len(t, res.Partitions, int(c.started))
				for p := range c.started {
					require.NotNil(t, s.view.Command("a", p), "partition %d", p)
				}
			})
		})
	}
}

func TestADeletedTopicIsToldOnceWhicheverOwnerHasAnswered(t *testing.T) {
	for _, cause := range []deletenote.Cause{deletenote.ByClient, deletenote.Disaster} {
		bubble.Test(t, func(t *bubble.T) {
			s := newStand(t)
			s.owner = func(r *ledger.PartitionState, _ *ledger.Command) {
				if r.Partition == 1 {
					r.State, r.Previous, r.Error = epoch.StateFailed, r.State, "it is gone: `lockstep delete --topic a` drops it"
				}
			}
			for p := range int32(2) {
				s.partition("a", p, epoch.StatePaused, func(r *ledger.PartitionState) {
					r.Desired, r.TopicID = epoch.StatePaused, ledger.ID{1}
				})
			}
			f := deletenote.CopyOf(s.view, "a").NewDeletion(deletenote.Orphaned)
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
			if cause == deletenote.Disaster {
				require.NotContains(t, res.Partitions[1].Text, "lockstep delete", "the copy may be the last")
			} else {
				require.Contains(t, res.Partitions[1].Text, "`lockstep delete --topic a`")
			}
		})
	}
}
