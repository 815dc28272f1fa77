package engine

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// H10: the truncation waits until every instance refuses client writes and has drained, and MIRRORING until all have the new generation.
func TestH10FailbackWaitsForInstances(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b := examples(t)
		b.stopped()
		b.write(1)
		taken := int64(0)
		b.store.setWaiting(func(p *ledger.Partition, _ bool) []string {
			if taken > p.RecordOffset || (taken == p.RecordOffset && taken > 0) {
				return nil
			}
			return []string{"x"}
		})
		b.want(epoch.StateMirroring)
		b.is(epoch.StateLogAlignment)
		eventually(t, "says for whom", func() bool { w := b.eng.Partition("t", 0).Status().Waiting; return len(w) == 1 && w[0] == "x" })
		spans := len(b.part().Log.Spans)
		// A write that was forwarded earlier lands now. The truncation hides it, so that it is not lost in the middle of the log.
		b.phys.with("t", 0, func(l *fakeLog) { l.append(rawBatch{base: l.end(), n: 1, epoch: l.epoch}.bytes()) })
		require.Len(t, b.part().Log.Spans, spans, "no cut before the gate is closed everywhere")
		b.store.mu.Lock()
		taken = b.store.offset
		b.store.mu.Unlock()
		eventually(t, "cut", func() bool { return b.part().Log.Open().Kind == epoch.Mirrored })
		time.Sleep(100 * time.Millisecond)
		require.Equal(t, epoch.StateLogAlignment, b.rec().State, "the generation is not taken in")
		b.store.mu.Lock()
		taken = b.store.offset
		b.store.mu.Unlock()
		b.shows("0(0) 1(1)")
		a.write(1)
		b.meta()
		b.shows("0(0) 1(1) 2(1)")
		require.Equal(t, a.content(), b.content())
	})
}

// H9: a transaction open across the truncation point: T is at most its first offset, and it is ended before readers go on.
func TestH9OpenTransactionAtFailback(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b := newSite(t, "A"), newSite(t, "B")
		a.write(4)
		b.mirrors(a)
		b.shows("0(0) 1(0) 2(0) 3(0)")
		b.stopped()
		// A lost a marker in its crash: records below LMO are open on it.
		a.phys.with("t", 0, func(l *fakeLog) { l.batches = nil; l.chain = nil })
		a.stamp = 0
		a.phys.with("t", 0, func(l *fakeLog) {
			l.append(rawBatch{base: 0, n: 2, maxTS: 1}.bytes())
			l.append(rawBatch{base: 2, n: 2, pid: 9, txn: true, maxTS: 2}.bytes())
			l.lso = 2
		})
		a.endTxns = func() error {
			require.Equal(t, int64(2), a.part().Log.Open().VStart, "the cut is in the ledger before anything is aborted")
			a.phys.with("t", 0, func(l *fakeLog) {
				l.append(rawBatch{base: l.end(), n: 1, pid: 9, control: true, abort: true}.bytes())
				l.lso = -1
			})
			return nil
		}
		a.mirrors(b)
		a.shows("0(0) 1(0) 2(0) 3(0)")
	})
}

// M5: a ledger of the source that can't be read is an error, never "nothing is
// shared"; one that is not understood waits for an operator.
func TestM5UnreadableIsNotAbsent(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b := examples(t)
		b.stopped()
		b.write(2)
		before := b.content()
		reading := epoch.SourceRecord{Reading: epoch.Unreadable, Err: "TOPIC_AUTHORIZATION_FAILED"}
		b.ledger = func() epoch.SourceRecord { return b.gated(reading)() }
		b.tuning.RetryMin = 50 * time.Millisecond
		b.tuning.RetryAttempts = 1 << 20
		b.run()
		b.command(ledger.Command{Desired: epoch.StateMirroring, DiscardLocal: true})
		b.is(epoch.StateFailed)
		require.Contains(t, b.rec().Error, "TOPIC_AUTHORIZATION_FAILED")
		require.Equal(t, before, b.content())
		reading = epoch.SourceRecord{Reading: epoch.Garbled, Err: `ledger entry "t/0": newer format`}
		eventually(t, "for good", func() bool { return b.rec().State == epoch.StateFailed && b.rec().Retries < 0 })
		require.Contains(t, b.rec().Error, "t/0")
		require.Equal(t, before, b.content())
		_ = a
	})
}

// H7: a pair counts only for the logs it was made of.
func TestH7ReplacedLog(t *testing.T) {
	for name, change := range map[string]func(a *site){
		"topic made anew": func(a *site) {
			a.phys.with("t", 0, func(*fakeLog) { a.phys.id[0]++ })
			a.proxy.with("t", 0, func(*fakeLog) { a.proxy.id[0]++ })
		},
		"another cluster": func(a *site) { a.name = "C" },
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				a, b := examples(t)
				b.stopped()
				change(a)
				b.write(1)
				b.run()
				b.want(epoch.StateMirroring)
				b.refuses("--discard-local")
				require.Equal(t, "0(0) 1(1) 2(2)", b.dump())
			})
		})
	}
	// A was emptied and is D's history now: B's pair names another lineage.
	a, b := examples(t)
	b.stopped()
	d := newSite(t, "D")
	d.write(3)
	a.mirrors(d)
	a.is(epoch.StateFailed) // it holds records of its own
	a.stopped()
	a.command(ledger.Command{Desired: epoch.StateMirroring, DiscardLocal: true})
	a.shows("0(0) 1(0) 2(0)")
	a.stopped()
	b.write(1)
	b.run()
	b.want(epoch.StateMirroring)
	b.refuses("--discard-local")
	require.Equal(t, "0(0) 1(1) 2(2)", b.dump())
}

// H6: a native span keeps its bump; later ones don't change what it shows.
func TestH6BumpIsFrozen(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b := examples(t)
		b.stopped()
		b.write(2)
		b.show()
		a.mirrors(b)
		a.shows("0(0) 1(1) 2(2) 3(2)")
		a.stopped()
		a.write(1)
		b.mirrors(a)
		b.want(epoch.StateMirroring)
		b.shows("0(0) 1(1) 2(2) 3(2) 4(3)")
		b.stopped()
		b.write(1)
		require.Equal(t, fmt.Sprintf("0(0) 1(1) 2(2) 3(2) 4(3) 5(%d)", b.shownEpoch()), b.dump())
	})
}

// M18: two that start to mirror one another: one goes back, the other goes on.
func TestM18MirrorLoop(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b := examples(t) // B mirrors A
		a.mirrors(b)
		a.is(epoch.StateFailed)
		require.Contains(t, a.rec().Error, "mirror loop")
		require.Equal(t, -1, a.rec().Retries, "not by itself")
		require.Equal(t, "0(0) 1(1)", a.dump(), "nothing is cut")
		require.Equal(t, epoch.StateMirroring, b.rec().State)
		a.stopped()
		b.meta()
		a.write(1)
		b.meta()
		b.shows("0(0) 1(1) 2(" + itoa(a.shownEpoch()) + ")")

		// Both at once, from STOPPED.
		a, b = examples(t)
		b.stopped()
		a.mirrors(b)
		a.shows("0(0) 1(1)")
		a.stopped()
		b.mirrors(a)
		a.want(epoch.StateMirroring)
		b.want(epoch.StateMirroring)
		loses := func(s *site) bool {
			st := s.rec().State
			return (st == epoch.StateFailed || st == epoch.StateStopped) && strings.Contains(s.rec().Error, "mirror loop")
		}
		eventually(t, "one goes back, or doesn't begin", func() bool {
			return loses(a) != loses(b) && (a.rec().State == epoch.StateMirroring) != (b.rec().State == epoch.StateMirroring)
		})
		// A ring: C is asked to mirror what it feeds.
		a, b = examples(t)
		b.ledger = func() epoch.SourceRecord {
			return epoch.SourceRecord{Reading: epoch.Present, State: epoch.StateMirroring, From: "X", Path: []string{"X", "B"}}
		}
		b.stopped()
		b.run()
		b.want(epoch.StateMirroring)
		b.refuses("mirror loop")
		_ = a
	})
}

// If the partition's owner is killed between any two ledger writes of a failback, the next owner completes the failback.
func TestFailbackSurvivesKills(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		for n := 1; n <= 3; n++ {
			a, b := examples(t)
			b.stopped()
			b.write(3)
			a.write(1)
			left := n
			killed := make(chan struct{})
			b.store.hook(func(r *ledger.PartitionState) error {
				left--
				if left == 0 {
					close(killed)
				}
				if left <= 0 {
					return errLedgerDown
				}
				return nil
			})
			b.want(epoch.StateMirroring)
			<-killed
			b.stop()
			b.store.mu.Lock()
			b.store.onPut = nil
			b.store.mu.Unlock()
			b.run()
			b.shows("0(0) 1(1) 2(1)")
			require.Equal(t, a.content(), b.content())
		}
	})
}

// M2: every truncation of visible records raises the leader epoch that clients see.
func TestM2TruncationRaisesTheEpoch(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b := examples(t)
		b.unclean.Store(true)
		was := b.shownEpoch()
		a.phys.with("t", 0, func(l *fakeLog) { l.truncate(1); l.epoch++ })
		a.write(1)
		b.meta()
		b.shows("0(0) 1(2)")
		require.Greater(t, b.shownEpoch(), was)
		require.GreaterOrEqual(t, b.shownEpoch(), int32(2))
	})
}

// A compacted topic is mirrored anew in a failback that truncates (H15, without a rebuild beside the visible log). No hidden record remains
// after the visible ones.
func TestFailbackOnCompactedTopic(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b := newSite(t, "A"), newSite(t, "B")
		b.compact = true
		a.write(2)
		b.mirrors(a)
		b.shows("0(0) 1(0)")
		b.stopped()
		b.write(2)
		a.write(1)
		n := b.end()
		b.want(epoch.StateMirroring)
		b.shows("0(0) 1(0) 2(0)")
		require.Equal(t, a.content(), b.content())
		require.Equal(t, n, b.part().Log.Spans[0].PStart)
	})
}

// F8 at a failback: T lies inside a batch.
func TestFailbackRoundsDown(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b := newSite(t, "A"), newSite(t, "B")
		a.write(2)
		b.mirrors(a)
		b.shows("0(0) 1(0)")
		b.stopped()
		a.write(3)
		b.write(1)
		a.mirrors(b)
		a.shows("0(0) 1(0) 2(1)")
		// A's own batch straddles the pair: it goes as a whole and comes again.
		a2, b2 := newSite(t, "A"), newSite(t, "B")
		a2.write(2)
		b2.mirrors(a2)
		b2.shows("0(0) 1(0)")
		b2.stopped()
		a2.phys.with("t", 0, func(l *fakeLog) {
			l.batches, l.chain = nil, nil
			l.append(rawBatch{base: 0, n: 4, maxTS: 65001}.bytes())
		})
		a2.mirrors(b2)
		a2.shows("0(0) 1(0)")
	})
}

// The epoch fencing state is in the ledger before anything of the epoch is
// appended.
func TestEpochFencingState(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b := newSite(t, "A"), newSite(t, "B")
		a.write(1)
		b.mirrors(a)
		b.shows("0(0)")
		b.phys.hook(func(_ partkey.Key, _ *fakeLog, x protocol.Batch) (int16, bool) {
			s, _ := x.ReadStamp()
			require.LessOrEqual(t, s.Epoch, b.part().Log.Shown(0))
			return 0, false
		})
		// The batch is there before the epoch shown could be raised for the source's
		// metadata alone.
		b.store.hook(func(r *ledger.PartitionState) error {
			if r.State == epoch.StateMirroring && r.Log.Chain.Newest() < 40 {
				return errors.New("not now")
			}
			return nil
		})
		a.phys.with("t", 0, func(l *fakeLog) {
			l.append(rawBatch{base: 1, n: 1, epoch: 40}.bytes())
			l.epoch = 40
		})
		b.meta()
		b.shows("0(0) 1(40)")
		var states []epoch.State
		for _, r := range b.store.written() {
			if n := len(states); n == 0 || states[n-1] != r.State {
				states = append(states, r.State)
			}
		}
		require.Equal(t, []epoch.State{epoch.StateEpochFencing, epoch.StateMirroring}, states[len(states)-2:], "two writes")
	})
}

// A failback is in the ledger though its response was lost, and the next write fails: the partition follows all the same (found by
// TestH1H15RandomShadows: it stood in LOG_ALIGNMENT for ever).
func TestFailbackWhoseResponseIsLost(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		a, b := newSite(t, "A"), newSite(t, "B")
		a.write(2)
		b.mirrors(a)
		b.is(epoch.StateMirroring)
		b.want(epoch.StateStopped)
		b.is(epoch.StateStopped)
		n := 0
		b.store.hook(func(r *ledger.PartitionState) error {
			n++
			switch n {
			case 1:
				return fmt.Errorf("put: %w", ledger.ErrUnknownOutcome) // it lands
			case 2:
				return errLedgerDown
			}
			return nil
		})
		b.want(epoch.StateMirroring)
		b.is(epoch.StateMirroring)
	})
}

// When mirroring of an empty topic first begins, two writes are saved: no instance has shown any of its records, so none has to acknowledge
// a truncation first.
func TestFirstStartWaitsForNobodyTwice(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, 1)
		r.write(0, rawBatch{base: 0, n: 3})
		r.start()
		r.reached(0, 3)
		r.same(0)
		states := []ledger.State{}
		for _, rec := range r.store.written() {
			states = append(states, rec.State)
		}
		require.Equal(t, []ledger.State{epoch.StateMirroring}, states,
			"one write has the first generation and the epoch of the first batch")
	})
}

// The start of the source's log is asked for while its ledger is read, and not once more for the truncation.
func TestAlignmentAsksTogether(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, 1)
		r.write(0, rawBatch{base: 0, n: 3})
		var times atomic.Int32
		asked := make(chan struct{})
		r.src.onList = func(q *kmsg.ListOffsetsRequest) error {
			if q.Topics[0].Partitions[0].Timestamp == earliestTimestamp && times.Add(1) == 1 {
				close(asked)
			}
			return nil
		}
		r.sourceLedger = func(ctx context.Context, _ string, _ int32) epoch.SourceRecord {
			select {
			case <-asked:
			case <-ctx.Done():
			}
			return epoch.SourceRecord{Reading: epoch.Absent}
		}
		r.start()
		r.reached(0, 3)
		require.Equal(t, int32(1), times.Load())
	})
}

func TestAnAlignmentDoesNotWaitForALostSource(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, 1)
		r.src.onList = func(*kmsg.ListOffsetsRequest) error { <-t.Context().Done(); return io.EOF }
		r.unlessLost = func(ctx context.Context) (context.Context, func()) { return context.WithTimeout(ctx, time.Second) }
		var steps atomic.Int32
		r.sourceLedger = func(context.Context, string, int32) epoch.SourceRecord {
			steps.Add(1)
			return epoch.SourceRecord{Reading: epoch.Present, State: epoch.StateStopping, Opening: true, From: "destination"}
		}
		r.start()
		time.Sleep(3 * time.Second) // less than a request's timeout
		require.Greater(t, steps.Load(), int32(1))
	})
}

// H7: a Lockstep in front of the source may replace its log between the response with the log's start and the response with its ledger's
// state. The truncation must not use the start of another log.
func TestH7StartOfAnotherLog(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, 1)
		r.write(0, rawBatch{base: 0, n: 3}, rawBatch{base: 3, n: 2})
		r.src.with("t", 0, func(l *fakeLog) { l.batches, l.start = l.batches[1:], 3 })
		var listed, on sync.Once
		early, goOn := make(chan struct{}), make(chan struct{})
		further := func() { on.Do(func() { close(goOn) }) }
		var times atomic.Int32
		r.src.listed = func(q *kmsg.ListOffsetsRequest) {
			if q.Topics[0].Partitions[0].Timestamp != earliestTimestamp {
				return
			}
			listed.Do(func() { close(early) })
			if times.Add(1) > 1 {
				further() // asked again
			}
		}
		r.store.onPut = func(rec *ledger.PartitionState) error {
			if rec.Log.Open() != nil {
				further() // truncated
			}
			return nil
		}
		var replace sync.Once
		r.sourceLedger = func(context.Context, string, int32) epoch.SourceRecord {
			replace.Do(func() {
				<-early
				r.src.with("t", 0, func(l *fakeLog) {
					l.batches = nil
					l.chain = nil
					l.start = 0
					l.epoch = 1
					l.append(rawBatch{base: 0, n: 3, epoch: 1}.bytes())
					l.append(rawBatch{base: 3, n: 2, epoch: 1}.bytes())
				})
			})
			return epoch.SourceRecord{Reading: epoch.Present, State: epoch.StateStopped, Lineage: "new"}
		}
		r.start()
		<-goOn
		r.meta() // only now is the new leader epoch known
		r.reached(0, 5)
		r.same(0)
	})
}

func TestTopicReplacedBeforeItsFirstAlignment(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b := newSite(t, "A"), newSite(t, "B")
		a.write(1)
		first := &ledger.PartitionState{
			Mirror: "m", Topic: "t", State: epoch.StateLogAlignment, Desired: epoch.StateMirroring, StateEpoch: 1,
			Lineage: "first", SourceCluster: "A", SourceTopicID: ledger.ID{0xff},
		}
		b.store.parts[partkey.Of("t", 0)] = &ledger.Partition{Topic: "t", Live: &ledger.LocalState{}, Record: first, Log: &first.Log}
		b.mirrors(a)
		b.is(epoch.StateFailed)
		require.Contains(t, b.rec().Error, "`lockstep delete --topic t`")
		require.Empty(t, b.dump(), "the new topic's records must not be shown under the old one's id")
	})
}
