package engine

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// unholdable is a cleaner whose Hold always fails.
type unholdable struct {
	noCleaner
	err error
}

func (c unholdable) Hold(context.Context, string) error { return c.err }

// The cleaner may run after any write of the copy, so each must hold only latest values. The owner changes in between.
func TestH1FailoverWithoutHoldingTheCleaner(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		for _, why := range []error{ErrCannotSuspendCleaner, ErrCleanerContested} {
			a, b := newSite(t, "A"), newSite(t, "B")
			b.compact, b.cleaner = true, unholdable{err: why}
			b.unclean.Store(true)                 // batches stay apart
			for _, n := range []int{4, 2, 3, 1} { // a batch has the keys k0, k1 and so on, and each value names its offset
				a.write(n)
			}
			b.mirrors(a)
			eventually(t, "all of it", func() bool { return b.part().Tail().Position == 10 })
			b.phys.with("t", 0, func(l *fakeLog) { l.land(ofAnOwnerBefore(10, 1)) })
			a.phys.close()
			pairs := func(batches ...protocol.Batch) (out []string) {
				for _, x := range batches {
					err := protocol.Records(x, func(r protocol.RecordView) bool {
						out = append(out, fmt.Sprintf("%s=%s@%d", r.Key, r.Value, x.BaseOffset()+int64(r.OffsetDelta)))
						return true
					})
					if err != nil {
						return []string{err.Error()}
					}
				}
				return out
			}
			written, halfway := make(chan int32, 100), make(chan struct{})
			b.phys.hook(func(_ partkey.Key, _ *fakeLog, x protocol.Batch) (int16, bool) {
				s, _ := x.ReadStamp()
				if s.Flags&epoch.FlagHidden == 0 && len(written) == 1 {
					select {
					case <-halfway:
					default:
						close(halfway)
						return kerr.NotEnoughReplicas.Code, true
					}
				}
				if s.Flags&epoch.FlagHidden == 0 {
					written <- x.NumRecords()
				}
				return 0, false
			})
			b.want(epoch.StateStopped)
			<-halfway
			b.run()
			b.is(epoch.StateStopped)
			shown, _ := b.visible()
			require.Equal(t, []string{"k3=v3@3", "k1=v7@7", "k2=v8@8", "k0=v9@9"}, pairs(shown...), why)
			require.Empty(t, b.deadBehind())
			require.EqualValues(t, 10, b.rec().Log.Open().VStart)
			require.EqualValues(t, 1, <-written, "k3 alone of the first batch")
		}
	})
}

// M17: the proxy lets a topic become compacted only if it knows that no hidden record follows the visible ones.
func TestAFailoverNotesWhereTheVisibleRecordsEnd(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b := newSite(t, "A"), newSite(t, "B")
		a.write(3)
		b.mirrors(a)
		b.shows(offsets(0, 3, 0))
		b.phys.with("t", 0, func(l *fakeLog) { l.land(ofAnOwnerBefore(3, 2)) })
		spans := b.stopped().Log.Spans
		require.EqualValues(t, 3, spans[0].PEnd)
		require.EqualValues(t, 5, spans[1].PStart)
		require.Equal(t, offsets(0, 3, 0), b.dump())
	})
}

// clean does what Kafka's cleaner may do at any moment: of each key it keeps the physically last record.
func (l *fakeLog) clean(t testing.TB) {
	rec, seen := protocol.NewRecoder(protocol.DefaultMaxOut), map[string]bool{}
	for i, b := range slices.Backward(l.batches) {
		thin, err := rec.Thin(b, func(r protocol.RecordView) bool { return !seen[string(r.Key)] })
		err = errors.Join(err, rec.Records(b, func(r protocol.RecordView) bool { seen[string(r.Key)] = true; return true }))
		if err != nil {
			t.Error(err)
		}
		l.batches[i] = thin
	}
	l.batches = slices.DeleteFunc(l.batches, func(b protocol.Batch) bool { return b == nil })
}

// The cleaner can't be held, and has removed the originals of all that was copied when a late write starts the copy over.
func TestH1ACopyThatStartsOverLosesNoKey(t *testing.T) {
	for name, late := range map[string]func(first protocol.Batch) protocol.Batch{
		"the copy's own write":     slices.Clone[protocol.Batch],
		"a write of another shape": func(protocol.Batch) protocol.Batch { return ofAnOwnerBefore(0, 4) },
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				a, b := newSite(t, "A"), newSite(t, "B")
				b.compact, b.cleaner = true, unholdable{err: ErrCannotSuspendCleaner}
				b.unclean.Store(true) // batches stay apart
				for _, n := range []int{4, 2, 3, 1} {
					a.write(n)
				}
				b.mirrors(a)
				eventually(t, "all of it", func() bool { return b.part().Tail().Position == 10 })
				b.phys.with("t", 0, func(l *fakeLog) { l.land(ofAnOwnerBefore(10, 1)) })
				a.phys.close()
				var copied []protocol.Batch
				b.phys.hook(func(_ partkey.Key, l *fakeLog, x protocol.Batch) (int16, bool) {
					if s, _ := x.ReadStamp(); s.Flags&epoch.FlagHidden != 0 {
						return 0, false
					}
					copied = append(copied, slices.Clone(x))
					if len(copied) == 3 {
						l.land(slices.Clone(x))
						l.clean(t)
						l.land(late(copied[0]))
						return kerr.RequestTimedOut.Code, true
					}
					if len(copied) > 3 && name == "the copy's own write" {
						l.clean(t)
					}
					return 0, false
				})
				b.stopped()
				var got []string
				shown, _ := b.visible()
				for _, x := range shown {
					require.NoError(t, protocol.Records(x, func(r protocol.RecordView) bool {
						got = append(got, fmt.Sprintf("%s=%s@%d", r.Key, r.Value, x.BaseOffset()+int64(r.OffsetDelta)))
						return true
					}))
				}
				require.Equal(t, []string{"k3=v3@3", "k1=v7@7", "k2=v8@8", "k0=v9@9"}, got)
				require.EqualValues(t, 10, b.rec().Log.Open().VStart)
			})
		})
	}
}
