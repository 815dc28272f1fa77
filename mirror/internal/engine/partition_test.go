package engine

import (
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
)

// runningPartition is a partition in MIRRORING whose own goroutine is the test: what it
// does between two steps of others has no room for chance.
func runningPartition(t testing.TB) *Partition {
	d := (&kconn.Dialer{}).Init()
	rec := &ledger.PartitionState{Mirror: "m", Topic: "t", State: epoch.StateMirroring, StateEpoch: 1, Lineage: "l", Log: epoch.Log{
		Spans: []epoch.Span{{Kind: epoch.Mirrored, Gen: 1, PEnd: -1}}, Chain: epoch.Chain{{Epoch: 0, Start: 0}}, Bump: 10, LastGen: 1,
	}}
	store := &fakeStore{
		parts: map[partkey.Key]*ledger.Partition{partkey.Of("t", 0): {Topic: "t", Live: &ledger.LocalState{}, Record: rec, Log: &rec.Log}},
	}
	e := New(Options{
		Mirror: "m", Source: d, Dest: d, Store: store, Memory: NewMemory(1 << 20), Metrics: NewMetrics(nil),
		Logger: slog.New(slog.DiscardHandler),
	})
	p := newPartition(e, Spec{Topic: "t"})
	require.True(t, p.loadState())
	l := conns.Leader{Broker: 1, Known: true}
	p.setSource(l, true)
	p.setDest(l)
	p.resume(l, true, destlog.Tail{Gen: -1, Epoch: -1}, nil)
	require.IsType(t, &running{}, p.state)
	p.state.(*running).needsRaise = false
	woken(p)
	return p
}

func woken(p *Partition) bool {
	select {
	case <-p.task.Woken:
		return true
	default:
		return false
	}
}

// The destination may change its leader between the moment when a request to the source is prepared and the moment when it is sent.
func TestQuestionOvertakenByALeader(t *testing.T) {
	p := runningPartition(t)
	job := p.state.(*running).checkSource
	p.setDest(conns.Leader{Broker: 2, Epoch: 1, Known: true})
	require.NoError(t, job(t.Context()))
	require.IsType(t, &recovering{}, p.state)
}

// A permanent failure that the ledger could not be told of: what only memory
// knows nobody sees, and `recover` has nothing to recover.
func TestFailedIsToldInTheEnd(t *testing.T) {
	p := runningPartition(t)
	store := p.eng.Store.(*fakeStore)
	p.pipe.Fail(fault.NewPermanent(fault.Truncation, "records are gone"))
	store.err = errors.New("the ledger is away")
	require.NoError(t, p.nextJob()(t.Context()))
	require.IsType(t, &failed{}, p.state)
	require.Same(t, &p.rec.Log, p.rec.Work()) // no log is being rebuilt
	store.err = errors.New("the ledger is away still")
	job := p.nextJob()
	require.NotNil(t, job)
	require.Error(t, job(t.Context()))
	require.NoError(t, p.nextJob()(t.Context()))
	rec := store.Partition("t", 0).Record
	require.Equal(t, []any{
		epoch.StateFailed, epoch.StateMirroring, "records are gone", -1,
	}, []any{rec.State, rec.Previous, rec.Error, rec.Retries})
	require.Nil(t, p.nextJob())

	snap := *store.Partition("t", 0)
	snap.Command = &ledger.Command{Mirror: "m", Topic: "t", Seq: 1, Recover: true}
	store.parts[partkey.Of("t", 0)] = &snap
	require.NoError(t, p.nextJob()(t.Context()))
	require.IsType(t, &recovering{}, p.state)
}

// A partition that is handed over does not begin anything any more, whatever its
// goroutine has just written: its last checkpoint says that nothing is in flight
// (M20).
func TestClosedStaysClosed(t *testing.T) {
	p := runningPartition(t)
	store := p.eng.Store.(*fakeStore)
	command := func(seq int64, to ledger.State) {
		snap := *store.Partition("t", 0)
		snap.Command = &ledger.Command{Mirror: "m", Topic: "t", Seq: seq, Desired: to}
		store.parts[partkey.Of("t", 0)] = &snap
	}
	command(1, epoch.StatePaused)
	for !is[idle](p.state) {
		require.NoError(t, p.nextJob()(t.Context()))
	}
	command(2, epoch.StateMirroring)
	job := p.nextJob()
	store.onPut = func(*ledger.PartitionState) error {
		require.True(t, p.quiesce(t.Context()), "nothing is in flight")
		return nil
	}
	require.NoError(t, job(t.Context()))
	require.Equal(t, epoch.StateMirroring, store.Partition("t", 0).Record.State)
	require.IsType(t, &closed{}, p.state)
	require.Nil(t, p.nextJob())
}

// What the ledger shows is everybody's: a partition that gives up here must not
// change it.
func TestLedgersRecordIsNotChanged(t *testing.T) {
	p := runningPartition(t)
	rec := p.rec.Next()
	rec.State = epoch.StateFailed
	rec.Previous = epoch.StateMirroring
	rec.Retries = 1
	p.eng.Store.(*fakeStore).parts[partkey.Of("t", 0)] = &ledger.Partition{
		Topic:  "t",
		Live:   &ledger.LocalState{},
		Record: rec,
		Log:    &rec.Log,
	}
	idle := newPartition(p.eng, Spec{Topic: "t", Idle: true})
	require.True(t, idle.loadState())
	idle.state.(*failed).retryAt = time.Now()
	for job := idle.nextJob(); job != nil; job = idle.nextJob() {
		require.NoError(t, job(t.Context()))
	}
	require.Equal(t, 1, rec.Retries)
}

// An entry of the ledger that says MIRRORING without a log is not used: it would
// end the process of each owner in turn.
func TestEntryWithoutALog(t *testing.T) {
	for _, st := range []ledger.State{epoch.StateMirroring, epoch.StateULERecovery, epoch.StatePaused, epoch.StateFailed} {
		p := runningPartition(t)
		rec := &ledger.PartitionState{Mirror: "m", Topic: "t", State: st, Previous: epoch.StateMirroring, StateEpoch: 1}
		p.eng.Store.(*fakeStore).parts[partkey.Of("t", 0)] = &ledger.Partition{
			Topic:  "t",
			Live:   &ledger.LocalState{},
			Record: rec,
			Log:    &rec.Log,
		}
		n := newPartition(p.eng, Spec{Topic: "t"})
		require.False(t, n.loadState(), st)
		require.True(t, n.Status().Failed)
		require.Contains(t, n.Status().Error, "has no log")
		n.setSource(conns.Leader{Known: true, Broker: 1, Epoch: 1}, true)
		n.setDest(conns.Leader{Known: true, Broker: 1, Epoch: 1})
		n.CheckLedger()
		n.shutdown()
	}
}

// H1: that the cleaner is kept off is looked after while the source is silent,
// too.
func TestHoldIsLookedAfterWithoutTheSource(t *testing.T) {
	p := runningPartition(t)
	p.CheckLedger()
	require.False(t, woken(p))
	p.rec = p.rec.Next()
	p.rec.Shadow = &epoch.Shadow{}
	require.True(t, p.rebuilding())
	p.CheckLedger()
	require.True(t, woken(p))
	p.suspendedAt = time.Now()
	p.CheckLedger()
	require.False(t, woken(p))
}

// The pipeline halts under its own lock, and the state follows later. In between, the partition must not count as one
// that runs.
func TestADoubtCountsBeforeTheStateFollows(t *testing.T) {
	doubting := func() *Partition {
		p := runningPartition(t)
		p.pipe.SetLeaders(p.src, conns.NoLeader())
		require.IsType(t, &running{}, p.state)
		return p
	}
	_, ok := runningPartition(t).checkpoint(false, false)
	require.True(t, ok)
	_, ok = doubting().checkpoint(false, false)
	require.False(t, ok, "the end of the log is in doubt")
	_, why := doubting().GroupBounds()
	require.Equal(t, groups.NotReady, why)
	require.False(t, doubting().quiesce(t.Context()), "no clean hand-over")

	p := doubting()
	p.requestRecovery(recoveryRequest{force: true})
	require.Equal(t, &recoveryRequest{why: "no_leader", force: true}, p.state.(*recovering).request)
}
