package attempt

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/ends"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
)

// These texts occur in the ledger writes of the first attempt, in this order.
const (
	atFenced  = "switch.2."
	atStop    = "switch-drained"
	atHeld    = "switch.3."
	atPointed = "switch.4."
)

func hang(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }

func (r *rig) verb(v control.Verb) error {
	_, err := r.owner.Control.Command(r.t.Context(), control.Request{Verb: v, Selection: control.Selection{Mirror: testMirror, All: true}})
	return err
}

func TestW11ThereAndBackAtOnce(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		require.Contains(t, r.other.switches(switchover.Request{Back: true}, switchover.Refused).Why, "on the source already")
		r.eventually("a front is known", func() bool { return r.owner.HasFront(testMirror) })
		require.ErrorContains(t, r.verb(control.Failover), "would go on writing to the source")
		var seen int32 // the highest epoch that clients know
		for round := range int64(3) {
			report := r.other.switches(switchover.Request{}, switchover.Switched)
			r.settled(epoch.SideDestination)
			require.Contains(t, report.Data, "Nothing is missing")
			require.Equal(t, &switchover.ClientStats{Connections: 6, Moved: 4}, report.Clients)
			require.Equal(t, 1+round, r.partition().Record.Left.Offset)
			shown := r.partition().Record.Log.Shown(0)
			require.GreaterOrEqual(t, shown, seen+epoch.BumpStep)
			require.ErrorContains(t, r.verb(control.Failback), "would hide their records")

			r.owner.switches(switchover.Request{Back: true}, switchover.Switched)
			r.settled(epoch.SideSource)
			seen = r.owner.State(testMirror).Raise
			require.Greater(t, seen, shown)
			r.write(r.source)
		}
	})
}

func TestBackKeepsWhatWasWritten(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		r.other.switches(switchover.Request{}, switchover.Switched)
		r.settled(epoch.SideDestination)
		dst := r.client(r.dst)
		r.other.onFence(func(context.Context) error { r.write(dst); return nil }) // after the gates
		require.Contains(t, r.other.switches(switchover.Request{Back: true, Force: true}, switchover.GivenUp).Why,
			"orders has been written here")
		r.other.onFence(nil)
		r.settled(epoch.SideDestination)
		require.Contains(t, r.other.switches(switchover.Request{Back: true, Force: true}, switchover.Refused).Why,
			"nothing keeps the source in step")

		m, err := r.owner.Mirror(testMirror)
		require.NoError(t, err)
		require.ErrorContains(t, r.owner.prepareFailback(t.Context(), m, 1, []string{"another"}),
			"orders has records that the other cluster does not mirror")

		require.Contains(t, r.other.switches(switchover.Request{Back: true, DiscardLocal: true}, switchover.Switched).Data,
			"lockstep diverged list --topic orders")
		r.settled(epoch.SideSource)
	})
}

func TestW6InstanceCutOff(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		r.other.link.cut.Store(true)
		report := r.owner.switches(switchover.Request{}, switchover.GivenUp)
		require.Contains(t, report.Why, "lockstep forget other")
		require.Zero(t, report.PauseMillis, "no fence began")
		require.False(t, r.other.View.Fresh())
		require.True(t, r.other.showing(epoch.SideSource), "a FREE front needs no ledger")
		require.Contains(t, r.owner.switches(switchover.Request{Force: true}, switchover.Refused).Why, "instance other is silent")

		r.other.end()
		require.NoError(t, r.owner.Writer.DeleteInstance(t.Context(), "other"))
		r.eventually("it is forgotten", func() bool { return len(r.owner.awaitedAcks(testMirror, false)) == 1 })
		r.owner.switches(switchover.Request{}, switchover.Switched)
		r.other = r.start("other", false)
		r.settled(epoch.SideDestination)
	})
}

func TestLostSourceWaitsForNoSilentFront(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		r.other.link.cut.Store(true)
		r.lost.Store(true)
		time.Sleep(time.Minute)
		began := time.Now()
		report := r.owner.switches(switchover.Request{SourceLost: true}, switchover.Switched)
		require.Less(t, time.Since(began), 5*time.Second)
		require.Equal(t, []string{"other"}, report.Silent)
		require.Contains(t, report.Warnings[0], "instance other did not answer. If it still runs, its clients go on writing to the source")
		require.True(t, r.other.showing(epoch.SideSource))

		r.other.link.cut.Store(false)
		r.settled(epoch.SideDestination)
	})
}

// The driver loses the ledger at each of its writes, which lands or doesn't. The other instance settles the switch
// alone, and the driver follows when it is back, whatever it had meant to write.
func TestW8W12DriverCutOff(t *testing.T) {
	t.Parallel()
	for _, at := range []string{atFenced, atStop, atHeld, atPointed} {
		for _, lands := range []bool{false, true} {
			t.Run(fmt.Sprint(at, " lands ", lands), func(t *testing.T) {
				t.Parallel()
				bubble.Test(t, func(t *bubble.T) {
					r := newRig(t)
					r.other.link.cutAt(at, lands)
					r.other.begin(switchover.Request{MaxPauseMillis: 8000})
					r.eventually("the link is cut", r.other.link.cut.Load)
					want, side := switchover.GivenUp, epoch.SideSource
					if at == atPointed && lands {
						want, side = switchover.Switched, epoch.SideDestination
					} else if at == atPointed || at == atHeld {
						require.True(t, r.partition().Prepared(), "the stop waits for the decision")
						require.False(t, r.owner.View.FailoverDue(r.partition()))
					}
					r.owner.ended(want)
					r.eventually("the other front opens", func() bool { return r.owner.showing(side) })
					r.eventually("the driver's front is shut", func() bool { return !r.other.fronts.IsOpen(testMirror) })
					r.other.link.cut.Store(false)
					r.other.ended(want)
					r.settled(side)
				})
			})
		}
	}
}

// The owner ends between the decision and the failover. Its successor finds MIRRORING, and a source that has gone on.
func TestW35TheSourceSteersNothingAfterTheDecision(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		r.other.link.trap.Store(&trap{atPointed, func() bool { r.owner.end(); return true }})
		r.other.begin(switchover.Request{})
		r.eventually("the stop is due", func() bool { return r.other.View.FailoverDue(r.other.View.Partition(testTopic, 0)) })
		require.EqualValues(t, 1, r.other.View.Partition(testTopic, 0).Position(), "the checkpoint has all records (W34)")
		r.write(r.source)
		r.owner = r.start("owner", true)
		r.settled(epoch.SideDestination)
		require.EqualValues(t, 1, r.partition().Record.Left.Offset)
		r.other.ended(switchover.Switched)
	})
}

func TestW12DriverRestarts(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		r.other.link.cutAt(atPointed, false)
		r.other.begin(switchover.Request{MaxPauseMillis: longestPause.Milliseconds()})
		r.eventually("the link is cut", r.other.link.cut.Load)
		r.other.end()
		r.other = r.start("other", false)
		require.Contains(t, r.owner.ended(switchover.GivenUp).Why, "was restarted")
		r.settled(epoch.SideSource)
	})
}

func TestW12CommandsLandLate(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		r.other.onFence(hang)
		require.Contains(t, r.owner.switches(switchover.Request{MaxPauseMillis: 300}, switchover.GivenUp).Why, "longer than 300ms")
		r.other.onFence(nil)
		stop := failoverCommand(r.partition(), 2, time.Now())
		require.NoError(t, r.owner.Writer.PutCommands(t.Context(), stop))
		r.eventually("a start follows the late stop", func() bool { return r.partition().Record.CommandSeq > stop.Seq })
		r.settled(epoch.SideSource)

		start := failbackCommand(r.partition(), 3, time.Now().Add(time.Hour))
		r.owner.switches(switchover.Request{}, switchover.Switched)
		require.NoError(t, r.owner.Writer.PutCommands(t.Context(), start))
		r.eventually("the late start is read", func() bool { return r.partition().Command.Seq == start.Seq })
		r.settled(epoch.SideDestination)
	})
}

func TestCancelAndSourceLost(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		r.other.onFence(hang)
		fenced := func() bool {
			return r.owner.State(testMirror).Step == epoch.SwitchFenced && !r.other.fronts.IsOpen(testMirror)
		}
		attempt := r.owner.begin(switchover.Request{}).Attempt
		r.eventually("the fence begins", fenced)
		require.Contains(t, r.other.switches(switchover.Request{}, switchover.Refused).Why, "is under way")
		require.ErrorContains(t, r.verb(control.Failover), "the switch of mirror dc1 is under way")
		_, err := r.other.service.Cancel(t.Context(), switchover.CancelRequest{Mirror: testMirror, Attempt: attempt, By: "operator"})
		require.NoError(t, err)
		require.Equal(t, "it was cancelled by operator", r.owner.ended(switchover.GivenUp).Why)
		r.settled(epoch.SideSource)

		// The source dies in the middle of an attempt.
		r.owner.begin(switchover.Request{})
		r.eventually("the fence begins", fenced)
		r.src.Close()
		report := r.other.switches(switchover.Request{SourceLost: true}, switchover.Switched)
		require.Contains(t, report.Data, "may be missing")
		report, err = r.other.service.Cancel(t.Context(), switchover.CancelRequest{Mirror: testMirror, Attempt: report.Attempt})
		require.NoError(t, err)
		require.Equal(t, switchover.Switched, report.Outcome, "a decision can't be cancelled")
		r.settled(epoch.SideDestination)
	})
}

// The source is lost after the ledger has named a new topic, and before that topic's copy has begun.
func TestSourceLostBeforeACopyHasBegun(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		r.dst.ControlKey(kmsg.CreateTopics.Int16(), func(q kmsg.Request) (kmsg.Response, error, bool) {
			r.dst.KeepControl()
			resp := q.ResponseKind().(*kmsg.CreateTopicsResponse)
			for _, topic := range q.(*kmsg.CreateTopicsRequest).Topics {
				resp.Topics = append(resp.Topics, kmsg.CreateTopicsResponseTopic{Topic: topic.Topic, ErrorCode: kerr.PolicyViolation.Code})
			}
			return resp, nil, true
		})
		const late = testTopic + "-late"
		_, err := kadm.NewClient(r.source).CreateTopic(t.Context(), 2, 1, nil, late)
		require.NoError(t, err)
		view := r.owner.View
		r.eventually("the ledger names the topic", func() bool {
			r.owner.Control.DiscoverNewTopics(t.Context(), testMirror)
			return deletenote.CopyOf(view, late).Records == 2
		})
		r.src.Close()

		report := r.owner.switches(switchover.Request{SourceLost: true}, switchover.Switched)
		require.Contains(t, report.Warnings, "2 partitions could not fail over or had mirrored nothing; `lockstep describe` shows which")
		r.settled(epoch.SideDestination)
		r.eventually("the name is free for the clients", func() bool { return !view.HasTopic(late) })
	})
}

// The source changes after its ends have stood still.
func TestW13SourceChangesBehindTheFence(t *testing.T) {
	t.Parallel()
	write := func(r *rig) error { r.write(r.source); return nil }
	for name, c := range map[string]struct {
		change func(*rig) error
		at     string // without it, just after the first reading of the ends
		force  bool
		want   switchover.Outcome
		says   string
	}{
		"writer at the decision": {change: write, at: atPointed, want: switchover.Switched, says: "writes to orders past the front"},
		"election": {want: switchover.Switched, says: "Nothing is missing", change: func(r *rig) error {
			return r.src.MoveTopicPartition(testTopic, 0, 1-r.src.LeaderFor(testTopic, 0))
		}},
		"writer":        {change: write, want: switchover.GivenUp, says: "writes to orders past the front"},
		"forced writer": {change: write, force: true, want: switchover.Switched, says: "the warnings say what stays behind"},
		"new topic": {want: switchover.Switched, says: "orders2 was created during the switch", change: func(r *rig) error {
			_, err := kadm.NewClient(r.source).CreateTopic(r.t.Context(), 1, 1, nil, "orders2")
			return err
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			bubble.Test(t, func(t *bubble.T) {
				r := newRig(t)
				r.other.link.trap.Store(&trap{cmp.Or(c.at, atStop), func() bool {
					if err := c.change(r); err != nil {
						t.Error(err)
					}
					return true
				}})
				report := r.other.switches(switchover.Request{Force: c.force}, c.want)
				said := fmt.Sprint(report.Why, report.Data, report.Warnings)
				require.Contains(t, said, c.says)
				require.Equal(t, name == "election", strings.Contains(said, "Nothing is missing"), said)
				r.settled(map[switchover.Outcome]epoch.Side{
					switchover.Switched: epoch.SideDestination,
					switchover.GivenUp:  epoch.SideSource,
				}[c.want])
			})
		})
	}
}

func TestGrowth(t *testing.T) {
	k := partkey.Of(testTopic, 0)
	for name, c := range map[string]struct {
		before, after         ends.End
		grown                 int64
		markers, unreplicated bool
	}{
		"still":                 {ends.End{Log: 9, High: 9, Stable: 9}, ends.End{Log: 9, High: 9, Stable: 9}, 0, true, false},
		"acks=1, not copied":    {ends.End{Log: 9, High: 7, Stable: 7}, ends.End{Log: 9, High: 8, Stable: 8}, 0, true, true},
		"acks=1, copied":        {ends.End{Log: 9, High: 7, Stable: 7}, ends.End{Log: 9, High: 9, Stable: 9}, 0, true, false},
		"a transaction ends":    {ends.End{Log: 9, High: 9, Stable: 4}, ends.End{Log: 10, High: 10, Stable: 10}, 1, true, false},
		"a transaction hangs":   {ends.End{Log: 9, High: 9, Stable: 4}, ends.End{Log: 9, High: 9, Stable: 4}, 0, true, false},
		"writer past the front": {ends.End{Log: 9, High: 9, Stable: 9}, ends.End{Log: 12, High: 11, Stable: 11}, 3, false, false},
	} {
		grown, markers, unreplicated := compareEnds(ends.Snapshot{Of: map[partkey.Key]*ends.End{k: &c.before}},
			ends.Snapshot{Of: map[partkey.Key]*ends.End{k: &c.after}})
		require.Equal(t, []any{c.grown, c.markers, c.unreplicated}, []any{grown[k], markers, len(unreplicated) > 0}, name)
	}
}
