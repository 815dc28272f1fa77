package engine

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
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
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// overlap has a committed transaction on both sides of the last stable offset, 2.
const overlap = ". a b a a+ c c- . b"

// M11, T1, T2, T4: no offset has only whole transactions below it.
func TestM11OverlapWithoutABreak(t *testing.T) {
	t.Parallel()
	for _, compacted := range []bool{false, true} {
		t.Run(fmt.Sprint("compacted ", compacted), func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				a, b, _ := txnSites(t)
				b.compact = compacted
				a.play(overlap)
				b.mirrors(a)
				b.holdsAll()
				b.reads(0, 1)
				a.cutOff()
				b.elect() // R3: a recovery keeps the transaction buffer
				r := b.stopped()
				require.Equal(t, []int64{0, 1, 3, 7}, b.offsets())
				require.EqualValues(t, 9, r.Pairs[0].LMO)
				require.Equal(t, []epoch.Txn{{Producer: 'b', First: 2}}, r.Left.Open)
				require.False(t, r.Left.Part)
				require.False(t, r.Lacks)
				require.Empty(t, b.deadBehind())
				b.write(1)
				require.Equal(t, []int64{0, 1, 3, 7, 9}, b.offsets())
			})
		})
	}
}

// M11, R2: a committed transaction is not shown before its marker is here.
func TestM11HalfATransaction(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b, _ := txnSites(t)
		b.tuning.FetchPartitionMaxBytes = 1
		a.play(". a . a a+")
		a.phys.with("t", 0, func(*fakeLog) {
			a.phys.breakFetch = func(r *kmsg.FetchRequest) bool { return r.Topics[0].Partitions[0].FetchOffset >= 3 }
		})
		b.mirrors(a)
		eventually(t, "half in hand", func() bool { return b.partition(func(p *Partition) bool { return p.syncState().FetchedEnd == 3 }) })
		require.Equal(t, []int64{0}, b.offsets())
		r := b.stopped()
		require.Equal(t, []int64{0, 2}, b.offsets())
		require.Equal(t, []epoch.Txn{{Producer: 'a', First: 1}}, r.Left.Open)
	})
}

// T1: readers have seen a batch whose response was lost.
func TestT1UnansweredWriteStays(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b, _ := txnSites(t)
		a.play(".")
		b.mirrors(a)
		b.holdsAll()
		b.phys.hook(func(_ partkey.Key, l *fakeLog, x protocol.Batch) (int16, bool) {
			b.phys.onProduce = nil
			l.land(x)
			b.want(epoch.StateStopped)
			return kerr.RequestTimedOut.Code, true
		})
		a.play(".")
		b.is(epoch.StateStopped)
		require.Equal(t, []int64{0, 1}, b.offsets())
	})
}

// T3, R4: far more is committed behind an open transaction than fits into memory.
func TestT3BehindAnOpenTransaction(t *testing.T) {
	for _, then := range []string{"stop", "commit", "commit, spool lost", "commit, no spool"} {
		t.Run(then, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				a, b, spool := txnSites(t)
				b.memory, b.tuning.FetchPartitionMaxBytes = 16<<10, 4<<10
				if then == "commit, no spool" {
					b.spool = nil
				}
				a.play(". h" + strings.Repeat(" a . b a+ b-", 400))
				b.mirrors(a)
				if b.spool == nil {
					eventually(t, "the warning", func() bool {
						return strings.Contains(b.eng.Partition("t", 0).Status().Error, "would lose")
					})
				} else {
					b.holdsAll()
					require.Positive(t, spool.entries())
				}
				require.LessOrEqual(t, b.eng.Memory.pools[priority.Ordinary].TxnBuffers.Used(), 3*b.memory)
				b.reads(0)
				switch then {
				case "stop":
					a.cutOff()
					b.stopped()
					require.Equal(t, a.records(), b.records())
					require.Len(t, b.offsets(), 801)
					eventually(t, "an empty spool", func() bool { return spool.entries() == 0 })
					return
				case "commit, spool lost":
					spool.with(pipeline.SpoolTopic("t"), 0, func(l *fakeLog) { l.start = l.end() })
				}
				a.play("h+")
				b.follows()
				require.Len(t, b.offsets(), 802)
			})
		})
	}
}

// T6: the owner goes, and the next one never reaches the source.
func TestT6NextOwnerWithoutTheSource(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"killed", "killed after spooling", "handed over"} {
		t.Run(how, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				a, b, _ := txnSites(t)
				if how == "killed after spooling" {
					b.spoolAfter = 1
				}
				a.play(overlap)
				b.mirrors(a)
				b.holdsAll()
				b.reads(0, 1)
				switch how {
				case "killed after spooling":
					b.spooledAll()
				case "handed over":
					b.eng.Remove(t.Context(), "t", 0)
				}
				a.cutOff()
				b.run()
				left := b.stopped().Left
				require.Equal(t, how == "killed", left.Part)
				if left.Part {
					require.Equal(t, []int64{0, 1}, b.offsets())
					return
				}
				require.Equal(t, []int64{0, 1, 3, 7}, b.offsets())
				require.Equal(t, []epoch.Txn{{Producer: 'b', First: 2}}, left.Open)
			})
		})
	}
}

// R5: the transaction buffer is appended, and the owner dies before STOPPED is written.
func TestR5KilledWhileStopping(t *testing.T) {
	t.Parallel()
	for _, compacted := range []bool{false, true} {
		t.Run(fmt.Sprint("compacted ", compacted), func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				a, b, _ := txnSites(t)
				b.compact, b.spoolAfter = compacted, 1
				a.play(overlap)
				b.mirrors(a)
				b.spooledAll()
				b.reads(0, 1)
				a.cutOff()
				var tried atomic.Bool
				b.store.hook(func(r *ledger.PartitionState) error {
					if r.State != epoch.StateStopped {
						return nil
					}
					tried.Store(true)
					return errLedgerDown
				})
				b.want(epoch.StateStopped)
				eventually(t, "the last write", tried.Load)
				b.stop()
				require.Equal(t, []int64{0, 1}, b.offsets())
				b.store.hook(nil)
				b.run()
				b.is(epoch.StateStopped)
				require.Equal(t, []int64{0, 1, 3, 7}, b.offsets())
				require.False(t, b.rec().Left.Part)
				if compacted {
					require.Empty(t, b.deadBehind())
				}
			})
		})
	}
}

// R5, H2: the connection breaks after a batch of the transaction buffer has landed.
func TestR5LostResponseIsANewGeneration(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		a, b, _ := txnSites(t)
		a.play(overlap)
		var gens []int16
		b.phys.hook(func(_ partkey.Key, _ *fakeLog, x protocol.Batch) (int16, bool) {
			if s, _ := x.ReadStamp(); s.V == 3 {
				gens = append(gens, s.Gen)
				if len(gens) == 1 {
					return -1, false
				}
			}
			return 0, false
		})
		b.mirrors(a)
		b.holdsAll()
		b.stopped()
		require.Equal(t, []int64{0, 1, 3, 7}, b.offsets())
		require.Len(t, gens, 2)
		require.NotEqual(t, gens[0], gens[1])
	})
}

// A batch that the destination never takes must not make a failover impossible.
func TestFailoverWithAWindowThatIsRefused(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		a, b, _ := txnSites(t)
		a.play(overlap)
		b.phys.hook(func(_ partkey.Key, _ *fakeLog, x protocol.Batch) (int16, bool) {
			if s, _ := x.ReadStamp(); s.V == 3 {
				return kerr.MessageTooLarge.Code, true
			}
			return 0, false
		})
		b.mirrors(a)
		b.holdsAll()
		b.reads(0, 1)
		left := b.stopped().Left
		require.Equal(t, []int64{0, 1}, b.offsets())
		require.EqualValues(t, 2, left.Offset)
		require.True(t, left.Part)
	})
}

// T8: a compacted topic is being mirrored again when the source goes.
func TestT8FailoverDuringARebuild(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		a, b, _ := txnSites(t)
		b.compact = true
		a.play(overlap)
		b.mirrors(a)
		b.holdsAll()
		eventually(t, "confirmed", func() bool { return b.part().Tail().Position == 2 })
		a.cutOff()
		b.phys.with("t", 0, func(l *fakeLog) { l.land(rawBatch{n: 1}.bytes()) })
		b.elect()
		eventually(t, "a shadow", func() bool { return b.rec().Shadow != nil })
		require.False(t, b.stopped().Left.Part)
		require.Equal(t, []int64{0, 1, 3, 7}, b.offsets())
		require.Empty(t, b.deadBehind())
	})
}

// T8: an unclean election takes records that were only in the transaction buffer. It truncates nothing here, so it needs no support.
func TestT8ElectionInsideTheWindow(t *testing.T) {
	t.Parallel()
	for _, version := range []int16{11, 18} {
		t.Run(fmt.Sprint("Fetch v", version), func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				a, b, _ := txnSites(t)
				a.phys.maxFetch = version
				a.play(". h a a+ .")
				b.mirrors(a)
				b.holdsAll()
				a.phys.with("t", 0, func(l *fakeLog) { l.truncate(3); l.epoch++ })
				a.play("a- c c+ .")
				b.holdsAll()
				b.stopped()
				require.Equal(t, []int64{0, 4, 6}, b.offsets())
			})
		})
	}
}

// R2: the source's last stable offset passes a transaction that has no marker.
func TestR2MarkerThatNeverComes(t *testing.T) {
	t.Parallel()
	for outcome, want := range map[string][]int64{"committed": {0, 1, 2}, "aborted": {0, 2}, "aborted and cleaned": {0, 2, 4}} {
		t.Run(outcome, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				a, b, _ := txnSites(t)
				a.play(". a .")
				b.mirrors(a)
				b.holdsAll()
				a.phys.with("t", 0, func(l *fakeLog) {
					l.lso = -1
					switch outcome {
					case "aborted":
						l.aborted = aborted('a', 1)
					case "aborted and cleaned": // the producer's next marker is a commit
						l.batches = slices.Delete(l.batches, 1, 2)
						l.append(rawBatch{base: 4, n: 1, pid: 'a', txn: true}.bytes())
						l.append(rawBatch{base: 5, n: 1, pid: 'a', control: true}.bytes())
					}
				})
				b.reads(want...)
			})
		})
	}
}

// T5, R7: the truncation point of a failback depends on what became of the transactions.
func TestT5Failback(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		keeps int64 // of the old source's log, after an unclean election
		later string
		cut   int64
	}{
		"left out, still open":              {9, "", 9},
		"left out, aborted":                 {9, "b b- b b+", 9},
		"left out, committed":               {9, "b+", 2},
		"a commit lost, then aborted":       {4, "a-", 1},
		"an abort lost, then committed":     {6, "c+", 5},
		"a commit lost, and still open":     {4, ".", 1},
		"only records of the open one lost": {8, ".", 8},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				a, b, _ := txnSites(t)
				b.tuning.KeepBatches = true
				a.play(overlap)
				b.mirrors(a)
				b.holdsAll()
				b.stopped()
				b.write(1)
				a.phys.with("t", 0, func(l *fakeLog) { l.truncate(c.keeps); l.epoch++ })
				a.play(c.later)
				a.mirrors(b)
				a.follows()
				require.Equal(t, []int64{0, 1, 3, 7, 9}, a.offsets())
				require.Equal(t, c.cut, a.rec().Cut.From)
				a.neverWas(epoch.StateULERecovery)
			})
		})
	}
}

func TestT5AbortAloneHidesNoRecord(t *testing.T) {
	t.Parallel()
	for later, cut := range map[string]int64{"b-": 0, "b- .": 2} {
		t.Run(later, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				a, b, _ := txnSites(t)
				a.compact, b.compact = true, true
				a.play(overlap)
				b.mirrors(a)
				b.holdsAll()
				b.stopped()
				b.write(1)
				a.play(later)
				a.mirrors(b)
				a.follows()
				require.Equal(t, []int64{0, 1, 3, 7, 9}, a.offsets())
				require.Equal(t, &ledger.Truncation{From: 9, End: 9 + cut}, a.rec().Cut)
				require.Equal(t, cut > 0, !a.rec().CopyFrom.IsZero(), "whether the topic was copied again")
			})
		})
	}
}

// T5: a drill. The mirror is started again, and the source has committed what was
// left out.
func TestT5FailbackAgain(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		a, b, _ := txnSites(t)
		a.play(overlap)
		b.mirrors(a)
		b.holdsAll()
		b.stopped()
		a.play("b+")
		b.want(epoch.StateMirroring)
		b.reads(0, 1, 2, 3, 7, 8)
		require.Nil(t, b.rec().Pairs[0].Unsettled)
	})
}

// R3: the destination's broker is elected again and confirms a transaction's batches, which are hidden. The source is lost before the owner
// has learned of the election.
func TestR3ElectionThatNobodyHasSeen(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b, _ := txnSites(t)
		b.spoolAfter = time.Hour
		a.play(". a")
		b.mirrors(a)
		b.holdsAll()
		b.phys.with("t", 0, func(l *fakeLog) { l.epoch++ })
		a.play("a a+ b")
		eventually(t, "the transaction to be confirmed", func() bool {
			return b.partition(func(p *Partition) bool { return p.syncState().Tail.Position == 4 })
		})
		a.play("b") // the fetch after this one trims the transaction buffer
		eventually(t, "the next fetch", func() bool {
			return b.partition(func(p *Partition) bool { return p.syncState().FetchedEnd == 6 })
		})
		a.cutOff()
		b.meta()
		b.want(epoch.StateStopped)
		b.is(epoch.StateStopped)
		require.Equal(t, []int64{0, 1, 2}, b.offsets())
		require.False(t, b.rec().Left.Part)
	})
}

// T1 to T6 and T8 in random histories.
func TestRandomTransactions(t *testing.T) {
	eachSeed(t, 0, txnSeeds, randomTransactions)
}

const txnSeeds = 32

func randomTransactions(t testing.TB, seed uint64) {
	r := rand.New(rand.NewPCG(seed, 5))
	a, b, _ := txnSites(t)
	a.compact = r.IntN(3) == 0
	b.compact, b.tuning.KeepBatches = a.compact, r.IntN(2) == 0
	b.tuning.FetchPartitionMaxBytes = []int32{1, 300, 1 << 20}[r.IntN(3)]
	b.spoolAfter = []time.Duration{1, 10 * time.Millisecond, time.Hour}[r.IntN(3)]
	b.memory = []int64{200, 1 << 20}[r.IntN(2)]
	traffic := func() {
		for range r.IntN(8) {
			id := 'a' + r.Int64N(4)
			word := string(rune(id))
			if _, open := a.openTxns()[id]; open {
				word += []string{"", "+", "+", "-"}[r.IntN(4)]
			}
			a.play([]string{word, word, word, "."}[r.IntN(4)])
		}
	}
	a.play(".")
	b.mirrors(a)
	b.holdsAll()
	sameOwner := true
	for range 3 + r.IntN(10) {
		traffic()
		switch r.IntN(8) {
		case 0:
			b.run()
			sameOwner = false
		case 1:
			b.elect()
		case 2:
			a.elect()
			b.meta()
		case 3:
			b.phys.dropConns()
		case 4:
			b.holdsAll()
		}
		time.Sleep(time.Duration(r.IntN(10)) * time.Millisecond)
		shown := b.records()
		require.Subset(t, a.records(), shown, "T4")
	}
	caughtUp := r.IntN(2) == 0
	if caughtUp {
		b.holdsAll()
	}
	mend, shown := a.cutOff(), b.records()
	b.want(epoch.StateStopped)
	if r.IntN(2) == 0 {
		time.Sleep(time.Duration(r.IntN(3000)) * time.Microsecond)
		b.elect()
	}
	b.is(epoch.StateStopped)
	left := b.rec().Left
	require.Subset(t, a.records(), b.records(), "only committed records")
	if caughtUp {
		require.Subset(t, b.records(), shown, "T1")
		require.Equal(t, a.records(), b.records(), "T2")
		require.Len(t, left.Open, len(a.openTxns()))
	}
	if sameOwner && !b.compact {
		require.False(t, left.Part)
	}
	if !left.Part {
		requireWholeTxns(t, a, b.offsets())
	}

	mend()
	b.write(1)
	traffic()
	if r.IntN(3) == 0 {
		require.NoError(t, a.endTxns())
		b.want(epoch.StateMirroring)
		b.follows()
		return
	}
	if r.IntN(2) == 0 && a.end() > 5 {
		a.lose(r)
		a.play(".")
		traffic()
	}
	a.mirrors(b)
	a.follows()
}

// requireWholeTxns demands that each transaction of the source has all of its
// records among the offsets, or none.
func requireWholeTxns(t testing.TB, source *site, offsets []int64) {
	batches, _ := source.visible()
	there := map[int64]bool{}
	for _, b := range batches {
		was, begun := there[b.ProducerID()]
		if b.IsControl() {
			delete(there, b.ProducerID())
		} else if b.IsTransactional() {
			there[b.ProducerID()] = slices.Contains(offsets, b.BaseOffset())
			require.True(t, !begun || was == there[b.ProducerID()], "the transaction at offset %d is there in part: %v",
				b.BaseOffset(), offsets)
		}
	}
}
