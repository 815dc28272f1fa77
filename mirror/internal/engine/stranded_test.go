package engine

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// strand lets the destination confirm offsets 1 to 4 under two leader epochs that nobody has seen, and loses the source.
func strand(t testing.TB, compacted bool) (a, b *site) {
	a, b, _ = txnSites(t)
	a.compact, b.compact = compacted, compacted
	a.play(".")
	b.mirrors(a)
	b.holdsAll()
	for n := int64(1); n <= 4; n++ {
		if n%2 == 1 {
			b.phys.with("t", 0, func(l *fakeLog) { l.epoch++ })
		}
		a.play(".")
		eventually(t, "the batch to be confirmed", func() bool {
			return b.partition(func(p *Partition) bool { return p.syncState().Tail.Position == n+1 })
		})
	}
	a.cutOff()
	return a, b
}

func TestH31ConfirmedUnderANewEpoch(t *testing.T) {
	for name, meanwhile := range map[string]func(b *site){
		"a recovery":  func(b *site) { b.meta(); b.reads(0, 1, 2, 3, 4) },
		"a new owner": func(b *site) { b.run(); b.reads(0, 1, 2, 3, 4) },
		"a pause":     func(b *site) { b.want(epoch.StatePaused); b.is(epoch.StatePaused); b.meta() },
		"a failed ledger write": func(b *site) {
			puts := 0
			b.store.hook(func(*ledger.PartitionState) error {
				puts++
				if puts == 2 { // the copy is written by then
					return errors.New("no")
				}
				return nil
			})
			b.meta()
			b.reads(0, 1, 2, 3, 4)
		},
	} {
		for _, compacted := range []bool{false, true} {
			t.Run(fmt.Sprint(name, " ", compacted), func(t *testing.T) {
				bubble.Test(t, func(t *bubble.T) {
					a, b := strand(t, compacted)
					meanwhile(b)
					b.want(epoch.StateStopped)
					b.is(epoch.StateStopped)
					require.Equal(t, a.records(), b.records())
					require.EqualValues(t, 5, b.rec().Left.Offset)
				})
			})
		}
	}
}

// Readers have been taken over the marker. A log that ended before it would give its offset to a record that they skip.
func TestH31TheLastMarkerOutlastsTheCopy(t *testing.T) {
	copied := func(b *site) { b.meta(); b.reads(0, 1, 2) }
	for name, meanwhile := range map[string]func(b *site){
		"a recovery":                 copied,
		"a stop":                     func(b *site) { b.want(epoch.StatePaused); b.is(epoch.StatePaused); b.meta() },
		"a new owner":                func(b *site) { b.run(); b.reads(0, 1, 2) },
		"a new owner after the copy": func(b *site) { copied(b); b.run(); time.Sleep(time.Second) },
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				a, b, _ := txnSites(t)
				a.play(".")
				b.mirrors(a)
				b.holdsAll()
				b.phys.with("t", 0, func(l *fakeLog) { l.epoch++ })
				a.play("x x x+")
				eventually(t, "the marker to be passed", func() bool {
					return b.partition(func(p *Partition) bool { return p.syncState().Tail.Position == 4 })
				})
				b.store.checkpoint(b.eng.Checkpoints()[0])
				a.cutOff()
				meanwhile(b)
				b.want(epoch.StateStopped)
				b.is(epoch.StateStopped)
				require.Equal(t, a.records(), b.records())
				require.EqualValues(t, 4, b.rec().Left.Offset)
			})
		})
	}
}

func TestH31SmallBatchesAreKeptAsOne(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		_, b := strand(t, false)
		b.meta()
		b.reads(0, 1, 2, 3, 4)
		shown, _ := b.visible()
		require.Len(t, shown, 2)
	})
}

func TestH31RefusedCopiesUseOneGeneration(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		_, b := strand(t, false)
		before := b.rec().Log.LastGen
		b.phys.hook(func(partkey.Key, *fakeLog, protocol.Batch) (int16, bool) { return kerr.NotEnoughReplicas.Code, true })
		b.meta()
		time.Sleep(time.Minute)
		b.phys.hook(nil)
		b.reads(0, 1, 2, 3, 4)
		require.Equal(t, before+1, b.rec().Log.LastGen)
	})
}
