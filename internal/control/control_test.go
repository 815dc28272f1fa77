package control

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
)

// stand is a ledger on an embedded cluster, with a service and a scripted
// owner: what the owner does to each command is a function.
type stand struct {
	t      *bubble.T
	view   *ledger.View
	writer *ledger.Writer
	svc    *Service
	owner  func(r *ledger.PartitionState, c *ledger.Command) // changes the record; nil: it is away
}

func newStand(t *bubble.T) *stand {
	t.Helper()
	c := fakekafka.Start(t, kfake.NumBrokers(1))
	opts := fakekafka.Options(t, c.ListenAddrs(), kgo.MetadataMinAge(50*time.Millisecond))
	require.NoError(t, ledger.EnsureTopic(t.Context(), kadm.NewClient(fakekafka.Client(t, c)), 1))
	s := &stand{t: t, view: ledger.NewView(ledger.ViewOptions{Client: opts, FetchWait: 50 * time.Millisecond})}
	var err error
	s.writer, err = ledger.NewWriter(ledger.WriterOptions{Client: opts, View: s.view})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 2)
	go func() { done <- s.view.Run(ctx) }()
	go func() { s.play(ctx); done <- nil }()
	t.Cleanup(func() { cancel(); _, _ = <-done, <-done; s.writer.Close() })
	require.NoError(t, s.view.WaitReady(t.Context()))
	s.svc = New(Options{
		View: s.view, Writer: s.writer, ID: "me",
		Mirrors:          []Mirror{{Name: "dc1", Source: "a:1", Fingerprint: map[string]string{"acks": "1", "bump_step": "2"}}},
		UncleanElections: func(m, topic string) bool { return s.view.MirrorSettings(m).SupportsUnclean(topic, false) },
	})
	return s
}

// play takes commands in, as the owner of a partition does.
func (s *stand) play(ctx context.Context) {
	for ctx.Err() == nil {
		changed := s.view.Changed()
		for _, p := range s.view.All() {
			if p.Command == nil || p.Record == nil || p.Command.Seq <= p.Record.CommandSeq || s.owner == nil {
				continue
			}
			r := p.Record.Next()
			r.CommandSeq = p.Command.Seq
			if p.Command.Desired != "" {
				r.Desired = p.Command.Desired
			}
			s.owner(r, p.Command)
			_ = s.writer.Put(ctx, r)
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

func (s *stand) partition(topic string, p int32, state ledger.State, more ...func(*ledger.PartitionState)) {
	s.t.Helper()
	require.NoError(s.t, s.writer.Acquire(s.t.Context(), ledger.PartitionOf(topic, p)))
	r := &ledger.PartitionState{
		Mirror:        "dc1",
		Topic:         topic,
		Partition:     p,
		State:         state,
		Desired:       epoch.StateMirroring,
		StateEpoch:    1,
		Lineage:       "l",
		SourceCluster: "S",
		Log:           epoch.Log{MaxEpoch: -1, Spans: []epoch.Span{{Kind: epoch.Mirrored, Gen: 3, VStart: 5, PEpoch: 1, PEnd: -1}}},
	}
	for _, f := range more {
		f(r)
	}
	require.NoError(s.t, s.writer.Put(s.t.Context(), r))
}

func (s *stand) do(r Request) (*Result, error) {
	s.t.Helper()
	if r.Mirror == "" && len(r.Topics) == 0 && r.Regex == "" {
		r.All = true
	}
	r.WaitMillis, r.By = 5000, "tester"
	return s.svc.Command(s.t.Context(), r)
}

func (s *stand) seq(topic string, p int32) int64 {
	if c := s.view.Partition(topic, p).Command; c != nil {
		return c.Seq
	}
	return 0
}

func kind(t testing.TB, err error) string {
	t.Helper()
	var e *Error
	require.ErrorAs(t, err, &e)
	require.NotEmpty(t, e.Remedy, "an error says what to do")
	return e.Kind
}

func obey(r *ledger.PartitionState, c *ledger.Command) {
	if c.Desired != "" {
		r.State = c.Desired
	}
	if c.Recover && r.State == epoch.StateFailed {
		r.State = r.Previous
		r.Error = ""
		r.Retries = 0
	}
}

// Failover, failback, pause and resume: the command reaches the partition's owner, and the response waits for the new state. Repeating the
// verb succeeds without another command.
func TestVerbsReachTheOwner(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		s := newStand(t)
		s.owner = obey
		s.partition("orders", 0, epoch.StateMirroring)
		s.partition("orders", 1, epoch.StateMirroring)
		for _, x := range []struct {
			verb Verb
			goal ledger.State
		}{{Pause, epoch.StatePaused}, {Resume, epoch.StateMirroring}, {Failover, epoch.StateStopped}, {Failback, epoch.StateMirroring}} {
			res, err := s.do(Request{Verb: x.verb})
			require.NoError(t, err, x.verb)
			require.True(t, res.Done, "%s: %+v", x.verb, res)
			require.Len(t, res.Partitions, 2)
			for _, o := range res.Partitions {
				require.Equal(t, x.goal, o.State)
				require.Equal(t, OutcomeDone, o.Outcome)
			}
			before := s.seq("orders", 0)
			res, err = s.do(Request{Verb: x.verb})
			require.NoError(t, err, "%s again", x.verb)
			require.True(t, res.Done)
			require.Equal(t, before, s.seq("orders", 0), "%s again writes nothing", x.verb)
		}
		require.Equal(t, "start tester", s.view.Partition("orders", 0).Command.By.String())
	})
}

// While nobody owns the partition the command waits in the ledger; the same
// verb again waits for the same goal, and is done when an owner has come.
func TestResumable(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		s := newStand(t)
		s.partition("orders", 0, epoch.StateMirroring)
		res, err := s.svc.Command(t.Context(), Request{Verb: Failover, Selection: Selection{Topics: []string{"orders"}}, WaitMillis: 200})
		require.NoError(t, err)
		require.False(t, res.Done)
		require.False(t, res.Failed)
		require.Equal(t, OutcomeWaiting, res.Partitions[0].Outcome)
		require.Equal(t, "stop", res.Partitions[0].Pending)
		first := s.seq("orders", 0)
		res, err = s.svc.Command(t.Context(), Request{Verb: Failover, Selection: Selection{Topics: []string{"orders"}}, Poll: true})
		require.NoError(t, err)
		require.False(t, res.Done)
		require.Equal(t, first, s.seq("orders", 0))

		go func() { // an owner comes
			p := s.view.Partition("orders", 0)
			r := p.Record.Next()
			r.State = epoch.StateStopping
			r.Desired = epoch.StateStopped
			r.CommandSeq = first
			_ = s.writer.Put(context.Background(), r)
			r = r.Next()
			r.State = epoch.StateStopped
			r.Left = &ledger.Left{Offset: 7, Epoch: 2, Timestamp: 99, SourceEnd: 11}
			_ = s.writer.Put(context.Background(), r)
		}()
		res, err = s.do(Request{Verb: Failover})
		require.NoError(t, err)
		require.True(t, res.Done, "%+v", res)
		require.Equal(t, first, s.seq("orders", 0))
		require.Equal(t, int64(7), res.Partitions[0].LastFailover.Offset)
		require.Equal(t, int64(11), res.Partitions[0].LastFailover.SourceEnd)
	})
}

func TestAFailbackOfAllLeavesWhatFollowsAlready(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		s := newStand(t)
		s.owner = obey
		s.partition("a", 0, epoch.StateMirroring)
		s.partition("c", 0, epoch.StatePaused)
		_, err := s.do(Request{Verb: Failback})
		require.Equal(t, Refused, kind(t, err), "there is nothing to fail back")

		s.partition("b", 0, epoch.StateStopped)
		_, err = s.do(Request{Verb: Failback})
		require.NoError(t, err)
		require.Equal(t, epoch.StateMirroring, s.view.Command("b", 0).Desired)
		require.Nil(t, s.view.Command("a", 0))
		require.Nil(t, s.view.Command("c", 0), "the pause may keep bad records out")
	})
}

// start needs STOPPED or UNKNOWN, pause MIRRORING, resume PAUSED,
// delete all STOPPED (TD-05); the refusal lists what is in the way, and nothing
// is written for the others.
func TestRefusals(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		s := newStand(t)
		s.owner = obey
		s.partition("a", 0, epoch.StateMirroring)
		s.partition("b", 0, epoch.StateStopped)
		s.partition("c", 0, epoch.StatePaused)
		for _, x := range []struct {
			verb   Verb
			topics []string // nil selects all
			bad    []string
		}{
			{Failback, []string{"a", "b", "c"}, []string{"a-0 MIRRORING", "c-0 PAUSED"}},
			{Pause, nil, []string{"b-0 STOPPED"}},
			{Resume, nil, []string{"a-0 MIRRORING", "b-0 STOPPED"}},
		} {
			_, err := s.do(Request{Verb: x.verb, Selection: Selection{Topics: x.topics}})
			require.Equal(t, Refused, kind(t, err), x.verb)
			var e *Error
			require.True(t, errors.As(err, &e))
			require.Equal(t, x.bad, e.Where, x.verb)
		}
		_, err := s.do(Request{Verb: Delete, Selection: Selection{Mirror: "dc1"}})
		require.Equal(t, Refused, kind(t, err))
		var with *Error
		require.True(t, errors.As(err, &with))
		require.Equal(t, []string{"a-0 MIRRORING", "c-0 PAUSED"}, with.Where, "TD-05")
		for _, topic := range []string{"a", "b", "c"} {
			require.Nil(t, s.view.Partition(topic, 0).Command)
		}
		for _, r := range []Request{
			{Verb: "explode", Selection: Selection{All: true}},
			{Verb: Failover},
			{Verb: Failover, Selection: Selection{All: true, Regex: "x"}},
			{Verb: Failover, Selection: Selection{Regex: "("}},
			{Verb: Failover, Selection: Selection{All: true}, DiscardLocal: true},
			{Verb: Delete, Selection: Selection{All: true}},
			{Verb: Delete, Selection: Selection{Mirror: "dc1", Topics: []string{"a"}}},
		} {
			_, err := s.svc.Command(t.Context(), r)
			require.Equal(t, BadRequest, kind(t, err), "%+v", r)
		}
		for _, r := range []Request{
			{Verb: Failover, Selection: Selection{Topics: []string{"nowhere"}}},
			{Verb: Failover, Selection: Selection{Regex: "no.*"}},
			{Verb: Failover, Selection: Selection{Mirror: "dc9", All: true}},
		} {
			_, err := s.svc.Command(t.Context(), r)
			require.Equal(t, NotFound, kind(t, err), "%+v", r)
		}
	})
}

// A FAILED partition fails the verb with its text; recover brings it back and leaves others alone; a failover includes it.
func TestFailedAndRecover(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		s := newStand(t)
		s.partition("a", 0, epoch.StateFailed, func(r *ledger.PartitionState) {
			r.Previous = epoch.StateMirroring
			r.Error = "truncation: switch unclean_leader_election on"
		})
		s.partition("b", 0, epoch.StateMirroring)
		s.owner = obey
		res, err := s.do(Request{Verb: Recover})
		require.NoError(t, err)
		require.True(t, res.Done, "%+v", res)
		require.Equal(t, epoch.StateMirroring, s.view.Partition("a", 0).Record.State)
		require.Nil(t, s.view.Partition("b", 0).Command)

		s.owner = func(r *ledger.PartitionState, _ *ledger.Command) {
			r.Previous = epoch.StateStopping
			r.State = epoch.StateFailed
			r.Error = "compaction_order: no"
		}
		res, err = s.do(Request{Verb: Failover, Selection: Selection{Topics: []string{"a"}}})
		require.NoError(t, err)
		require.True(t, res.Failed)
		require.Equal(t, "compaction_order: no", res.Partitions[0].Text)
		s.owner = obey
		res, err = s.do(Request{Verb: Failover, Selection: Selection{Topics: []string{"a"}}})
		require.NoError(t, err)
		require.True(t, res.Done, "a stop again is another try: %+v", res)
	})
}

func TestRecoverKeepsACommandThatWaits(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		s := newStand(t)
		s.partition("a", 0, epoch.StateMirroring)
		stop := ledger.Command{Mirror: "dc1", Topic: "a", Desired: epoch.StateStopped, Seq: 1, CatchUp: true, By: ledger.SwitchOrigin(3)}
		require.NoError(t, s.svc.storeCommands(t.Context(), []ledger.Command{stop}))
		res, err := s.do(Request{Verb: Recover})
		require.NoError(t, err)
		require.True(t, res.Done)
		require.Equal(t, epoch.StateStopped, s.view.Command("a", 0).Desired)
	})
}

func TestRecoverIsRefusedOnlyDuringAFailover(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		s := newStand(t)
		s.partition("a", 0, epoch.StateMirroring)
		planned := epoch.Switch{}.Next()
		require.NoError(t, s.writer.Propose(t.Context(), "dc1", ledger.Switch{Switch: planned}))
		_, err := s.do(Request{Verb: Recover})
		require.NoError(t, err)

		require.NoError(t, s.writer.Propose(t.Context(), "dc1", ledger.Switch{Switch: planned.SourceLost()}))
		_, err = s.do(Request{Verb: Recover})
		require.ErrorContains(t, err, "the failover of mirror dc1 is under way")
	})
}

// Delete keeps the partitions' state in the ledger, and a failback undoes the deletion.
func TestDeleteKeepsRecords(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		s := newStand(t)
		s.owner = obey
		s.partition("a", 0, epoch.StateStopped, func(r *ledger.PartitionState) {
			r.Pairs = []ledger.LastMirrored{{Cluster: "S", Lineage: "x", LME: 1, LMO: 2}}
		})
		res, err := s.do(Request{Verb: Delete, Selection: Selection{Mirror: "dc1"}})
		require.NoError(t, err)
		require.True(t, res.Done)
		require.True(t, s.view.MirrorSettings("dc1").Deleted)
		require.Len(t, s.view.Partition("a", 0).Record.Pairs, 1)
		ms, err := s.svc.Mirrors(t.Context())
		require.NoError(t, err)
		require.True(t, ms[0].Deleted)
		_, err = s.do(Request{Verb: Failback})
		require.NoError(t, err)
		require.False(t, s.view.MirrorSettings("dc1").Deleted)
	})
}

func TestDescribe(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		s := newStand(t)
		now := time.Now()
		s.partition("orders", 0, epoch.StateMirroring, func(r *ledger.PartitionState) {
			r.Log.Bump = 4
			r.Log.Chain = epoch.Chain{{Epoch: 3, Start: 5}}
			r.Log.MaxEpoch = 9
			r.Pairs = []ledger.LastMirrored{{Cluster: "X", Lineage: "x", LME: 7, LMO: 8}, {Cluster: "S", Lineage: "x", LME: 1, LMO: 2}}
		})
		s.partition("orders", 1, epoch.StateLogAlignment)
		s.partition("zoo", 0, epoch.StateFailed, func(r *ledger.PartitionState) { r.Error, r.Retries = "why", 3 })
		require.NoError(t, s.writer.PutInstance(t.Context(), &ledger.Instance{
			ID:      "other",
			Started: now,
			Lease:   now.Add(time.Minute),
			Mirrors: map[string]map[string]string{"dc1": {"acks": "1", "bump_step": "3"}},
		}))
		require.Eventually(t, func() bool { return len(s.view.Instances()) == 1 }, time.Minute, 10*time.Millisecond)
		live := s.view.Partition("orders", 0).Live
		live.Publish(ledger.Tail{VEnd: 20, Position: 21, PEpoch: 1})
		live.SetStatus(ledger.PartitionStatus{SourceEnd: 30, SourceEpoch: 3})

		ps, err := s.svc.Partitions(t.Context(), Selection{Regex: "ord.*"})
		require.NoError(t, err)
		require.Len(t, ps, 2)
		p := ps[0]
		require.Equal(t, "me", p.Instance)
		require.Equal(t, []int64{30, 21, 9, 2}, []int64{p.SourceOffset, p.DestinationOffset, p.Lag, p.LMO})
		require.Equal(t, []int32{1, 3, 1, 5}, []int32{p.LME, p.SourceEpoch, p.DestinationEpoch, p.ShownEpoch})
		require.Equal(t, int16(3), p.Generation)
		require.Equal(t, []string{"other"}, ps[1].WaitingFor)
		require.Equal(t, int64(-1), ps[1].Lag)

		ms, err := s.svc.Mirrors(t.Context())
		require.NoError(t, err)
		require.Equal(t, map[ledger.State]int{epoch.StateMirroring: 1, epoch.StateLogAlignment: 1, epoch.StateFailed: 1}, ms[0].States)
		require.Equal(t, map[string][]string{"other": {"bump_step"}}, ms[0].ConfiguredDifferently)
		require.Equal(t, "other", s.svc.Instances()[0].ID)
	})
}

// Every instance knows what the latest failback has truncated, and reports it as long as the partition has been mirroring since.
func TestDescribeTruncation(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		s := newStand(t)
		for i, state := range []epoch.State{epoch.StateMirroring, epoch.StateStopped, epoch.StateLogAlignment} {
			s.partition("orders", int32(i), state, func(r *ledger.PartitionState) { r.Cut = &ledger.Truncation{From: 12, End: 20} })
		}
		ps, err := s.svc.Partitions(t.Context(), Selection{Topics: []string{"orders"}})
		require.NoError(t, err)
		require.Equal(t, &ledger.Truncation{From: 12, End: 20}, ps[0].Truncation, "without a number from its owner")
		require.Empty(t, ps[0].Instance)
		require.Nil(t, ps[1].Truncation)
		require.Nil(t, ps[2].Truncation)
	})
}

// A failback has failed before it truncated. For clients, the log here still ends after the local writes, and not where mirroring had ended
// before those writes.
func TestDescribeLocalEnd(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		s := newStand(t)
		for i, state := range []ledger.State{epoch.StateStopped, epoch.StateLogAlignment, epoch.StateFailed} {
			s.partition("orders", int32(i), state, func(r *ledger.PartitionState) {
				r.Log.Spans = []epoch.Span{
					{Kind: epoch.Mirrored, Gen: 3, VStart: 5, PEpoch: 1, PEnd: 40},
					{Kind: epoch.Native, VStart: 20, PStart: 40, PEpoch: 1, PEnd: -1},
				}
			})
			live := s.view.Partition("orders", int32(i)).Live
			live.Publish(ledger.Tail{VEnd: 20, Position: 20, PEpoch: 1})
			live.SetStatus(ledger.PartitionStatus{SourceEnd: 30, SourceEpoch: 3})
		}
		s.svc.o.HighWatermarks = func(context.Context, []string) map[string]map[int32]int64 {
			return map[string]map[int32]int64{"orders": {0: 47, 1: 47, 2: 47}}
		}
		ps, err := s.svc.Partitions(t.Context(), Selection{Topics: []string{"orders"}})
		require.NoError(t, err)
		for _, p := range ps {
			require.Equal(t, []int64{27, -1}, []int64{p.DestinationOffset, p.Lag}, "%s", p.State)
		}
	})
}

func TestSettings(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		s := newStand(t)
		s.partition("orders", 0, epoch.StateMirroring)
		set := func(v string, topics ...string) *Settings {
			t.Helper()
			got, err := s.svc.Set(t.Context(), SettingsRequest{Mirror: "dc1", Topics: topics, UncleanLeaderElection: v})
			require.NoError(t, err)
			return got
		}
		require.True(t, set("true").UncleanLeaderElection)
		require.Equal(t, map[string]bool{"orders": false}, set("false", "orders").Topics)
		require.False(t, s.svc.o.UncleanElections("dc1", "orders"))
		require.True(t, s.svc.o.UncleanElections("dc1", "others"))
		require.Empty(t, set("config", "orders").Topics)
		require.False(t, set("config").UncleanLeaderElection)
		_, err := s.svc.Set(t.Context(), SettingsRequest{Mirror: "dc1", UncleanLeaderElection: "perhaps"})
		require.Equal(t, BadRequest, kind(t, err))
		_, err = s.svc.Set(t.Context(), SettingsRequest{Mirror: "dc9", UncleanLeaderElection: "true"})
		require.Equal(t, NotFound, kind(t, err))
		require.Contains(t, fmt.Sprint(err), "lockstep list")
	})
}

// start --discard-local of a topic that is on the destination and in no ledger
// entry yet: the commands wait for the mirror that will take it.
// The way back of a switch needs no operator, so no failback has begun that the command would only repeat.
func TestLeaveToDiscardForAnAlignmentThatNobodyHasAskedFor(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		s := newStand(t)
		s.svc.o.PartitionCount = func(context.Context, string) (int32, error) { return 2, nil }
		s.partition("failed", 0, epoch.StateFailed, func(r *ledger.PartitionState) {
			r.Previous, r.Error = epoch.StateLogAlignment, epoch.OwnRecords
		})
		s.partition("announced", 1, epoch.StateLogAlignment, func(r *ledger.PartitionState) { r.TopicID, r.Log = ledger.ID{}, epoch.Log{} })
		for topic, partitions := range map[string]int32{"failed": 1, "announced": 2} {
			r := Request{Verb: Failback, Selection: Selection{Mirror: "dc1", Topics: []string{topic}}}
			_, err := s.svc.Command(t.Context(), r)
			require.Equal(t, Refused, kind(t, err), topic)
			r.DiscardLocal = true
			_, err = s.svc.Command(t.Context(), r)
			require.NoError(t, err, topic)
			for n := range partitions {
				require.True(t, s.view.Command(topic, n).DiscardLocal, topic)
			}
		}
	})
}

func TestFailbackOfAnUnknownTopic(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		s := newStand(t)
		_, err := s.do(Request{Verb: Failback, Selection: Selection{Mirror: "dc1", Topics: []string{"junk"}}, DiscardLocal: true})
		require.Equal(t, NotFound, kind(t, err))
		s.svc.o.PartitionCount = func(_ context.Context, topic string) (int32, error) {
			if topic == "junk" {
				return 2, nil
			}
			return 0, nil
		}
		r := Request{Verb: Failback, Selection: Selection{Mirror: "dc1", Topics: []string{"junk"}}, DiscardLocal: true, WaitMillis: 300}
		res, err := s.svc.Command(t.Context(), r)
		require.NoError(t, err)
		require.False(t, res.Done)
		require.Len(t, res.Partitions, 2)
		require.Equal(t, OutcomeWaiting, res.Partitions[1].Outcome)
		require.Equal(t, epoch.StateUnknown, res.Partitions[1].State)
		require.Eventually(t, func() bool { return s.view.Command("junk", 1) != nil }, time.Minute, 10*time.Millisecond)
		c := s.view.Command("junk", 1)
		require.True(t, c.DiscardLocal)
		require.Equal(t, "dc1", c.Mirror)
		_, err = s.svc.Command(t.Context(), r)
		require.NoError(t, err)
		require.Equal(t, c.Seq, s.view.Command("junk", 1).Seq, "again waits for the same command")
		s.partition("junk", 0, epoch.StateMirroring, func(r *ledger.PartitionState) { r.CommandSeq = c.Seq })
		s.partition("junk", 1, epoch.StateMirroring, func(r *ledger.PartitionState) { r.CommandSeq = c.Seq })
		res, err = s.svc.Command(t.Context(), r)
		require.NoError(t, err)
		require.True(t, res.Done, "%+v", res)
		_, err = s.do(Request{Verb: Failback, Selection: Selection{Mirror: "dc1", Topics: []string{"nowhere"}}})
		require.Equal(t, NotFound, kind(t, err))
	})
}

// An instance that is gone for good is forgotten, and nothing waits for it any
// more; one that may still serve is not (H10).
func TestForget(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		s := newStand(t)
		now := time.Now()
		s.partition("orders", 0, epoch.StateLogAlignment)
		s.partition("orders", 1, epoch.StateULERecovery)
		s.partition("zoo", 0, epoch.StateMirroring)
		for id, lease := range map[string]time.Time{
			"gone": now.Add(-time.Minute),
			"late": now.Add(-timing.LateWrite / 2),
			"here": now.Add(time.Minute),
		} {
			require.NoError(t, s.writer.PutInstance(t.Context(), &ledger.Instance{ID: id, Started: now, Lease: lease, ServesUntil: lease}))
		}
		require.Eventually(t, func() bool { return len(s.svc.Instances()) == 3 }, time.Minute, 10*time.Millisecond)
		awaited := map[string]int{}
		for _, i := range s.svc.Instances() {
			awaited[i.ID] = i.AwaitedCount
			require.Equal(t, int64(-1), i.Behind)
		}
		require.Equal(t, 2, awaited["here"])
		require.Equal(t, 2, awaited["late"])
		for _, id := range []string{"here", "late"} {
			_, err := s.svc.Forget(t.Context(), ForgetRequest{Instance: id})
			require.Equal(t, Refused, kind(t, err), id)
		}
		_, err := s.svc.Forget(t.Context(), ForgetRequest{Instance: "nobody"})
		require.Equal(t, NotFound, kind(t, err))
		_, err = s.svc.Forget(t.Context(), ForgetRequest{})
		require.Equal(t, BadRequest, kind(t, err))
		got, err := s.svc.Forget(t.Context(), ForgetRequest{Instance: "gone"})
		require.NoError(t, err)
		require.Equal(t, "gone", got.ID)
		require.Eventually(t, func() bool { return len(s.svc.Instances()) == 2 }, time.Minute, 10*time.Millisecond)
	})
}

// If the partition's owner refuses a failback, or delays it until the source is reachable, the reason is reported. The partition stays
// STOPPED, and the next failback is a new try.
func TestFailbackRefusedOrHeld(t *testing.T) {
	stopped := func(r *ledger.PartitionState) { r.Desired = epoch.StateStopped }
	t.Run("held", func(t *testing.T) {
		bubble.Test(t, func(t *bubble.T) {
			s := newStand(t)
			s.partition("a", 0, epoch.StateStopped, stopped)
			s.view.Partition("a", 0).Live.SetStatus(ledger.PartitionStatus{Error: "the start waits: source away"})
			res, err := s.svc.Command(t.Context(), Request{Verb: Failback, Selection: Selection{Topics: []string{"a"}}, WaitMillis: 10})
			require.NoError(t, err)
			require.False(t, res.Done)
			require.False(t, res.Failed)
			require.Equal(t, OutcomeWaiting, res.Partitions[0].Outcome)
			require.Equal(t, "the start waits: source away", res.Partitions[0].Text)
			require.Equal(t, res.Partitions[0].Text, res.Partitions[0].Error, "describe says it too")
		})
	})
	t.Run("refused", func(t *testing.T) {
		bubble.Test(t, func(t *bubble.T) {
			s := newStand(t)
			tries := 0
			s.owner = func(r *ledger.PartitionState, _ *ledger.Command) {
				tries++
				if tries == 1 {
					r.Desired, r.Error = epoch.StateStopped, "use the proxy"
				} else {
					r.State, r.Error = epoch.StateMirroring, ""
				}
			}
			s.partition("b", 0, epoch.StateStopped, stopped)
			start := Request{Verb: Failback, Selection: Selection{Topics: []string{"b"}}}
			res, err := s.do(start)
			require.NoError(t, err)
			require.True(t, res.Failed, "%+v", res)
			require.Equal(t, "use the proxy", res.Partitions[0].Text)
			require.Equal(t, epoch.StateStopped, res.Partitions[0].State)
			require.Equal(t, "use the proxy", res.Partitions[0].Refused)
			require.Empty(t, res.Partitions[0].Error, "nothing is wrong with it")
			res, err = s.do(start)
			require.NoError(t, err)
			require.True(t, res.Done, "%+v", res)
		})
	})
}

// A source that doesn't respond is reported once, for its mirror.
func TestSourceAway(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		s := newStand(t)
		since, why := time.Unix(7, 0).UTC(), "reach the source: refused"
		s.svc.o.SourceUnreachable = func(mirror string) (time.Time, string) {
			require.Equal(t, "dc1", mirror)
			return since, why
		}
		ms, err := s.svc.Mirrors(t.Context())
		require.NoError(t, err)
		require.Equal(t, since, *ms[0].SourceUnreachableSince)
		require.Equal(t, why, ms[0].SourceError)
		since, why = time.Time{}, ""
		ms, err = s.svc.Mirrors(t.Context())
		require.NoError(t, err)
		require.Nil(t, ms[0].SourceUnreachableSince)
	})
}

// The clients of a HELD partition write to the other cluster, so a failback that doesn't succeed must not make the partition writable.
func TestARefusedFailbackKeepsASwitchsHold(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		s := newStand(t)
		s.partition("a", 0, epoch.StateStopped, func(r *ledger.PartitionState) { r.Desired, r.CommandSeq = epoch.StateStopped, 1 })
		require.NoError(t, s.svc.storeCommands(t.Context(), []ledger.Command{
			{Mirror: "dc1", Topic: "a", Desired: epoch.StateStopped, Seq: 1, By: ledger.SwitchOrigin(3)},
		}))
		s.owner = func(r *ledger.PartitionState, _ *ledger.Command) {
			r.Desired, r.Error = epoch.StateStopped, "the source has another topic"
		}
		for range 2 {
			res, err := s.do(Request{Verb: Failback})
			require.NoError(t, err)
			require.True(t, res.Failed)
			require.Equal(t, "the source has another topic", res.Partitions[0].Text)
			require.True(t, s.view.WritesBlocked(s.view.Partition("a", 0)))
		}
	})
}

func TestAPartitionThatWasAddedMeanwhileRefusesNothing(t *testing.T) {
	for verb, state := range map[Verb]ledger.State{Resume: epoch.StatePaused, Failback: epoch.StateStopped} {
		t.Run(string(verb), func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				s := newStand(t)
				s.owner = obey
				s.partition("a", 0, state, func(r *ledger.PartitionState) { r.Desired = state })
				s.partition("a", 1, epoch.StateMirroring)
				res, err := s.do(Request{Verb: verb, Selection: Selection{Topics: []string{"a"}}})
				require.NoError(t, err, verb)
				require.True(t, res.Done, verb)
				require.Equal(t, epoch.StateMirroring, s.view.Partition("a", 0).Record.State, verb)
			})
		})
	}
}

func TestAFailoverAfterARefusedFailbackIsDone(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		s := newStand(t)
		s.owner = func(r *ledger.PartitionState, _ *ledger.Command) {
			r.Desired, r.Error = epoch.StateStopped, "the source has no such topic"
		}
		s.partition("a", 0, epoch.StateStopped, func(r *ledger.PartitionState) { r.Desired = epoch.StateStopped })
		res, err := s.do(Request{Verb: Failback})
		require.NoError(t, err)
		require.True(t, res.Failed)
		res, err = s.do(Request{Verb: Failover, Now: true})
		require.NoError(t, err)
		require.True(t, res.Done, res.Partitions[0].Text)
	})
}

func TestAVerbTakesAllOfATopicThatIsGoingToAWave(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		s := newStand(t)
		s.owner = obey
		require.NoError(t, s.writer.PutNotes(t.Context(), wavenote.WaveNote.New("shop", wavenote.Wave{Of: "dc1"})))
		s.partition("orders", 0, epoch.StateMirroring)
		s.partition("orders", 1, epoch.StateMirroring, func(r *ledger.PartitionState) { r.Mirror = "shop" })
		s.partition("clicks", 0, epoch.StateMirroring)
		result, err := s.do(Request{Verb: Pause, Selection: Selection{Mirror: "shop", All: true}})
		require.NoError(t, err)
		require.True(t, result.Done)
		require.Len(t, result.Partitions, 2)
		require.Equal(t, epoch.StatePaused, s.view.Partition("orders", 0).Record.State)
		require.Zero(t, s.seq("clicks", 0))
	})
}
