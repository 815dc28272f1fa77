package ledger

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/timing"
)

func TestW8FirstProposalWins(t *testing.T) {
	onCluster(t, func(t testing.TB) {
		c := newCluster(t)
		c.ensure()
		ctx := c.ctx()
		var writers []*Writer
		for range 3 {
			v := c.view(ViewOptions{})
			require.NoError(t, v.WaitReady(ctx))
			writers = append(writers, c.writer(v))
		}
		var st Switch
		for range 8 {
			errs := make([]error, len(writers))
			var wg sync.WaitGroup
			for i, w := range writers {
				wg.Go(func() { errs[i] = w.Propose(ctx, "m", Switch{Switch: st.Next(), Instance: fmt.Sprint(i)}) })
			}
			wg.Wait()
			require.ElementsMatch(t, []error{nil, ErrOvertaken, ErrOvertaken}, errs)
			// A new view reads the entries in no order.
			fresh, err := ReadOnce(ctx, ViewOptions{Client: c.opts()})
			require.NoError(t, err)
			st = fresh.Switch("m")
			for i, w := range writers {
				require.Equal(t, st, w.view.Switch("m"))
				require.Equal(t, errs[i] == nil, st.Instance == fmt.Sprint(i))
			}
			require.LessOrEqual(t, len(fresh.switches.proposals), 2*len(writers), "old proposals are deleted")
		}
		require.ErrorIs(t, writers[0].Propose(ctx, "m", Switch{Switch: epoch.Switch{}.Next()}),
			ErrOvertaken, "its rivals are deleted, but its time is over")
	})
}

func TestStoredSwitch(t *testing.T) {
	onCluster(t, func(t testing.TB) {
		c := newCluster(t)
		c.ensure()
		ctx, v := c.ctx(), c.view(ViewOptions{})
		w, home := c.writer(v), PartitionFor("m", Partitions)
		put := func(key, value string) {
			require.NoError(t, v.WaitFor(ctx, home, c.put(home, key, []byte(`{"v":1,"value":`+value+`}`))+1))
		}
		put("n//switch.4.A/m",
			`{"seq":4,"attempt":1,"side":1,"step":0,"raise":7,"keep":2,"leader":"B","leaderSeq":9,"token":"t","instance":"i","by":"b","at":"2026-01-01T00:00:00Z","limitMs":1,"peer":true,"why":"w"}`)
		require.Equal(t, epoch.Switch{
			Seq:       4,
			Attempt:   1,
			Side:      epoch.SideDestination,
			Raise:     7,
			Keep:      2,
			Leader:    "B",
			LeaderSeq: 9,
		}, v.Switch("m").Switch)

		put("n//switch.5.B/m", `{"seq":5,"fromANewerRelease":true}`)
		require.False(t, v.Switch("m").Passes(true))
		require.ErrorContains(t, w.Propose(ctx, "m", Switch{Switch: v.Switch("m").GiveUp()}), "not overwritten")

		require.NoError(t, w.PutSwitchAck(ctx, "m", "pod/1", SwitchAck{Seq: 4, Front: true}))
		require.Equal(t, map[string]SwitchAck{"pod/1": {Seq: 4, Front: true}}, v.SwitchAcks("m"))
		require.NoError(t, w.DeleteInstance(ctx, "pod/1"))
		c.until(ctx, func() bool { return len(v.SwitchAcks("m")) == 0 })
	})
}

func TestW38AFrontOutlastsItsRestart(t *testing.T) {
	onCluster(t, func(t testing.TB) {
		c := newCluster(t)
		c.ensure()
		ctx, v := c.ctx(), c.view(ViewOptions{})
		require.NoError(t, v.WaitReady(ctx))
		w := c.writer(v)
		for _, id := range []string{"front", "plain"} {
			require.NoError(t, w.PutSwitchAck(ctx, id, "a", SwitchAck{Front: id == "front"}))
		}
		require.NoError(t, w.PutNotes(ctx, switchAckNote.With("c").Tombstone("compacted")))
		require.NoError(t, w.DeleteInstance(ctx, "a"))
		c.until(ctx, func() bool { return len(v.SwitchAcks("front"))+len(v.SwitchAcks("plain")) == 0 })

		// Nobody has asked while the fronts were there, and the second view has not even run then.
		late, err := ReadOnce(ctx, ViewOptions{Client: c.opts()})
		require.NoError(t, err)
		back := time.Now().Add(time.Hour)
		for _, view := range []*View{v, late} {
			for _, mirror := range []string{"front", "compacted"} {
				require.True(t, view.HasFront(mirror, time.Now()), mirror)
				require.True(t, view.HasFront(mirror, back), "no instance has run without it")
			}
			require.False(t, view.HasFront("unknown", time.Now()))
		}
		require.False(t, v.HasFront("plain", time.Now()))

		run := func(id string, from, until time.Time) {
			require.NoError(t, w.PutInstance(ctx, &Instance{ID: id, Started: from, Lease: until}))
			c.until(ctx, func() bool { return slices.ContainsFunc(v.Instances(), func(i *Instance) bool { return i.ID == id }) })
		}
		run("killed", back.Add(-2*time.Hour), back.Add(-time.Minute))
		require.True(t, v.HasFront("front", time.Now()), "it restarts beside an instance without a front")
		run("a", back, back.Add(time.Hour))
		require.True(t, v.HasFront("front", back.Add(timing.FrontRestartGrace/2)), "its instance has only just come back")
		require.False(t, v.HasFront("front", back.Add(timing.FrontRestartGrace)))
	})
}
