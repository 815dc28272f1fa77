package engine

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// F10: killed between any two steps of STOPPING, and with the
// source dead, the next owner ends it the same way.
func TestStoppingSurvivesKills(t *testing.T) {
	dead := errors.New("killed")
	for _, c := range []struct {
		name string
		kill func(b *site, die func())
	}{
		{"before STOPPING is written", func(b *site, die func()) {
			b.store.hook(func(r *ledger.PartitionState) error {
				if r.State == epoch.StateStopping {
					die()
					return dead
				}
				return nil
			})
		}},
		{"after STOPPING is written", func(b *site, die func()) {
			b.store.hook(func(r *ledger.PartitionState) error {
				if r.State == epoch.StateStopping {
					die()
				}
				return nil
			})
		}},
		{"after the look at the log's end", func(b *site, die func()) { b.phys.asked.Store(&die) }},
		{"before STOPPED is written", func(b *site, die func()) {
			b.store.hook(func(r *ledger.PartitionState) error {
				if r.State == epoch.StateStopped {
					die()
					return dead
				}
				return nil
			})
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				a, b := examples(t)
				killed := make(chan struct{})
				c.kill(b, func() {
					select {
					case <-killed:
					default:
						close(killed)
					}
				})
				b.want(epoch.StateStopped)
				<-killed
				b.stop()
				b.store.mu.Lock()
				b.store.onPut = nil
				b.store.mu.Unlock()
				b.phys.mu.Lock()
				b.phys.onProduce = nil
				b.phys.mu.Unlock()
				a.phys.close() // the source is dead
				b.run()
				b.is(epoch.StateStopped)
				r := b.rec()
				require.Equal(t, ledger.LastMirrored{Cluster: "A", TopicID: a.phys.id, LME: 1, LMO: 2}, r.Pairs[0])
				b.write(1)
				require.Equal(t, "0(0) 1(1) 2(2)", b.dump(), "the first local record has offset LMO")
				require.Equal(t, b.end()-1, r.Log.Open().PStart)
				require.Equal(t, int64(2), r.Log.Open().PStart, "no try has left a batch")
			})
		})
	}
}

// A failover leaves the log as it is, so one without holes keeps its offsets.
func TestH3FailoverAppendsNothing(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		_, b := examples(t)
		b.elect()
		span := b.stopped().Log.Open()
		require.Equal(t, int64(2), b.end())
		require.Equal(t, epoch.Span{
			Kind:   epoch.Native,
			VStart: 2,
			PStart: 2,
			Bump:   span.Bump,
			PEnd:   -1,
		}, *span, "it has the last batch's epoch")
		b.elect()
		require.Equal(t, span, b.rec().Log.Open())
	})
}

// H4: the cleaner removes the batch before the native span, and all others of its epoch. That is no loss.
func TestH4CleanerTakesTheAnchor(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		_, b := examples(t)
		span := b.stopped().Log.Open()
		b.elect()
		b.write(2)
		b.phys.with("t", 0, func(l *fakeLog) {
			l.batches = slices.DeleteFunc(l.batches, func(x protocol.Batch) bool { return x.PartitionLeaderEpoch() == 0 })
		})
		b.elect()
		require.Equal(t, span, b.rec().Log.Open())
	})
}

// H4, F5: STOPPED, and the destination loses its tail below the native span.
func TestH4F5NativeSpanLost(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		_, b := examples(t)
		r := b.stopped()
		b.write(2)
		was := b.shownEpoch()
		require.Equal(t, "0(0) 1(1) 2(2) 3(2)", b.dump())
		b.phys.with("t", 0, func(l *fakeLog) { l.truncate(1) })
		b.elect()
		require.Equal(t, epoch.StateStopped, b.rec().State)
		b.write(2)
		require.Greater(t, b.shownEpoch(), was)
		require.Equal(t, fmt.Sprintf("0(0) 1(%d) 2(%[1]d)", b.shownEpoch()), b.dump(), "acknowledged writes are read")
		require.Equal(t, r.Pairs, b.rec().Pairs, "the pair is not touched")
		// A loss above the span's start is the cluster's own.
		spans := b.part().Log.Spans
		b.write(1)
		b.phys.with("t", 0, func(l *fakeLog) { l.truncate(3) })
		b.elect()
		b.write(1)
		require.Equal(t, spans, b.part().Log.Spans)
	})
}

// A new owner looks at a STOPPED log that lost its tail while nobody watched.
func TestH4NewOwner(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		_, b := examples(t)
		b.stopped()
		b.stop()
		b.phys.with("t", 0, func(l *fakeLog) { l.truncate(1); l.epoch++ })
		b.run()
		eventually(t, "looked at", func() bool { return b.rec().Checked == 1 })
		b.write(1)
		require.Greater(t, b.shownEpoch(), int32(2))
		require.Equal(t, fmt.Sprintf("0(0) 1(%d)", b.shownEpoch()), b.dump())
	})
}

// H9: STOPPING asserts that no transaction is open below the native span.
func TestH9StoppingEndsTransactions(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		_, b := examples(t)
		b.phys.with("t", 0, func(l *fakeLog) { l.lso = 1 })
		ended := 0
		b.endTxns = func() error {
			ended++
			b.phys.with("t", 0, func(l *fakeLog) { l.lso = -1 })
			return nil
		}
		r := b.stopped()
		require.Equal(t, 1, ended)
		require.Equal(t, int64(2), r.Pairs[0].LMO)
	})
}

// M11: transactions that have ended are whole, though every batch was inside one
// when it was read: they overlap, and only markers follow. A later owner finds that
// out by the source.
func TestM11EndedTransactions(t *testing.T) {
	for _, owner := range []string{"the same", "another"} {
		t.Run(owner, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				a, b := newSite(t, "A"), newSite(t, "B")
				a.phys.with("t", 0, func(l *fakeLog) {
					l.append(rawBatch{base: 0, n: 1, pid: 7, txn: true}.bytes())
					l.append(rawBatch{base: 1, n: 1, pid: 8, txn: true}.bytes())
					l.append(rawBatch{base: 2, n: 1, pid: 7, control: true}.bytes())
					l.append(rawBatch{base: 3, n: 1, pid: 9, txn: true}.bytes())
					l.append(rawBatch{base: 4, n: 1, pid: 8, control: true}.bytes())
					l.append(rawBatch{base: 5, n: 1}.bytes()) // inside 9's
					l.append(rawBatch{base: 6, n: 1, pid: 9, control: true}.bytes())
				})
				b.mirrors(a)
				b.shows("0(0) 1(0) 3(0) 5(0)")
				position := func() (at int64, open bool) {
					b.eng.mu.Lock()
					p := b.eng.parts[partkey.Of("t", 0)]
					b.eng.mu.Unlock()
					p.mu.Lock()
					defer p.mu.Unlock()
					return p.syncState().Tail.Position, p.syncState().Tail.OpenAt
				}
				if owner == "another" {
					b.run()
				}
				eventually(t, "position", func() bool {
					at, open := position()
					return at == 7 && !open
				})
				b.want(epoch.StateStopped)
				b.is(epoch.StateStopped)
				require.Equal(t, int64(7), b.rec().Pairs[0].LMO)
				require.Equal(t, "0(0) 1(0) 3(0) 5(0)", b.dump())
			})
		})
	}
}

// F1: a failover before phase one's truncation changes neither the last mirrored epochs and offsets nor the log.
func TestF1FailoverBeforeTheTruncation(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b := examples(t)
		_ = a
		r := b.stopped()
		b.write(3)
		before := b.content()
		n := b.shownEpoch()
		b.ledger = b.gated(epoch.SourceRecord{Reading: epoch.Unreadable, Err: "no"})
		b.tuning.RetryAttempts = 1 << 20
		b.run()
		b.want(epoch.StateMirroring)
		b.is(epoch.StateFailed)
		b.stopped()
		require.Equal(t, r.Pairs, b.rec().Pairs)
		require.Equal(t, r.Log.Spans, b.part().Log.Spans)
		require.Equal(t, before, b.content())
		require.Equal(t, n, b.shownEpoch())
	})
}

// F1, H4: a failover comes before phase one's truncation. It has to open a span of its own, because the epoch shown is above the native
// span's. The destination has lost the native span's beginning meanwhile. Nothing is left out before the new span.
func TestH4FailoverBeforeTheTruncationAfterALoss(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		_, b := examples(t)
		pairs := b.stopped().Pairs
		b.write(2)
		require.Equal(t, "0(0) 1(1) 2(2) 3(2)", b.dump())
		b.stop()
		rec := *b.rec()
		rec.State = epoch.StateStopping
		rec.Desired = epoch.StateStopped
		rec.Log.Bump += 5
		rec.StateEpoch++
		require.NoError(t, b.store.Put(t.Context(), &rec))
		b.phys.with("t", 0, func(l *fakeLog) { l.truncate(1); l.epoch++ })
		b.run()
		b.is(epoch.StateStopped)
		require.Equal(t, pairs, b.rec().Pairs, "no pair of a start that did not cut")
		require.NoError(t, b.rec().Log.Validate())
		b.write(1)
		require.Equal(t, fmt.Sprintf("0(0) 1(%d)", b.shownEpoch()), b.dump())
	})
}

// F2: epochs that were truncated are not used again.
func TestF2EpochsNeverReused(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b := examples(t)
		b.stopped()
		b.write(1) // 2(2), will be truncated
		require.Equal(t, "0(0) 1(1) 2(2)", b.dump())
		b.want(epoch.StateMirroring)
		b.is(epoch.StateMirroring)
		b.stopped()
		b.write(1)
		require.NotEqual(t, "0(0) 1(1) 2(2)", b.dump())
		require.True(t, strings.HasPrefix(b.dump(), "0(0) 1(1) 2("), b.dump())
		_ = a
	})
}

// F6: the physical epoch changes between the re-read and STOPPED, and with it a tail is lost. The failover begins again if its last check
// finds that. After that check, the check of the STOPPED log does (H4).
func TestF6EpochChangesWhileStopping(t *testing.T) {
	for _, when := range []string{"before the last look", "after it"} {
		t.Run(when, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				_, b := examples(t)
				lose := sync.OnceFunc(func() { b.phys.with("t", 0, func(l *fakeLog) { l.truncate(1); l.epoch++ }) })
				late := when == "after it"
				if late {
					b.phys.asked.Store(&lose)
				} else {
					b.phys.stable.Store(&lose)
				}
				b.want(epoch.StateStopped)
				eventually(t, "metadata", func() bool {
					b.meta()
					r := b.rec()
					return r.State == epoch.StateStopped && (!late || r.Log.Open().VStart < 2)
				})
				r := b.rec()
				if !late { // a repair leaves the pair, and a failback finds the loss by its epochs
					require.Equal(t, int64(1), r.Pairs[0].LMO, "only what is there")
					require.Equal(t, int32(0), r.Pairs[0].LME)
				}
				b.write(1)
				require.Equal(t, fmt.Sprintf("0(0) 1(%d)", b.shownEpoch()), b.dump())
				require.NoError(t, r.Log.Validate())
			})
		})
	}
}

// A write in flight that lands after the failover is hidden.
func TestStoppingGivesUpAWrite(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b := examples(t)
		var late protocol.Batch
		hold := make(chan struct{})
		b.phys.hook(func(_ partkey.Key, l *fakeLog, x protocol.Batch) (int16, bool) {
			if late == nil {
				late = append(protocol.Batch(nil), x...)
				close(hold)
				return -1, true // the connection breaks: outcome unknown
			}
			return 0, false
		})
		a.write(1)
		b.meta()
		<-hold
		b.stopped()
		if lmo := b.rec().Pairs[0].LMO; lmo == 2 {
			b.phys.with("t", 0, func(l *fakeLog) {
				l.land(late)
			})
			b.write(1)
			require.Equal(t, "0(0) 1(1) 3(2)", b.dump(), "dead, and it leaves a hole")
		}
	})
}

// Pause and resume: no new alignment, nothing twice.
func TestPauseResume(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b := examples(t)
		b.want(epoch.StatePaused)
		b.is(epoch.StatePaused)
		spans := len(b.part().Log.Spans)
		a.write(2)
		b.meta()
		time.Sleep(60 * time.Millisecond)
		require.Equal(t, "0(0) 1(1)", b.dump())
		b.want(epoch.StateMirroring)
		b.shows("0(0) 1(1) 2(1) 3(1)")
		require.Len(t, b.part().Log.Spans, spans)
		require.Equal(t, a.content(), b.content())
		for _, r := range b.store.written()[2:] {
			require.NotEqual(t, epoch.StateLogAlignment, r.State)
		}
		// Paused across owners, then stopped.
		b.want(epoch.StatePaused)
		b.is(epoch.StatePaused)
		b.run()
		time.Sleep(20 * time.Millisecond)
		require.Equal(t, epoch.StatePaused, b.rec().State)
		b.stopped()
		require.Equal(t, int64(4), b.rec().Pairs[0].LMO)
		// What doesn't fit is skipped, and noted.
		b.want(epoch.StatePaused)
		eventually(t, "noted", func() bool { return b.rec().CommandSeq == b.part().Command.Seq })
		require.Equal(t, epoch.StateStopped, b.rec().State)
	})
}

// F13: retry and recover go back to the state before, never to an alignment.
func TestF13RecoverGoesBack(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b := examples(t)
		b.tuning.RetryAttempts = 2
		b.run()
		bad := true
		b.phys.hook(func(partkey.Key, *fakeLog, protocol.Batch) (int16, bool) {
			if bad {
				return kerr.PolicyViolation.Code, true
			}
			return 0, false
		})
		a.write(1)
		b.meta()
		eventually(t, "gave up", func() bool { return b.rec().State == epoch.StateFailed && b.rec().Retries >= 2 })
		require.Equal(t, epoch.StateMirroring, b.rec().Previous)
		b.phys.mu.Lock()
		bad = false
		b.phys.mu.Unlock()
		time.Sleep(30 * time.Millisecond)
		require.Equal(t, epoch.StateFailed, b.rec().State)
		n := len(b.store.written())
		b.command(ledger.Command{Recover: true})
		b.shows("0(0) 1(1) 2(1)")
		for _, r := range b.store.written()[n:] {
			require.NotEqual(t, epoch.StateLogAlignment, r.State)
		}
		require.Zero(t, b.rec().Retries)
	})
}

// A transition whose ledger write landed although its response was lost is acted on, also where the write after it, made to find out,
// fails.
func TestUnknownTransitionLanded(t *testing.T) {
	t.Parallel()
	for fails := range 3 {
		t.Run(fmt.Sprint(fails), func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) { unknownTransitionLanded(t, fails) })
		})
	}
}

func unknownTransitionLanded(t testing.TB, fails int) {
	a, b := newSite(t, "A"), newSite(t, "B")
	a.write(1)
	b.mirrors(a)
	b.shows("0(0)")
	for _, to := range []struct{ want, first, end ledger.State }{
		{epoch.StateStopped, epoch.StateStopping, epoch.StateStopped},
		{epoch.StateMirroring, epoch.StateLogAlignment, epoch.StateMirroring},
		{epoch.StatePaused, epoch.StatePausing, epoch.StatePaused},
		{epoch.StateMirroring, epoch.StateMirroring, epoch.StateMirroring},
	} {
		lost, left := false, fails
		b.store.hook(func(r *ledger.PartitionState) error {
			switch {
			case !lost && r.State == to.first:
				lost = true
				return ledger.ErrUnknownOutcome
			case lost && left > 0:
				left--
				return errors.New("ledger down")
			}
			return nil
		})
		b.want(to.want)
		b.is(to.end)
		b.store.hook(nil)
		require.True(t, lost)
	}
	a.write(1)
	b.meta()
	b.shows("0(0) 1(0)")
}

// A failover of many partitions asks for their ends together.
func TestFailoverAsksTogether(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		const n = 40
		r := newRig(t, n)
		for p := range int32(n) {
			r.write(p, rawBatch{n: 1})
		}
		var stopping atomic.Bool
		var requests atomic.Int32
		first, release := make(chan struct{}), make(chan struct{})
		r.dst.onList = func(q *kmsg.ListOffsetsRequest) error {
			if stopping.Load() && q.Topics[0].Partitions[0].Timestamp == earliestTimestamp && requests.Add(1) == 1 {
				close(first)
				<-release
			}
			return nil
		}
		r.start()
		for p := range int32(n) {
			r.reached(p, 1)
		}
		stopping.Store(true)
		r.store.mu.Lock()
		for k, old := range r.store.parts {
			x := *old
			x.Command = &ledger.Command{Mirror: "m", Topic: k.Topic, Partition: k.Partition, Desired: epoch.StateStopped, Seq: 1}
			r.store.parts[k] = &x
		}
		r.store.mu.Unlock()
		r.eng.CheckLedger()
		addr := r.dst.ln.Addr().String()
		<-first
		eventually(t, "all wait", func() bool { return r.eng.ends.dst.Waiting(addr, conns.Earliest) == n-1 || requests.Load() > 1 })
		close(release)
		for p := range int32(n) {
			eventually(t, "STOPPED", func() bool { return r.store.Partition("t", p).Record.State == epoch.StateStopped })
		}
		require.Less(t, requests.Load(), int32(n), "2, if the first was not given up")
	})
}
