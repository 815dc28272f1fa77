package control

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

// Now ends the wait of an earlier stop, and a later plain stop doesn't bring it back.
func TestFailoverNowOvertakes(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		s := newStand(t)
		s.partition("a", 0, epoch.StateMirroring)
		for i, now := range []bool{false, true, false} {
			res, err := s.svc.Command(t.Context(), Request{Verb: Failover, Selection: Selection{All: true}, Now: now})
			require.NoError(t, err)
			require.Equal(t, i == 0, res.Partitions[0].CatchingUp)
			require.False(t, res.Complete)
		}
		_, err := s.do(Request{Verb: Pause, Now: true})
		require.Equal(t, BadRequest, kind(t, err))
	})
}

// Partitions that are fully copied don't make a failover complete: the source's topics count too.
func TestFailoverWaitsForTheSourcesTopics(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		s := newStand(t)
		s.partition("a", 0, epoch.StateStopped, func(r *ledger.PartitionState) {
			r.Desired = epoch.StateStopped
			r.Left = &ledger.Left{Offset: 5, SourceEnd: 5, Asked: true, Heard: time.Now()}
		})
		s.svc.o.RunsMirrors = true
		r := Request{Verb: Failover, Selection: Selection{All: true}}
		res, err := s.svc.Command(t.Context(), r)
		require.NoError(t, err)
		require.False(t, res.Done)
		r.Poll = true
		id := orderID("dc1", r.Selection)
		order, _ := s.view.FailoverOrder(id, time.Now())
		_, expired := s.view.FailoverOrder(id, time.Now().Add(ledger.FailoverOrderTTL))
		after := func(a ledger.FailoverTopics) [2]bool {
			a.OrderAt, a.Done = order.At, true
			require.NoError(t, s.writer.PutNotes(t.Context(), ledger.FailoverTopicsNote.New(id, a)))
			res, err = s.svc.Command(t.Context(), r)
			require.NoError(t, err)
			return [2]bool{res.Done, res.Complete}
		}
		require.Equal(t, [2]bool{true, true}, after(ledger.FailoverTopics{}))
		require.Equal(t, [2]bool{true, false}, after(expired))
		require.Equal(t, [2]bool{true, false}, after(ledger.FailoverTopics{LeftOut: map[string]string{"b": "refused"}}))
		require.Equal(t, [2]bool{false, false}, after(ledger.FailoverTopics{New: map[string]int32{"b": 1}}), "the view doesn't have b yet")
		s.partition("later", 0, epoch.StateMirroring)
		require.Equal(t, [2]bool{true, false}, after(ledger.FailoverTopics{}))
		require.Contains(t, res.LeftOut["later"], "appeared meanwhile")
	})
}

// Beside an instance of an older release, a failover writes only what that release can read.
func TestFailoverDuringAnUpgrade(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		s := newStand(t)
		s.partition("a", 0, epoch.StateMirroring)
		require.NoError(t, s.writer.PutInstance(t.Context(), &ledger.Instance{
			ID:      "old",
			Lease:   time.Now().Add(time.Hour),
			Mirrors: map[string]map[string]string{"dc1": {}},
		}))
		require.Eventually(t, func() bool { return len(s.view.Instances()) == 1 }, time.Minute, time.Millisecond)
		res, err := s.svc.Command(t.Context(), Request{Verb: Failover, Selection: Selection{All: true}})
		require.NoError(t, err)
		require.True(t, res.OlderRelease)
		value, err := s.view.Command("a", 0).Encode()
		require.NoError(t, err)
		require.Contains(t, string(value), `{"v":2,`)
		require.Empty(t, ledger.FailoverOrderNote.All(s.view))
	})
}
