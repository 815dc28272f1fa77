package cutover

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/wavenote"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

// A wave is a sibling of the mirror that it is cut out of, whose listeners it shares. This file has what differs: its front comes
// and goes with the configuration, and its switch begins as a copy of that mirror's.

// layout is this instance's fronts, and the selections by which they share listeners. It is immutable.
type layout struct {
	fronts     map[string]Front            // by mirror or wave
	selections map[string]*waves.Selection // likewise
}

func (s *Service) front(mirror string) Front { return s.forward().layout.Load().fronts[mirror] }

// selection returns the one in effect for a mirror or a wave. It is nil for a name that this instance doesn't know.
func (s *Service) selection(name string) *waves.Selection { return s.layout.Load().selections[name] }

func (s *Service) isWave(name string) bool {
	sel := s.selection(name)
	return sel != nil && sel.Mirror() != name
}

// arrange puts the configured selections into effect. A change waits for the end of any attempt, because a client that changed
// its front meanwhile could get past both fences. The caller holds s.ruling.
func (s *Service) arrange() {
	s.mu.Lock()
	mirrors := s.mirrors
	s.mu.Unlock()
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
		if was.selections != nil && !s.where(name).Settled() {
			return
		}
	}
	next, arranged := &layout{maps.Clone(s.o.Fronts), wanted}, []chan struct{}{s.arranged}
	if s.pair != nil && s == s.forward() {
		next.fronts, arranged = map[string]Front{s.pair.o.Mirror: s.pair.o.Front}, append(arranged, s.pair.arranged)
	}
	for _, mirror := range slices.Collect(maps.Keys(next.fronts)) {
		if sel := wanted[mirror]; sel != nil {
			maps.Copy(next.fronts, s.o.Split(sel))
		}
	}
	s.layout.Store(next)
	wake(arranged...)
}

func wake(all ...chan struct{}) {
	for _, c := range all {
		select {
		case c <- struct{}{}:
		default:
		}
	}
}

// begin gives a new wave the state of its mirror, whose clients it takes over. It returns false if ctx ends first.
func (m *member) begin(ctx context.Context) bool {
	s := m.s
	sel := s.selection(m.mirror)
	// The wave's note shares a ledger partition with the acknowledgement, so a view that has that one would have it too.
	for met := m.front != nil; s.isWave(m.mirror) && ctx.Err() == nil; backoff.Sleep(ctx, retryPause/10) {
		if met = met || m.store(ctx, ledger.Member{}) == nil; !met {
			continue
		}
		if wavenote.WaveNote.Find(s.o.View, m.mirror) != nil {
			break
		}
		if err := s.cutOut(ctx, m.mirror, sel.Mirror()); err != nil && ctx.Err() == nil && !errors.Is(err, ledger.ErrOvertaken) {
			s.o.Logger.Warn("a wave is not cut out of its mirror yet", "wave", m.mirror, "err", err)
			backoff.Sleep(ctx, retryPause)
		}
	}
	return ctx.Err() == nil
}

func (s *Service) cutOut(ctx context.Context, wave, mirror string) error {
	ctx, cancel := context.WithTimeout(ctx, armLimit)
	defer cancel()
	own, whole := s.o.View.Switch(wave), s.o.View.Switch(mirror)
	switch {
	case s.pair != nil && !s.pair.inherits(wave, s.cluster): // the other ledger's decision counts
		return s.o.Writer.PutNotes(ctx, wavenote.WaveNote.New(wave, wavenote.Wave{Of: mirror}))
	case s.pair != nil && whole.Seq == 0:
		return ledger.ErrOvertaken // the mirror's first state is about to be stored
	case !whole.Settled():
		return fmt.Errorf("mirror %s is being switched", mirror)
	}
	if err := s.book(mirror).CopyTo(ctx, s.book(wave), whole.Side); err != nil {
		return err
	}
	if next, differs := waves.Inherit(own.Switch, whole.Switch); differs {
		if err := s.propose(ctx, wave, ledger.Switch{Switch: next, By: whole.By}); err != nil {
			return err
		}
	}
	return s.o.Writer.PutNotes(ctx, wavenote.WaveNote.New(wave, wavenote.Wave{Of: mirror}))
}

// putBack ends the waves that no instance has any more, once their mirror has all that was theirs.
func (s *Service) putBack(ctx context.Context) error {
	view := s.o.View
	for _, wave := range view.Switched() {
		mirror := wavenote.Whole(view, wave)
		sel := s.selection(mirror)
		if mirror == wave || sel == nil || s.selection(wave) != nil || len(wavenote.Dissenters(view, sel, time.Now())) > 0 ||
			!wavenote.Together(view, wave, mirror) {
			continue
		}
		// Its clients have seen the raised epochs (W11), and a partition takes writes only from the state on that has stopped it.
		next, own, left := view.Switch(mirror), view.Switch(wave), len(s.partitions(wave)) > 0
		if next.Raise < own.Raise || left && next.Side == epoch.SideDestination && next.Seq < own.Seq {
			if next.Seq, next.Raise = next.Seq+1, max(next.Raise, own.Raise); next.Side == epoch.SideDestination {
				next.Seq = max(next.Seq, own.Seq)
			}
			if err := s.propose(ctx, mirror, next); err != nil {
				return err
			}
		}
		if left {
			continue
		}
		if err := s.o.Writer.PutNotes(ctx, wavenote.AlongNote.Tombstone(wave), wavenote.WaveNote.Tombstone(wave)); err != nil {
			return err
		}
	}
	return nil
}

// wavesGates asks each ledger, because the topics change hands in both.
func (s *Service) wavesGates(r Request, m *Mirror) []Gate {
	if found := s.wavesGate(r, m); len(found) > 0 || s.pair == nil {
		return found
	}
	return s.other().wavesGate(r, m)
}

// forwardOf returns a request as [Service.forward] would take it.
func (s *Service) forwardOf(r Request) Request {
	r.Back = r.Back || s != s.forward()
	return r
}

// wavesGate says whether all instances agree on a mirror's waves, and whether each has what it selects.
func (s *Service) wavesGate(r Request, m *Mirror) []Gate {
	const name = "waves"
	view, sel := s.o.View, m.Waves
	if sel == nil || r.SourceLost {
		return nil
	}
	notYet := func(cause, remedy string) []Gate {
		g := never(name, cause, remedy)
		g.Passing = true
		return []Gate{g}
	}
	if ids := slices.DeleteFunc(wavenote.Dissenters(view, sel, time.Now()), func(id string) bool { return id == s.o.ID }); len(ids) > 0 {
		return []Gate{never(name, "instance "+some(ids)+" has other waves in mirror "+sel.Mirror(), "give all instances the same file")}
	}
	if len(sel.Waves()) == 0 && len(s.families().siblings(m.Mirror)) == 0 {
		return nil
	}
	unborn := slices.DeleteFunc(sel.Waves(), func(wave string) bool { return wavenote.WaveNote.Find(view, wave) != nil })
	if len(unborn) > 0 || s.selection(m.Mirror).Digest() != sel.Digest() {
		return notYet("the waves of mirror "+sel.Mirror()+" are being set up", "check again in a moment")
	}
	coming, stuck := map[string]bool{}, map[string]bool{}
	view.Each(func(p *ledger.Partition) {
		if p.Record == nil || ledger.DrillTopic(p.Topic) || wavenote.Whole(view, p.Record.Mirror) != sel.Mirror() {
			return
		}
		switch from, to := p.Record.Mirror, sel.OfTopic(p.Topic); {
		case from == to, from != m.Mirror && to != m.Mirror:
		case !wavenote.Together(view, from, to): // the ledger's word stands, and the order is checked by that
		case stopped(p):
			stuck[p.Topic] = true
		default:
			coming[p.Topic] = true
		}
	})
	switch {
	case len(coming) > 0:
		return notYet("topic "+some(slices.Sorted(maps.Keys(coming)))+" has yet to change hands", "check again in a moment")
	case len(stuck) > 0:
		return []Gate{objection(name, "topic "+some(slices.Sorted(maps.Keys(stuck)))+" is STOPPED, and has not changed hands", "check again in a moment, or give it its former wave")}
	}
	return nil
}

// agrees fails if this instance sorts the clients otherwise than the one that drives a mirror's attempt.
func (s *Service) agrees(mirror string) error {
	sel := s.selection(mirror)
	if sel == nil {
		sel = s.selection(wavenote.Whole(s.o.View, mirror))
	}
	if sel != nil && sel.Digest() != s.along(mirror).Selection {
		return errors.New("it has other waves in its file")
	}
	return nil
}

// members runs one member for each mirror. That of a wave is replaced when the wave comes or goes. Only [Service.Run] uses it.
type members map[string]*running

type running struct {
	front Front
	wave  bool
	end   func()
}

// start reports whether the mirror is new.
func (all members) start(ctx context.Context, s *Service, mirror string) (first bool) {
	was, now := all[mirror], &running{front: s.front(mirror), wave: s.isWave(mirror)}
	if was != nil && was.front == now.front && was.wave == now.wave {
		return false
	}
	if was != nil {
		was.end()
	}
	all[mirror], now.end = now, start(ctx, func(ctx context.Context) {
		if s.pair == nil && s.awaitSide(ctx, mirror) {
			(&member{s: s, mirror: mirror, front: now.front}).run(ctx)
		}
	})
	return was == nil
}

func (all members) end() {
	for _, m := range all {
		m.end()
	}
}

// joined returns the mirrors and waves in whose switches this instance takes part.
func (s *Service) joined() []string {
	l := s.layout.Load()
	names := slices.AppendSeq(s.o.View.Switched(), maps.Keys(l.fronts))
	for name := range l.selections {
		if s.isWave(name) {
			names = append(names, name)
		}
	}
	return names
}
