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

// A wave mostly works like another mirror of the same source, and shares the listeners of the mirror that it is part of. This file handles
// the two differences. A wave's front is added and removed as the configuration changes. And a wave's switch state begins as a copy of the
// mirror's switch state.

// frontLayout is an immutable snapshot of this instance's fronts, one for each mirror and wave. It also has the waves' definitions, which
// assign the clients of a shared listener to these fronts.
type frontLayout struct {
	fronts     map[string]switchover.Front // by the name of the mirror or wave
	selections map[string]*waves.Selection // by the name of the mirror or wave
	replaced   chan struct{}               // closed when a new layout replaces this one
}

// LayoutChanged returns a channel that is closed when the fronts or the waves change.
func (s *Service) LayoutChanged() <-chan struct{} { return s.layout.Load().replaced }

// AllFronts returns this instance's fronts, by the name of the mirror or wave. The caller must not change the map.
func (s *Service) AllFronts() map[string]switchover.Front { return s.Forward().layout.Load().fronts }

// Front returns this instance's front for a mirror or wave, or nil if there is none.
func (s *Service) Front(mirror string) switchover.Front { return s.AllFronts()[mirror] }

// Selection returns the waves' definitions that are in effect for a mirror, or for a wave's mirror. It returns nil for a name that this
// instance doesn't know.
func (s *Service) Selection(name string) *waves.Selection { return s.layout.Load().selections[name] }

// IsWave reports whether name is one of the waves that are currently in effect.
func (s *Service) IsWave(name string) bool {
	sel := s.Selection(name)
	return sel != nil && sel.Mirror() != name
}

// updateLayout puts the configured waves into effect. It postpones a change while any switch is under way. Otherwise a client could be
// reassigned to another front during the switch, and neither front would make its requests wait. The caller must hold s.rulesMu.
func (s *Service) updateLayout() {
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
	next := &frontLayout{maps.Clone(s.o.Fronts), wanted, make(chan struct{})}
	for _, mirror := range slices.Collect(maps.Keys(next.fronts)) {
		if sel := wanted[mirror]; sel != nil {
			maps.Copy(next.fronts, s.o.Split(sel))
		}
	}
	s.layout.Store(next)
	close(was.replaced)
}

// InitWave stores a new wave in the ledger, with a copy of its mirror's switch state.
func (s *Service) InitWave(ctx context.Context, wave, mirror string) error {
	own := s.State(wave)
	mirrorState := s.State(mirror)
	if !mirrorState.Settled() {
		return fmt.Errorf("mirror %s is being switched", mirror)
	}
	if err := s.TxnNotes(mirror).CopyTo(ctx, s.TxnNotes(wave), mirrorState.Side); err != nil {
		return err
	}
	// Each cluster's ledger numbers its switch states (Seq), and stores the last number that it has read from the other ledger (LeaderSeq).
	// If this ledger was created anew, the other ledger may already have a state for the wave, with a lower Seq than the LeaderSeq copied
	// from the mirror. The other ledger would then seem to have lost data, and would no longer be updated for any switch. So limit
	// LeaderSeq to that Seq.
	if other := s.Cluster.Other(); s.HasOwnState(wave, other) && s.States(wave).ClientsPer(other) == other {
		mirrorState.LeaderSeq = min(mirrorState.LeaderSeq, s.Stored(wave, other).Seq)
	}
	if next, differs := waves.Inherit(own.Switch, mirrorState.Switch); differs {
		if err := s.Store(ctx, wave, ledger.Switch{Switch: next, By: mirrorState.By}); err != nil {
			return err
		}
	}
	return s.Writer.PutNotes(ctx, wavenote.WaveNote.New(wave, wavenote.Wave{Of: mirror}))
}

// isRemovedWave reports whether a wave still exists in the ledger, but can be dissolved. Two conditions must hold. No instance is
// configured with the wave any more. And the wave's clients are on the same cluster as the mirror's clients, so that the wave's topics can
// be reassigned to the mirror.
func (s *Service) isRemovedWave(wave string) bool {
	mirror := wavenote.MirrorOf(s.View, wave)
	sel := s.Selection(mirror)
	switch {
	case mirror == wave:
		// MirrorOf returns the mirror for a wave, and any other name unchanged. So this name is not a wave.
		return false
	case sel == nil:
		// This instance doesn't know the wave's mirror, and so doesn't know the mirror's waves either.
		return false
	case s.Selection(wave) != nil:
		// This instance's configuration still has the wave.
		return false
	case len(wavenote.InstancesWithOtherWaves(s.View, sel, time.Now())) > 0:
		// Another running instance is configured with different waves, and may still run this one.
		return false
	}
	// The mirror can take the wave's topics back only while the clients of both are on the same cluster, and neither is being switched.
	return wavenote.CanReassign(s.View, wave, mirror)
}

// retireRemovedWaves deletes from the ledger the waves that no instance is configured with any more. It deletes a wave only after the
// wave's mirror has taken over all of the wave's partitions.
func (s *Service) retireRemovedWaves(ctx context.Context) error {
	view := s.View
	for _, wave := range view.SwitchedMirrors() {
		if !s.isRemovedWave(wave) {
			continue
		}
		mirror := wavenote.MirrorOf(view, wave)
		next := s.State(mirror)
		own := s.State(wave)
		left := len(s.Partitions(wave)) > 0

		// next and own are the switch states of the mirror and of the wave. Raise is what a front adds to the leader epochs. The wave's
		// clients would ignore metadata with lower epochs than they have seen, so the mirror must add at least as much (W11).
		raisesLess := next.Raise < own.Raise
		// Each switch state has a sequence number (Seq). When a switch fails a partition over, the partition stores that number, and
		// accepts writes only while its mirror's or wave's Seq is at least as high. The wave's remaining partitions are about to be handed
		// over to the mirror. They would become read-only if the mirror's Seq were lower than the wave's.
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

// checkSameWaves returns an error unless this instance has the same definition of the waves as the instance that drives the mirror's
// switch.
func (s *Service) checkSameWaves(mirror string) error {
	sel := s.Selection(mirror)
	if sel == nil {
		sel = s.Selection(wavenote.MirrorOf(s.View, mirror))
	}
	if sel != nil && sel.Digest() != s.MoveSet(mirror).Selection {
		return errors.New("it has other waves in its file")
	}
	return nil
}

// SwitchesJoined returns the mirrors and waves in whose switches this instance takes part.
func (s *Service) SwitchesJoined() []string {
	l := s.layout.Load()
	names := slices.AppendSeq(s.View.SwitchedMirrors(), maps.Keys(l.fronts))
	for name := range l.selections {
		if s.IsWave(name) {
			names = append(names, name)
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(names)))
}
