package engine

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
)

// gatedSites are a source with six records, and a site that has mirrored them and whose new log starts the test permits by hand.
func gatedSites(t testing.TB) (a, b *site) {
	a, b, _ = txnSites(t)
	b.lastGroups = func(context.Context, partkey.Key, groups.Bounds) error { return nil }
	a.play(". . . . . .")
	b.mirrors(a)
	b.reads(0, 1, 2, 3, 4, 5)
	return a, b
}

// purge appends records and deletes those below start, both before the next fetch.
func (s *site) purge(more int, start int64) {
	s.phys.with("t", 0, func(l *fakeLog) {
		for range more {
			l.append(rawBatch{base: l.end(), n: 1, epoch: l.epoch}.bytes())
		}
		l.start, l.batches, l.chain = start, l.batches[start-l.start:], l.chain.AdvanceStart(start)
		l.indexTxns()
	})
}

// holdsStart waits until the site asks for permission to advance its log start, and checks the log start that the site shows meanwhile.
func (s *site) holdsStart(next, shown int64) {
	s.t.Helper()
	eventually(s.t, "a start at the gate", func() bool {
		s.meta()
		b, why := s.eng.Partition("t", 0).GroupBounds()
		return why == 0 && b.NextStart == next
	})
	require.Equal(s.t, shown, s.rec().Log.Start)
}

func (s *site) startsAt(start int64) {
	s.t.Helper()
	eventually(s.t, "the start", func() bool { return s.rec().Log.Start == start })
}

func TestR9LogStartPassesTheGate(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b := gatedSites(t)
		a.purge(0, 3)
		b.holdsStart(3, 0)
		b.run() // a new owner
		a.play(".")
		b.reads(0, 1, 2, 3, 4, 5, 6)
		b.holdsStart(3, 0)
		b.eng.Partition("t", 0).PassStart(3)
		b.startsAt(3)

		a.purge(0, 5)
		b.holdsStart(5, 3)
		b.stopped()
		require.EqualValues(t, 3, b.rec().Log.Start, "a stop keeps what the gate holds")
	})
}

func TestLogStartThatPassesAtTheFailover(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b, _ := txnSites(t)
		b.lastGroups = func(_ context.Context, _ partkey.Key, final groups.Bounds) error {
			if final.WasFetching {
				b.eng.Partition("t", 0).PassStart(2)
			}
			return nil
		}
		a.play(". . .")
		b.mirrors(a)
		b.reads(0, 1, 2)
		b.stopped()
		require.EqualValues(t, 2, b.rec().Log.Start)
	})
}

// A log start that was permitted while the source's was ahead again takes effect only with the failover.
func TestNoGroupIsLeftBelowTheLogStartOfAFailover(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		a, b := gatedSites(t)
		var synced atomic.Int64
		b.lastGroups = func(_ context.Context, _ partkey.Key, final groups.Bounds) error {
			synced.Store(final.Start)
			return nil
		}
		b.run()
		b.reads(0, 1, 2, 3, 4, 5)
		a.purge(4, 8)
		b.holdsStart(8, 0)
		b.eng.Partition("t", 0).PassStart(7)
		b.stopped()
		require.EqualValues(t, 6, b.rec().Log.Start)
		require.EqualValues(t, 6, synced.Load(), "the last sync raises groups to that start")
	})
}

func TestR9OutOfRangeWaitsForTheGate(t *testing.T) {
	t.Parallel()
	for name, open := range map[string]func(*Partition){
		"it passes": func(p *Partition) { p.PassStart(8) },
		"it takes too long": func(p *Partition) {
			p.mu.Lock()
			defer p.mu.Unlock()
			p.overtakenAt = time.Now().Add(-groups.StuckLimit)
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				a, b := gatedSites(t)
				a.purge(4, 8)
				b.holdsStart(8, 0)
				b.reads(0, 1, 2, 3, 4, 5)
				open(b.eng.Partition("t", 0))
				b.reads(8, 9)
			})
		})
	}
}

// A failback has truncated records that both sides had, and the source has deleted them since, as Kafka Streams does.
func TestR9GateHearsOfAStartAboveARefill(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		a, b := gatedSites(t)
		b.stop()
		b.rec().Cut = &ledger.Truncation{From: 6, Same: 7, End: 7}
		a.purge(4, 8)
		b.run()
		b.holdsStart(8, 0)
		b.eng.Partition("t", 0).PassStart(8)
		b.reads(8, 9)
	})
}

// What waits behind an open transaction counts as output only when the next owner would find it.
func TestR9CountsNothingThatIsOnlyInMemory(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		a, b, _ := txnSites(t)
		a.play(". a . .")
		b.mirrors(a)
		b.holdsAll()
		b.reads(0)
		kept := func(want int64) {
			t.Helper()
			eventually(t, "the reach", func() bool { got, ok := b.eng.Partition("t", 0).DurableOffset(true); return ok && got == want })
		}
		kept(1)
		b.eng.Partition("t", 0).pipe.HandOver(t.Context())
		kept(4)
		a.cutOff()
		b.run()
		b.stopped()
		require.Equal(t, []int64{0, 2, 3}, b.offsets())
	})
}
