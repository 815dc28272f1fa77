package engine

import (
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/network/tcpwindow"
	"github.com/lockstep-kafka/lockstep/internal/ratelimit"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
	"github.com/lockstep-kafka/lockstep/mirror/internal/batchtest"
	"github.com/lockstep-kafka/lockstep/protocol"
)

const (
	farTrip       = 100 * time.Millisecond
	oneConnection = tcpwindow.Stock * int(time.Second/farTrip) // bytes per second
	farRecord     = 4000
)

func (b *fakeBroker) moveAway(t *bubble.T, l simnet.Link) {
	l.Delay = farTrip / 2
	t.Net.SetLink("test", "far", l)
	t.Net.SetLink("far", "test", l)
	b.cuts, b.dial = true, t.Net.Host("far", "mirror").DialContext
}

// farRig has a backlog at a stock source.
type farRig struct {
	*rig
	backlog int
	// These are the most that [farRig.copies] has seen.
	open   int
	held   int64
	window tcpwindow.Window
}

func newFarRig(t *bubble.T, parts int32, batch, backlog int) *farRig {
	r := &farRig{rig: newRig(t, parts)}
	r.memory, r.tuning.KeepBatches = 32<<20, false
	r.src.moveAway(t, simnet.Link{Window: tcpwindow.Stock})
	r.fillUpTo(batch, backlog)
	return r
}

// fillUpTo appends batches of about the given size until all appended bytes have reached backlog.
func (r *farRig) fillUpTo(batch, backlog int) {
	for i := 0; r.backlog < backlog; i++ {
		r.src.with("t", int32(i%len(r.specs)), func(l *fakeLog) {
			b := batchtest.Batch{Base: l.end(), N: batch * (80 + i*7%41) / 100 / farRecord, Pad: farRecord}.Bytes()
			l.append(b)
			r.backlog += len(b)
		})
	}
}

// copies waits until a part of the backlog is written, and returns the bytes per second since the call.
func (r *farRig) copies(part float64) int {
	written := func() (n int) {
		r.src.with("t", 0, func(*fakeLog) { r.open = max(r.open, len(r.src.open)) })
		r.held = max(r.held, r.eng.Memory.Used())
		for _, s := range r.specs {
			now := r.eng.Partition("t", s.Partition).pipe.Snapshot()
			n += int(now.Bytes)
			if now.TCPWindow.Bytes > 0 {
				r.window = now.TCPWindow
			}
		}
		return n
	}
	began, before := time.Now(), written()
	await.Poll{Every: farTrip / 2, Limit: 5 * time.Minute}.Eventually(r.t, "the backlog", func() bool {
		return written() >= int(min(part, 0.995)*float64(r.backlog))
	}) // merged batches share a header
	return int(float64(written()-before) / time.Since(began).Seconds())
}

func TestRangesKeepToEachLimit(t *testing.T) {
	play := func(name string, f func(*bubble.T, *farRig)) {
		bubble.Sub(t, name, func(t *bubble.T) {
			r := newFarRig(t, 1, 16_000, 60e6)
			f(t, r)
			r.copies(1)
			require.LessOrEqual(t, r.held, r.memory+r.memory/8, "a reused buffer may be larger than asked for")
			require.Less(t, t.Net.Carried("test", "far"), r.backlog*11/10)
		})
	}
	play("memory", func(t *bubble.T, r *farRig) {
		r.memory = 8 << 20
		r.start()
		r.copies(0.2)
		require.Greater(t, r.copies(0.9), 6*oneConnection)
	})
	play("bytes per second", func(t *bubble.T, r *farRig) {
		const rate = 4e6
		r.start()
		r.eng.workers.Limit.Set(ratelimit.Rates{CaughtUp: rate, All: rate}, time.Now())
		r.copies(0.3)
		require.InEpsilon(t, rate, r.copies(0.9), 0.1)
	})
	play("connections", func(t *bubble.T, r *farRig) {
		r.src.mostOpen = 14
		r.start()
		r.copies(0.4)
		r.open = 0
		require.Greater(t, r.copies(0.9), 3*oneConnection)
		require.Less(t, r.open, r.src.mostOpen-2)
	})
	play("a quota", func(t *bubble.T, r *farRig) {
		r.start()
		r.copies(0.2)
		r.src.with("t", 0, func(*fakeLog) { r.src.sessions.throttle = true })
		time.Sleep(2 * time.Second)
		require.Less(t, t.Net.Connections("far", "test"), 6)
		r.src.with("t", 0, func(*fakeLog) { r.src.sessions.throttle = false })
	})
	play("a tuned source", func(t *bubble.T, r *farRig) {
		r.src.moveAway(t, simnet.Link{})
		r.start()
		r.copies(0.1)
		require.Greater(t, r.copies(1), 16*oneConnection)
		require.Less(t, r.open, 5)
		require.Zero(t, r.window)
	})
	play("bandwidth", func(t *bubble.T, r *farRig) {
		const rate = 5e6
		r.src.moveAway(t, simnet.Link{Window: tcpwindow.Stock, Rate: rate, Shared: true})
		r.start()
		r.copies(0.2)
		require.Greater(t, r.copies(1), int(rate*0.8))
		require.Zero(t, r.window)
	})
}

// Written one by one, these batches would get 6.4 MB/s.
func TestRangesOfOneBatchAreMergedForASlowDestination(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newFarRig(t, 1, 128_000, 100e6)
		t.Net.SetLink("test", "zone", simnet.Link{Delay: 20 * time.Millisecond})
		r.dst.dial = t.Net.Host("zone", "writer").DialContext
		r.start()
		r.copies(0.3)
		require.Greater(t, r.copies(0.9), 20_000_000)
	})
}

const rangeSeeds = 8

func TestRandomRanges(t *testing.T) { eachSeed(t, 0, rangeSeeds, randomRanges) }

// shaken is a source's log that is written, cleaned and truncated while it is read in ranges.
type shaken struct {
	*rand.Rand
	txns    bool
	cleaned map[string]int64 // the offsets of the records that the cleaner has removed, which the copy may have
}

// write gives each epoch another timestamp, so records at the same offset differ.
func (s shaken) write(l *fakeLog, bytes int) {
	most, open := []int{4, 4, 20, 60, 200}[s.IntN(5)], l.indexTxns()
	end := func(pid int64) {
		l.append(batchtest.Batch{Base: l.end(), N: 1, Epoch: l.epoch, PID: pid, Control: true, Abort: s.IntN(3) == 0}.Bytes())
		delete(open, pid)
	}
	for bytes > 0 {
		b := batchtest.Batch{
			Base:  l.end(),
			N:     1 + s.IntN(most),
			Epoch: l.epoch,
			Pad:   farRecord,
			MaxTS: 1 + int64(l.epoch),
			Holes: s.IntN(20) == 0,
		}
		if pid := s.Int64N(4); s.txns && pid > 0 {
			b.PID = pid
			b.Txn = true
			open[pid] = 0
		}
		l.append(b.Bytes())
		bytes -= b.N * farRecord
		if b.Txn && s.IntN(8) == 0 {
			end(b.PID)
		}
	}
	for pid := range int64(4) {
		if _, ok := open[pid]; ok {
			end(pid)
		}
	}
	l.indexTxns()
}

func (s shaken) clean(t testing.TB, l *fakeLog) {
	below := s.Int64N(l.end())
	l.batches = slices.DeleteFunc(slices.Clone(l.batches), func(b protocol.Batch) bool {
		if b.NextOffset() > below || b.IsTransactional() || s.IntN(3) == 0 {
			return false
		}
		for _, record := range recordTexts([]string{text(t, b)}, 0) {
			s.cleaned[record] = b.BaseOffset()
		}
		return true
	})
}

// cut is an unclean election whose leader has the log to about the mirror's position.
func (s shaken) cut(l *fakeLog, position int64) {
	had := slices.Clone(l.batches)
	l.truncate(max(position-500+s.Int64N(1500), l.batches[0].NextOffset()))
	for record, offset := range s.cleaned {
		if offset >= l.end() {
			delete(s.cleaned, record)
		}
	}
	// A transaction whose marker is lost ends as it did before. No reader could follow otherwise.
	open := l.indexTxns()
	for _, m := range had[len(l.batches):] {
		if _, ok := open[m.ProducerID()]; ok && m.IsControl() {
			l.land(slices.Clone(m))
			delete(open, m.ProducerID())
		}
	}
	s.write(l, 16e6)
}

// randomRanges lets each fault fall while ranges are under way.
func randomRanges(tb testing.TB, seed uint64) {
	t := tb.(*bubble.T)
	s := shaken{rand.New(rand.NewPCG(seed, 9)), seed%2 == 0, map[string]int64{}}
	a, b, _ := txnSites(t)
	a.phys.moveAway(t, simnet.Link{Window: tcpwindow.Stock})
	b.unclean.Store(true)
	b.compact, b.memory = seed%4 > 1, 8<<20<<s.IntN(2)
	ahead := 0
	a.phys.onFetch = func(q *kmsg.FetchRequest) {
		if p := q.Topics; len(p) > 0 && p[0].Partitions[0].LastFetchedEpoch < 0 && p[0].Partitions[0].FetchOffset > 0 {
			ahead++
		}
	}
	change := func(f func(*fakeLog)) { a.phys.with("t", 0, f) }
	change(func(l *fakeLog) { s.write(l, 8e6) })
	b.mirrors(a)
	for range 3 {
		change(func(l *fakeLog) {
			s.write(l, 16e6)
			l.epoch, ahead = l.epoch+1, 0
		})
		b.meta()
		eventually(t, "ranges", func() (some bool) {
			change(func(*fakeLog) { some = ahead > 3 })
			return some
		})
		time.Sleep(time.Duration(s.IntN(600)) * time.Millisecond)
		position := b.eng.Partition("t", 0).pipe.Snapshot().FetchedEnd
		switch s.IntN(8) {
		case 0:
			change(func(l *fakeLog) { l.epoch++; s.cut(l, position) })
		case 1, 2: // a source that is a mirror itself may name an epoch before it truncates its log, so no request is fenced
			change(func(l *fakeLog) { s.cut(l, position) })
		case 3:
			a.phys.dropConns()
		case 4:
			b.elect()
		case 5:
			b.run()
		}
		if b.compact && s.IntN(2) == 0 {
			change(func(l *fakeLog) { s.clean(t, l) })
		}
		time.Sleep(time.Duration(s.IntN(1500)) * time.Millisecond)
	}
	s.awaitSame(t, a, b)
}

// Nothing fences these requests, and batches of one size leave no gap whose request could name the last epoch.
func TestARangeOfAnotherLogIsDiscardedM33(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b, _ := txnSites(t)
		a.phys.moveAway(t, simnet.Link{Window: tcpwindow.Stock})
		b.unclean.Store(true)
		b.memory = 8 << 20
		fill := func(l *fakeLog) {
			for l.end() < 8000 {
				l.append(batchtest.Batch{Base: l.end(), N: 4, Epoch: l.epoch, Pad: farRecord, MaxTS: 1 + int64(l.epoch)}.Bytes())
			}
		}
		a.phys.with("t", 0, func(l *fakeLog) { fill(l); l.epoch++ })
		b.mirrors(a)
		eventually(t, "ranges", func() bool { return b.eng.Partition("t", 0).Status().Position > 2000 })
		a.phys.with("t", 0, func(l *fakeLog) { l.truncate(1500); fill(l) })
		shaken{}.awaitSame(t, a, b)
	})
}

func (s shaken) awaitSame(t *bubble.T, a, b *site) {
	await.Poll{Every: time.Second, Limit: 10 * time.Minute}.Eventually(t, "the whole log", func() bool {
		b.meta()
		return b.rec().State == epoch.StateMirroring && b.rec().Shadow == nil && b.eng.Partition("t", 0).Status().Position == a.end()
	})
	want := a.records()
	got := slices.DeleteFunc(b.records(), func(record string) bool { _, gone := s.cleaned[record]; return gone })
	for i := range min(len(want), len(got)) {
		require.True(t, want[i] == got[i], "the source has %.30s, and the copy %.30s", want[i], got[i])
	}
	require.Equal(t, len(want), len(got))
}

// The time in which a Fetch waits for records must not pass for a small TCP window.
func TestLiveRecordsOfADistantSourceComeInOneResponse(t *testing.T) {
	for _, batch := range []int{70_000, 250_000} {
		bubble.Sub(t, strconv.Itoa(batch), func(t *bubble.T) {
			const parts = 48 // three for each fetcher
			r := newFarRig(t, parts, 0, 0)
			r.src.moveAway(t, simnet.Link{})
			r.tuning.FetchWaitMax = 5 * time.Second
			r.start()
			r.eng.workers.SetFar(1, true)
			for burst := range 4 {
				time.Sleep(8 * time.Second)
				r.src.with("t", 0, func(*fakeLog) {
					for p := range int32(parts) {
						l := r.src.log("t", p)
						b := batchtest.Batch{Base: l.end(), N: batch / farRecord, Pad: farRecord}.Bytes()
						l.append(b)
						r.backlog += len(b)
					}
				})
				began := time.Now()
				r.copies(1)
				if burst > 0 { // The first burst finds the one connection of a mirror at rest.
					require.Less(t, time.Since(began), 2*farTrip)
				}
			}
		})
	}
}
