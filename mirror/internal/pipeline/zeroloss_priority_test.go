package pipeline

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
	"github.com/lockstep-kafka/lockstep/mirror/internal/batchtest"
)

func TestWhatDecidesThePriority(t *testing.T) {
	p := flowing(t)
	is := func(want priority.Level, why string) {
		t.Helper()
		require.Equal(t, want, p.Priority(), why)
	}
	is(priority.Ordinary, "without zero_loss")
	p.SetHoldState(NotYetHeld)
	is(priority.CatchingUp, "no client waits yet")
	p.SetHoldState(Held)
	is(priority.Protected, "a new topic")
	p.hears(t, 500, 500, batchtest.Batch{N: 1})
	is(priority.CatchingUp, "it turns out to have old records")
	require.Equal(t, classUrgent, p.asks(t).spec.class, "clients wait for them, so no limit applies")
	p.hears(t, 500, 500, batchtest.Batch{Base: 1, N: 499})
	is(priority.Protected, "it has reached the end")
	p.hears(t, 5000, 5000, batchtest.Batch{Base: 500, N: 1})
	is(priority.Protected, "a burst is no old log")
	p.Advance(Done{Recopy: true})
	p.hears(t, 5000, 5000, batchtest.Batch{Base: 501, N: 1})
	is(priority.CatchingUp, "it is copied again")
	p.SetHoldState(Unprotected)
	is(priority.Ordinary, "the key is gone")
}

// A full transaction buffer goes to the spool and must be read back, for which a protected write would wait.
func TestWindowsOfOthersDoNotFillAProtectedOne(t *testing.T) {
	p := flowing(t)
	ordinary := &p.ws.Memory[priority.Ordinary].TxnBuffers
	protected := &p.ws.Memory[priority.Protected].TxnBuffers
	ordinary.Limit = 1 // as if a hanging transaction had used it up
	p.hears(t, 2, 0)
	q := p.asks(t)
	q.spec.uncommitted = true
	p.gets(q, answerOf(2, 0, batchtest.Batch{N: 2, PID: 7, Txn: true}))
	held := ordinary.Used()
	require.True(t, p.Snapshot().TxnBuffer.Full)
	p.SetHoldState(Held)
	require.False(t, p.Snapshot().TxnBuffer.Full)
	require.Equal(t, []int64{0, held}, []int64{ordinary.Used(), protected.Used()})
	p.Close()
	require.Zero(t, protected.Used())
}

func TestProtectedBatchesAreRecodedFirst(t *testing.T) {
	bulk := flowing(t)
	protected := flowing(t)
	pool := newRecodePool()
	protected.SetHoldState(Held)
	for _, p := range []rig{bulk, bulk, protected} {
		pool.submit(recodeJob{p: p.Pipeline})
	}
	for _, want := range []rig{protected, bulk, bulk} {
		j, ok := pool.next()
		require.True(t, ok)
		require.Same(t, want.Pipeline, j.p)
	}
	_, ok := pool.next()
	require.False(t, ok)
}

// To cancel a writer would leave its batches in doubt, which costs a compacted partition a rebuild.
func TestAWriterThatLosesItsPartitionsToAnotherPriorityIsNotCancelled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := flowing(t)
		ctx, cancel := context.WithCancel(t.Context())
		defer p.ws.loops.Wait()
		defer cancel()
		route := func() {
			p.ws.SetBrokers(nil, nil)
			synctest.Wait()
			require.Len(t, p.ws.writers, 1)
			require.Len(t, p.ws.fetchers, 1)
		}
		p.ws.ctx = ctx
		route()
		old := p.ws.writers[laneKey{broker: 1}]
		p.SetHoldState(Held)
		route()
		require.Contains(t, p.ws.writers, laneKey{broker: 1, level: priority.Protected})
		require.True(t, old.finished.Load())
		require.False(t, old.retired)
	})
}

func TestABacklogGetsOnlyTheConnectionsThatTheLinkHasRoomFor(t *testing.T) {
	const rtt = 20 * time.Millisecond
	ws, bulk := testWorkers(), laneKey{broker: 1}
	ws.far[1] = true
	// after lets each connection get some responses at a number of bytes per second, and returns how many there are then.
	after := func(rate func(lanes int) int) int {
		for range 5 {
			lanes := ws.maxLanes(bulk)
			for _, f := range ws.fetchers {
				f.setBehind(false)
			}
			clear(ws.fetchers)
			for lane := range lanes {
				f := newFetcher(ws, bulk, "")
				f.resetSizing(rtt)
				f.responseBytes, ws.fetchers[laneKey{broker: 1, lane: lane}] = 4<<20, f
			}
			for range 2 {
				for _, f := range ws.fetchers {
					f.measure(nil, responseTimes{took: time.Duration(f.responseBytes) * time.Second / time.Duration(rate(lanes)), rtt: rtt})
				}
			}
		}
		return ws.maxLanes(bulk)
	}
	narrowLink := func(lanes int) int { return 3e6 / lanes }
	smallBuffers := func(int) int { return 100 << 10 * int(time.Second/rtt) }
	require.Equal(t, farLanes, after(narrowLink), "without zero_loss")
	ws.SetAnyProtected(true)
	require.Equal(t, fewLanes, ws.maxLanes(bulk), "before anything is known")
	protected := laneKey{broker: 1, level: priority.Protected}
	for range frequentResponses {
		require.Equal(t, 1, ws.maxLanes(protected), "at rest")
		ws.linkTo(protected).traffic.count(100, true, rtt, time.Now())
	}
	require.Equal(t, farLanes, ws.maxLanes(protected))
	require.Equal(t, fewLanes, after(narrowLink))
	require.Equal(t, wideLanes, after(smallBuffers))
	require.Equal(t, fewLanes, after(narrowLink))
}
