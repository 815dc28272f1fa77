package engine

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/mirror/internal/failover"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
)

// switchStop orders the failover of a switch, and releases it as package failover does.
func (s *site) switchStop() {
	s.command(ledger.Command{Desired: epoch.StateStopped, CatchUp: true, By: ledger.SwitchOrigin(2)})
	s.release()
}

func (s *site) release() {
	p := s.eng.Partition("t", 0)
	p.SetSourceEnd(&failover.SourceEnds{At: time.Now(), High: map[partkey.Key]int64{p.Key(): s.src.end()}})
	p.SetPermit(failover.Permit{Seq: s.part().Command.Seq, Released: true, SourceResponded: true})
}

func statesOf(records []*ledger.PartitionState) (states []ledger.State) {
	for _, r := range records {
		states = append(states, r.State)
	}
	return states
}

// Each case is played twice. The fast path must end in the same ledger entry as an operator's failover.
func TestW26ACleanFailoverIsLikeAnyOther(t *testing.T) {
	one := []ledger.State{epoch.StateStopped}
	two := []ledger.State{epoch.StateStopping, epoch.StateStopped}
	onLog := func(f func(*fakeLog)) func(a, b *site) { return func(_, b *site) { b.phys.with("t", 0, f) } }
	for name, c := range map[string]struct {
		compact       bool
		before, after func(a, b *site) // a pause
		writes        []ledger.State
	}{
		"quiet":       {writes: one},
		"compacted":   {compact: true, writes: one},
		"a new owner": {before: func(_, b *site) { b.run() }, writes: one},
		"after a failback": {writes: one, before: func(a, b *site) {
			b.stopped()
			b.want(epoch.StateMirroring)
			b.is(epoch.StateMirroring)
		}},
		"busy":                      {after: func(a, b *site) { a.write(1); b.shows("0(0) 1(0) 2(0) 3(0)") }, writes: one},
		"somebody else has written": {after: onLog(func(l *fakeLog) { l.land(rawBatch{n: 1}.bytes()) }), writes: two},
		"a write is landing": {
			after:  onLog(func(l *fakeLog) { l.land(rawBatch{n: 1}.bytes()); l.lagging, l.lso = 1, 3 }),
			writes: two,
		},
		"the tail is lost": {after: onLog(func(l *fakeLog) { l.truncate(0) }), writes: two},
	} {
		bubble.Sub(t, name, func(t *bubble.T) {
			play := func(switched bool) *ledger.PartitionState {
				a, b := newSite(t, "A"), newSite(t, "B")
				b.compact = c.compact
				a.write(2)
				a.write(1)
				b.mirrors(a)
				b.shows("0(0) 1(0) 2(0)")
				if c.before != nil {
					c.before(a, b)
				}
				time.Sleep(2 * time.Second)
				if c.after != nil {
					c.after(a, b)
					time.Sleep(10 * time.Millisecond) // for the response to a write
				}
				if !switched {
					return b.stopped()
				}
				earlier := len(b.store.written())
				b.switchStop()
				b.is(epoch.StateStopped)
				require.Equal(t, c.writes, statesOf(b.store.written()[earlier:]))
				return b.rec()
			}
			want, got := play(false), play(true)
			require.Equal(t, want.Log, got.Log)
			require.Equal(t, []any{
				want.Desired, want.CommandSeq, want.Checked, want.Pairs[0].LME, want.Pairs[0].LMO, want.Left.Offset, want.Left.Timestamp,
			},
				[]any{got.Desired, got.CommandSeq, got.Checked, got.Pairs[0].LME, got.Pairs[0].LMO, got.Left.Offset, got.Left.Timestamp})
		})
	}
}

func TestW26ADrainedWindowIsClean(t *testing.T) {
	for script, clean := range map[string]bool{
		"a a+":          true,
		"a b a+ b":      false,
		"a b a+ b b+":   true,
		". a b a- b+ .": true,
		"a a+ b b-":     true,
		"a a+ b":        false,
		overlap:         false,
	} {
		bubble.Sub(t, script, func(t *bubble.T) {
			play := func(switched bool) *site {
				a, b, _ := txnSites(t)
				a.play(script)
				b.mirrors(a)
				b.holdsAll()
				time.Sleep(2 * time.Second)
				require.True(t, b.partition(func(p *Partition) bool { return p.syncState().TxnBuffer.Open }))
				if !switched {
					b.stopped()
					return b
				}
				b.switchStop()
				b.is(epoch.StateStopped)
				require.Equal(t, clean, !slices.Contains(statesOf(b.store.written()), epoch.StateStopping))
				return b
			}
			want, got := play(false), play(true)
			require.Equal(t, want.records(), got.records())
			x, y := want.rec(), got.rec()
			require.Equal(t, []any{x.Log, x.Pairs[0].LMO, x.Pairs[0].Unsettled, x.Left.Offset, x.Left.Open, x.Left.Part},
				[]any{y.Log, y.Pairs[0].LMO, y.Pairs[0].Unsettled, y.Left.Offset, y.Left.Open, y.Left.Part})
		})
	}
}

// The groups' last sync is the last step before the one write.
func TestW26AFailoverThatTheLedgerDoesNotKnow(t *testing.T) {
	for name, goOn := range map[string]func(a, b *site, synced func()){
		"its owner dies": func(a, b *site, synced func()) {
			b.stop()
			synced()
			b.run()
			a.write(1)
			b.shows("0(0) 1(0) 2(0)") // the command holds it back again
			time.Sleep(time.Second)
			b.release()
			b.is(epoch.StateStopped)
			require.EqualValues(b.t, 3, b.rec().Left.Offset)
		},
		"the switch is given up": func(a, b *site, synced func()) {
			b.store.mu.Lock()
			p := *b.store.parts[partkey.Of("t", 0)]
			p.Command = &ledger.Command{
				Mirror:  "m",
				Topic:   "t",
				Desired: epoch.StateMirroring,
				Seq:     p.Command.Seq + 1,
				By:      ledger.SwitchOrigin(3),
			}
			b.store.parts[partkey.Of("t", 0)] = &p
			b.store.mu.Unlock()
			synced()
			b.comesTo(func() error {
				if r := b.rec(); r.CommandSeq < p.Command.Seq || r.State != epoch.StateMirroring {
					return errors.New(string(r.State))
				}
				return nil
			})
			a.write(1)
			b.shows("0(0) 1(0) 2(0)")
		},
		"the write gets no answer": func(_, b *site, synced func()) {
			b.store.hook(func(*ledger.PartitionState) error { b.store.hook(nil); return ledger.ErrUnknownOutcome })
			synced()
			eventually(b.t, "the owner knows of the stop", func() bool {
				p := b.eng.Partition("t", 0)
				return p.Status().State == epoch.StateStopped && !p.Stopping()
			})
			require.EqualValues(b.t, 2, b.rec().Left.Offset)
			require.Equal(b.t, "0(0) 1(0)", b.dump())
		},
		"the leader changes": func(_, b *site, synced func()) {
			b.elect()
			synced()
			b.is(epoch.StateStopped)
			require.EqualValues(b.t, 1, b.rec().Checked)
			require.Contains(b.t, statesOf(b.store.written()), epoch.StateStopping)
		},
	} {
		bubble.Sub(t, name, func(t *bubble.T) {
			a, b := newSite(t, "A"), newSite(t, "B")
			syncing, synced := make(chan struct{}, 9), make(chan struct{})
			b.lastGroups = func(ctx context.Context, _ partkey.Key, _ groups.Bounds) error {
				syncing <- struct{}{}
				select {
				case <-synced:
				case <-ctx.Done():
				}
				return nil
			}
			a.write(2)
			b.mirrors(a)
			b.shows("0(0) 1(0)")
			time.Sleep(time.Second)
			b.switchStop()
			<-syncing
			require.Equal(t, epoch.StateMirroring, b.rec().State)
			require.True(t, b.eng.Partition("t", 0).Stopping())
			goOn(a, b, func() { close(synced) })
		})
	}
}
