package routing

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
)

// A wave is a sibling of the mirror that it is cut out of, whose listeners it shares. This file has what differs: its front comes
// and goes with the configuration, and its switch begins as a copy of that mirror's.

// layout is this instance's fronts, and the selections by which they share listeners. It is immutable.
type layout struct {
	fronts     map[string]switchover.Front // by mirror or wave
	selections map[string]*waves.Selection // likewise
	replaced   chan struct{}               // closed then
}

// Arranged returns a channel that is closed when the fronts or the waves change.
func (s *Service) Arranged() <-chan struct{} { return s.layout.Load().replaced }

// AllFronts returns this instance's fronts by mirror or wave. The caller must not change them.
func (s *Service) AllFronts() map[string]switchover.Front { return s.Forward().layout.Load().fronts }

// Front returns one of them, or nil.
func (s *Service) Front(mirror string) switchover.Front { return s.AllFronts()[mirror] }

// Selection returns the one in effect for a mirror or a wave. It is nil for a name that this instance doesn't know.
func (s *Service) Selection(name string) *waves.Selection { return s.layout.Load().selections[name] }

// IsWave reports whether a name is that of a wave in effect.
func (s *Service) IsWave(name string) bool {
	sel := s.Selection(name)
	return sel != nil && sel.Mirror() != name
}

// arrange puts the configured selections into effect. A change waits for the end of any attempt, because a client that changed
// its front meanwhile could get past both fences. The caller holds s.ruling.
func (s *Service) arrange() {
	mirrors := s.Mirrors()
	was := s.layout.Load()
	wanted := map[string]*waves.Selection{}
	for name, m := range mirrors {
		if m.Waves != nil {
			wanted[name] = m.Waves
		}
	}
	if maps.EqualFunc(was.selections, wanted, func(a, b *waves.Selection) bool { return a.Digest() == b.Digest() }) || mirrors == nil {
		return
	}
	for _, name := range slices.AppendSeq(slices.Collect(maps.Keys(wanted)), maps.Keys(was.selections)) {
		if was.selections != nil && !s.EffectiveState(name).Settled() {
			return
		}
	}
	next := &layout{maps.Clone(s.o.Fronts), wanted, make(chan struct{})}
	for _, mirror := range slices.Collect(maps.Keys(next.fronts)) {
		if sel := wanted[mirror]; sel != nil {
			maps.Copy(next.fronts, s.o.Split(sel))
		}
	}
	s.layout.Store(next)
	close(was.replaced)
}

// CutOut gives a new wave the state of its mirror.
func (s *Service) CutOut(ctx context.Context, wave, mirror string) error {
	own := s.State(wave)
	whole := s.State(mirror)
	if !whole.Settled() {
		return fmt.Errorf("mirror %s is being switched", mirror)
	}
	if err := s.TxnNotes(mirror).CopyTo(ctx, s.TxnNotes(wave), whole.Side); err != nil {
		return err
	}
	// A ledger that was made anew meets a wave that has counted its own states in the other one. If it named a later state than
	// that has, the other ledger would pass for lost, and follow no switch any more.
	if other := s.Cluster.Other(); s.HasOwnState(wave, other) && s.States(wave).ClientsPer(other) == other {
		whole.LeaderSeq = min(whole.LeaderSeq, s.Stored(wave, other).Seq)
	}
	if next, differs := waves.Inherit(own.Switch, whole.Switch); differs {
		if err := s.Store(ctx, wave, ledger.Switch{Switch: next, By: whole.By}); err != nil {
			return err
		}
	}
	return s.Writer.PutNotes(ctx, wavenote.WaveNote.New(wave, wavenote.Wave{Of: mirror}))
}

// removed reports whether a name in the ledger is that of a wave which is in no instance's configuration any more, and whose clients are on
// the same cluster as its mirror's. The mirror can then take the wave's topics back.
func (s *Service) removed(wave string) bool {
	mirror := wavenote.Whole(s.View, wave)
	sel := s.Selection(mirror)
	switch {
	case mirror == wave:
		// Whole returns a wave's mirror, and any other name unchanged. So this is no wave.
		return false
	case sel == nil:
		// This instance doesn't know the wave's mirror, so it can't tell which waves that has.
		return false
	case s.Selection(wave) != nil:
		// This instance's configuration still has the wave.
		return false
	case len(wavenote.Dissenters(s.View, sel, time.Now())) > 0:
		// Another running instance is configured with different waves, and may still run this one.
		return false
	}
	// The mirror can take the wave's topics back only while both have their clients on one side, and neither is being switched.
	return wavenote.Together(s.View, wave, mirror)
}

// putBack ends the waves that no instance has any more, once their mirror has all that was theirs.
func (s *Service) putBack(ctx context.Context) error {
	view := s.View
	for _, wave := range view.SwitchedMirrors() {
		if !s.removed(wave) {
			continue
		}
		mirror := wavenote.Whole(view, wave)
		next := s.State(mirror)
		own := s.State(wave)
		left := len(s.Partitions(wave)) > 0

		// next and own are the switch states of the mirror and of the wave. Raise is what a front adds to the leader epochs. The wave's
		// clients would ignore metadata with lower epochs than they have seen, so the mirror must add at least as much (W11).
		raisesLess := next.Raise < own.Raise
		// A failed-over partition takes writes only if its switch's state number (Seq) has reached the one that ordered the failover. The
		// partitions that the wave has left to hand over would become read-only under a mirror with a lower number.
		stateBehind := left && next.Side == epoch.SideDestination && next.Seq < own.Seq
		if raisesLess || stateBehind {
			next.Seq++
			next.Raise = max(next.Raise, own.Raise)
			if next.Side == epoch.SideDestination {
				next.Seq = max(next.Seq, own.Seq)
			}
			if err := s.Store(ctx, mirror, next); err != nil {
				return err
			}
		}
		if left {
			continue
		}
		if err := s.Writer.PutNotes(ctx, wavenote.Tombstones(view, wave)...); err != nil {
			return err
		}
	}
	return nil
}

// agrees fails if this instance sorts the clients otherwise than the one that drives a mirror's attempt.
func (s *Service) agrees(mirror string) error {
	sel := s.Selection(mirror)
	if sel == nil {
		sel = s.Selection(wavenote.Whole(s.View, mirror))
	}
	if sel != nil && sel.Digest() != s.Along(mirror).Selection {
		return errors.New("it has other waves in its file")
	}
	return nil
}

// Joined returns the mirrors and waves in whose switches this instance takes part.
func (s *Service) Joined() []string {
	l := s.layout.Load()
	names := slices.AppendSeq(s.View.SwitchedMirrors(), maps.Keys(l.fronts))
	for name := range l.selections {
		if s.IsWave(name) {
			names = append(names, name)
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(names)))
}
