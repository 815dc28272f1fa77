package pipeline

import (
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/mirror/internal/batchtest"
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// With one batch unanswered, a second one could land in its place (M21).
func TestOneBatchIsInFlightAndTheTailFollowsItsResponse(t *testing.T) {
	p := queued(t)
	for i := range int64(3) {
		it := p.sends()
		stamp, _ := it.batch.ReadStamp()
		require.Equal(t, protocol.Stamp{V: i, Gen: 1}, stamp)
		require.Nil(t, p.sends())
		require.Equal(t, i, p.live.Tail().VEnd)
		p.lands(it, i)
		require.Equal(t, i+1, p.live.Tail().VEnd)
	}
	require.Zero(t, p.memory().Used())
	require.False(t, p.woken(), "the owner has no part in this")
}

func TestEveryDoubtHaltsAtOnce(t *testing.T) {
	type answer = kmsg.ProduceResponseTopicPartition
	for name, x := range map[string]struct {
		cause  func(p rig, it *queueItem)
		doubt  HaltReason
		unsure int64
	}{
		"an unknown outcome": {
			func(p rig, it *queueItem) {
				p.answers(it, answer{ErrorCode: kerr.RequestTimedOut.Code})
			}, HaltReason{Why: "REQUEST_TIMED_OUT"}, 1,
		},
		"a lost tail": {func(p rig, it *queueItem) { p.lands(it, 0) }, HaltReason{Why: "lost_tail", Force: true}, 0},
		"another timestamp": {
			func(p rig, it *queueItem) {
				p.answers(it, answer{BaseOffset: 1, LogAppendTime: 5})
			}, HaltReason{Why: "log_append_time", Force: true}, 1,
		},
		"a broken request":  {func(p rig, it *queueItem) { p.handleRequestError(it, false, io.EOF) }, HaltReason{Why: "connection"}, 1},
		"an unsent request": {func(p rig, it *queueItem) { p.handleRequestError(it, true, io.EOF) }, HaltReason{Why: "connection"}, -1},
		"no leader":         {func(p rig, _ *queueItem) { p.SetLeaders(broker1, conns.NoLeader()) }, HaltReason{Why: "no_leader"}, 1},
		"a new leader": {
			func(p rig, _ *queueItem) {
				p.SetLeaders(broker1, conns.Leader{Known: true, Broker: 1, Epoch: 1})
			}, HaltReason{Why: "leader_epoch"}, 1,
		},
		"the owner": {func(p rig, _ *queueItem) { p.Abandon() }, HaltReason{}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			p := queued(t)
			p.lands(p.sends(), 0)
			it, late := p.sends(), p.asks(t)
			x.cause(p, it)
			require.True(t, p.woken())
			require.Equal(t, x.doubt, p.Needs().HaltReason)
			require.Equal(t, x.unsure, p.WriteHistory().Unsure)
			require.Equal(t, x.unsure >= 0 && !x.doubt.Force, p.WriteHistory().NoResponse, "a write that is known to be wrong never counts")

			p.lands(it, 1)
			p.gets(late, answerOf(4, 4, batchtest.Batch{Base: 3, N: 1}))
			s := p.Snapshot()
			require.False(t, s.Running || s.Busy)
			require.EqualValues(t, 1, s.Tail.Position, "late answers don't count")
			require.Nil(t, p.sends())
			require.Zero(t, p.memory().Used())
		})
	}
}

func TestAResponseFromBeforeAHaltDoesNotCountAfterAStart(t *testing.T) {
	p := flowing(t)
	late := p.asks(t)
	require.True(t, p.Halt())
	require.False(t, p.Halt())
	p.Start(StartPoint{Tail: p.Snapshot().Tail, Leader: broker1})
	p.gets(late, answerOf(1, 1, batchtest.Batch{N: 1}))
	require.Nil(t, p.sends())
	p.hears(t, 1, 1, batchtest.Batch{N: 1})
	require.NotNil(t, p.sends())
}

func TestAStartUnderAFormerLeaderIsADoubt(t *testing.T) {
	p := flowing(t)
	p.Halt()
	p.SetLeaders(broker1, conns.Leader{Known: true, Broker: 2, Epoch: 1})
	p.Start(StartPoint{Leader: broker1})
	require.False(t, p.Snapshot().Running)
	require.Equal(t, HaltReason{Why: "leader_epoch"}, p.Needs().HaltReason)
}

func TestAHaltLetsTheWriteInFlightEnd(t *testing.T) {
	for code, sure := range map[int16]bool{0: true, kerr.RequestTimedOut.Code: false} {
		synctest.Test(t, func(t *testing.T) {
			p := queued(t)
			it := p.sends()
			p.Halt()
			drained := make(chan bool, 1)
			go func() { drained <- p.Drain(t.Context()) }()
			synctest.Wait()
			require.Empty(t, drained)
			p.answers(it, kmsg.ProduceResponseTopicPartition{ErrorCode: code})
			require.Equal(t, sure, <-drained)
			require.True(t, p.woken())
			require.Equal(t, sure, p.Snapshot().Tail.Position == 1)
			require.Nil(t, p.sends())
		})
	}
}

func TestABatchThatIsNotAppendedTakesTheQueueWithIt(t *testing.T) {
	p := queued(t)
	p.answers(p.sends(), kmsg.ProduceResponseTopicPartition{ErrorCode: kerr.NotEnoughReplicas.Code})
	require.Nil(t, p.sends())
	require.Zero(t, p.asks(t).spec.offset)

	p = queued(t)
	p.answers(p.sends(), kmsg.ProduceResponseTopicPartition{ErrorCode: kerr.MessageTooLarge.Code})
	require.ErrorIs(t, p.Needs().Err, kerr.MessageTooLarge)
	_, _, state := p.fetchSpec(1, true, 1<<20, time.Now())
	require.Equal(t, fetchBlocked, state)
	p.Halt()
	require.Error(t, p.Needs().Err, "only the owner clears it")
}

// A writer that looks for a batch while its epoch is on the way into the ledger must not make the owner deaf for the
// next epoch.
func TestNextEpochIsAskedFor(t *testing.T) {
	p := flowing(t)
	second := batchtest.Batch{Base: 1, N: 1, Epoch: 2}
	p.hears(t, 2, 2, batchtest.Batch{N: 1, Epoch: 1}, second)
	require.Nil(t, p.sends())
	require.True(t, p.woken())
	require.Equal(t, &Epoch{Epoch: 1}, p.Needs().Epoch)
	require.Nil(t, p.sends()) // while the ledger's response is awaited
	p.changeLog(p.log.WithEpoch(1, 0))
	one := p.sends() // by a writer that is quicker than the owner
	require.NotNil(t, one)
	require.Nil(t, p.todo.wokenFor, "it holds memory that is no longer counted")
	p.woken()
	require.Zero(t, p.Needs(), "there is nothing to do while a batch is under way")
	p.lands(one, 0)
	require.True(t, p.woken(), "nobody adds the next epoch")
	require.Equal(t, &Epoch{Epoch: 2, Start: 1}, p.Needs().Epoch)

	// The owner is not woken again for the same head, so that it can rest after a failed write.
	require.Nil(t, p.sends())
	require.False(t, p.woken())
	// A head that comes anew is another one.
	p.dropQueue()
	p.hears(t, 2, 2, second)
	require.Nil(t, p.sends())
	require.True(t, p.woken())
}

func TestAQuestionWaitsForTheQueueAndEndsWithAHalt(t *testing.T) {
	p := queued(t)
	it := p.sends()
	outOfRange := &kmsg.FetchResponseTopicPartition{ErrorCode: kerr.OffsetOutOfRange.Code}
	p.gets(p.asks(t), outOfRange)
	require.Nil(t, p.Needs().EndCheck, "a write is in flight")
	p.lands(it, 0)
	p.gets(p.asks(t), outOfRange)
	require.Equal(t, &EndCheck{Kind: OutOfRange}, p.Needs().EndCheck)
	require.EqualValues(t, 1, p.Snapshot().Tail.Position, "what was queued might be cut")
	p.SetLeaders(broker1, conns.Leader{Known: true, Broker: 2, Epoch: 1})
	require.Nil(t, p.Needs().EndCheck)
}

// The source may change its leader between a request and the handling of the response. The request is then sent to the new leader too.
func TestResponseOvertakenByALeader(t *testing.T) {
	p := flowing(t)
	p.walk.Epoch = 0
	state := func() fetchState { _, _, st := p.fetchSpec(1, false, 1<<20, time.Now()); return st }
	require.Equal(t, fetchBlocked, state())
	q := p.Needs().EndCheck
	require.Equal(t, NewLeader, q.Kind)
	p.SetLeaders(conns.Leader{Known: true, Broker: 1, Epoch: 1}, broker1)
	p.Advance(Done{Checked: q, CheckedEpoch: 0})
	require.Equal(t, fetchBlocked, state(), "the new leader is read without having been asked")
	require.NotNil(t, p.Needs().EndCheck)
	p.Advance(Done{Checked: p.Needs().EndCheck, CheckedEpoch: 1})
	require.Equal(t, fetchReady, state())
}

// What is queued while the owner inspects a foreign write goes on at once, and not when the writer looks by itself.
func TestInspectWakesTheWriter(t *testing.T) {
	p := queued(t)
	p.compacted = true
	w := newWriter(p.ws, laneKey{broker: 1}, "") // doesn't run
	p.ws.writers[laneKey{broker: 1}] = w
	p.lands(p.sends(), 1)
	require.Equal(t, &ForeignRange{From: 0, To: 1}, p.Needs().Inspect)
	require.Nil(t, p.sends())
	p.Advance(Done{Inspected: p.Needs().Inspect})
	require.Len(t, w.wake, 1)
	require.NotNil(t, p.sends())
}

func TestFailoverCountsAnUnexaminedStretch(t *testing.T) {
	p := queued(t)
	p.lands(p.sends(), 1)
	require.Zero(t, testutil.ToFloat64(p.met.Foreign))
	p.Halt()
	p.Advance(Done{FailedOver: true})
	p.Advance(Done{FailedOver: true})
	require.EqualValues(t, 1, testutil.ToFloat64(p.met.Foreign))
}

func TestALogStartIsNeededUntilTheRecordHasIt(t *testing.T) {
	p := queued(t)
	p.ws.DelaysStart = true
	for i := range int64(3) {
		p.lands(p.sends(), i)
	}
	a := answerOf(3, 3)
	a.LogStartOffset = 2
	p.gets(p.asks(t), a)
	require.Zero(t, p.Needs().LogStart)
	p.AllowStart(2, false)
	for range 2 { // the first write of the ledger may fail
		require.EqualValues(t, 2, p.Needs().LogStart)
	}
	p.changeLog(p.log.AdvanceStart(2))
	require.Zero(t, p.Needs().LogStart)
}

func TestHoldWrites(t *testing.T) {
	p := queued(t)
	release := p.SuspendWrites()
	require.Nil(t, p.sends())
	release()
	require.NotNil(t, p.sends())
	require.Nil(t, p.SuspendWrites(), "a write is in flight")
}

func TestAPinnedErrorStaysUntilTheNextHalt(t *testing.T) {
	p := flowing(t)
	shown := func() string { s, _ := p.live.Status(); return s.Error }
	p.SetError("why it failed", true)
	p.ReportError(io.EOF)
	require.Equal(t, "why it failed", shown())
	p.Halt()
	p.ReportError(io.EOF)
	require.Equal(t, "EOF", shown())
}

// A new leader of the source may have a high watermark below the position. That says nothing about what readers have
// seen under a former owner (H12).
func TestH12ALaggingSourceMakesNothingSure(t *testing.T) {
	p := flowing(t)
	p.Halt()
	p.Start(StartPoint{Tail: destlog.Tail{VEnd: 5, Position: 5}, Leader: broker1})
	p.hears(t, 3, 3)
	require.False(t, p.live.Tail().Sure)
	require.EqualValues(t, -1, p.Snapshot().MaxVisible)
	p.hears(t, 8, 8)
	require.True(t, p.live.Tail().Sure)
	require.Equal(t, []int64{8, 8}, []int64{p.live.Tail().EverShown, p.Snapshot().MaxVisible})
}

// A destination responds twice for one partition and not at all for another. The second partition would count as in flight for ever.
func TestEachProduceGetsOneResponse(t *testing.T) {
	var list []producePart
	var resp kmsg.ProduceResponse
	rt := kmsg.ProduceResponseTopic{Topic: "t"}
	for i := range int32(2) {
		p := flowing(t)
		p.partition = i
		it := &queueItem{batch: batchtest.Batch{N: 1}.Bytes(), ready: true, vEnd: 1, next: 1, count: 1}
		p.inflight = it
		list = append(list, producePart{p: p.Pipeline, it: it, leader: p.dst})
		rt.Partitions = append(rt.Partitions, kmsg.ProduceResponseTopicPartition{Partition: 0})
	}
	resp.Topics = append(resp.Topics, rt)
	_, left := dispatchProduceResponse(list, 9, &resp, chunks.OnlySmall)
	require.Equal(t, 1, left)
	require.Nil(t, list[0].p.inflight)
	require.Equal(t, int64(1), list[0].p.tail.Position)
	require.NotNil(t, list[1].p.inflight) // the connection counts as broken: nothing is known of it
}

// H12: after the truncation for an unclean election, nothing above the truncation point counts as shown until a batch that was sent may
// have been read. The source's records there don't count, because their epoch is not in the leader epoch history yet. OffsetForLeaderEpoch
// would assign them to the epoch before, and readers that were above the truncation point would continue after them.
func TestH12NothingIsShownBeforeItIsSent(t *testing.T) {
	p := flowing(t)
	p.maxVisible, p.mergeFailed = 0, true // truncated to 0
	a := kmsg.NewFetchResponseTopicPartition()
	a.HighWatermark = 5
	a.LastStableOffset = 5
	a.LogStartOffset = 0
	for _, b := range []batchtest.Batch{{Base: 0, N: 2, Epoch: 2}, {Base: 2, N: 1, Epoch: 2}, {Base: 3, N: 2, Epoch: 4}} {
		a.RecordBatches = append(a.RecordBatches, b.Bytes()...)
	}
	buf := (&kconn.Pool{}).Get(len(a.RecordBatches))
	require.False(t, p.applyFetchResponse(p.token, fetchSpec{offset: 0, current: 4}, &a, buf, time.Now()))
	shown := func() int64 { return p.live.Tail().EverShown }
	take := func() *queueItem {
		it, _, _ := p.takeBatch(1, roomForOne, time.Now())
		return it
	}
	require.Nil(t, take())
	require.Zero(t, shown(), "epoch 2 is not in the chain")
	p.log = p.log.WithEpoch(2, 0)
	it := take()
	require.NotNil(t, it)
	require.EqualValues(t, 3, shown(), "it may be read from now on, and what follows of its epoch")
	p.inflight = nil
	p.mu.Lock()
	p.confirm(it, 0)
	p.mu.Unlock()
	require.EqualValues(t, 3, shown())
	p.mu.Lock()
	p.dropQueue()
	p.mu.Unlock()
	it.free()
}

func TestFullQueueWakesItsFetcherWhenHalfEmpty(t *testing.T) {
	p := flowing(t)
	p.mergeFailed = true
	a := kmsg.NewFetchResponseTopicPartition()
	a.HighWatermark, a.LastStableOffset = 4, 4
	for i := range int64(4) {
		a.RecordBatches = append(a.RecordBatches, batchtest.Batch{Base: i, N: 1}.Bytes()...)
	}
	p.applyFetchResponse(p.token, fetchSpec{}, &a, p.ws.Source.Pool.Get(1), time.Now())
	_, _, state := p.fetchSpec(1, true, len(a.RecordBatches), time.Now())
	require.Equal(t, fetchFull, state)
	for i, want := range [][]int32{nil, {1}, {1}, {1}} {
		var due wakeUps
		it, _, _ := p.takeBatch(1, roomForOne, time.Now())
		p.handleProduceResponse(it, &kmsg.ProduceResponseTopicPartition{BaseOffset: int64(i)}, chunks.OnlySmall, &due)
		require.Equal(t, want, due.fetchers)
	}
}

// The first responses are queued before any write has shown that the destination is slow.
func TestFirstBacklogIsMergedForASlowDestination(t *testing.T) {
	const records = 4000 // about 80 KB
	// backlog fetches batches from the fetch offset on, and then hears that the first write was slow.
	backlog := func(p rig, batches int) {
		from, list := p.asks(t).spec.offset, make([]batchtest.Batch, batches)
		for i := range list {
			list[i] = batchtest.Batch{Base: from + int64(i)*records, N: records}
		}
		end := from + int64(batches)*records
		p.gathered.Eager = chunks.OnlySmall
		p.hears(t, end, end, list...)
		require.Len(t, p.queue, batches)
		it := p.sends()
		p.handleProduceResponse(it, &kmsg.ProduceResponseTopicPartition{BaseOffset: from}, chunks.Compressed, &wakeUps{})
		it.free()
	}
	merging := func() rig {
		p := flowing(t)
		p.ws.Tuning.KeepBatches, p.memory().Limit = false, 1<<30
		return p
	}

	short := merging()
	backlog(short, longQueue)
	require.Len(t, short.queue, longQueue-1, "a short queue is written as it is")

	long := merging()
	backlog(long, longQueue+1)
	require.Empty(t, long.queue)
	require.EqualValues(t, records, long.asks(t).spec.offset, "all behind the first write is fetched again")
	long.hears(t, 3*records, 3*records, batchtest.Batch{Base: records, N: records}, batchtest.Batch{Base: 2 * records, N: records})
	require.Len(t, long.queue, 1, "and is merged")

	twice := merging()
	backlog(twice, longQueue+1)
	backlog(twice, longQueue+1)
	require.Len(t, twice.queue, longQueue, "nothing is fetched a third time")
}
