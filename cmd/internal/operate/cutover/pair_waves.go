package cutover

import (
	"context"
	"errors"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/operate/cutover/regroup"
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/wavenote"
	"github.com/lockstep-kafka/lockstep/internal/sites"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

// At two sites, waves move from the first cluster to the second, and go back in reverse order. So the second half does for
// them what a single service does elsewhere: it has their fronts' rules, and its ledger has what the fronts have seen.

// forward returns the service whose destination the waves move to.
func (s *Service) forward() *Service {
	if s.pair == nil {
		return s
	}
	return s.pair.o.Halves[sites.Second]
}

// where returns the state of a switch with the sides of [Service.forward]. At two sites, that is by the ledger that counts.
func (s *Service) where(mirror string) epoch.Switch {
	if s.pair == nil {
		return s.o.View.Switch(mirror).Switch
	}
	states := s.pair.states(mirror)
	if later, ok := states.Later(); ok && later == sites.First {
		st := states[sites.First]
		st.Side = st.Side.Other()
		return st
	}
	return states[sites.Second]
}

// born reports whether a name is the mirror's, or that of a wave which is cut out in a cluster's ledger.
func (p *Pair) born(mirror string, c sites.Cluster) bool {
	return mirror == p.o.Mirror || wavenote.WaveNote.Find(p.view(c), mirror) != nil
}

// inherits reports whether the mirror's state stands for a wave's in a cluster's ledger. It doesn't if the other ledger has the two
// apart, because this one was lost then.
func (p *Pair) inherits(wave string, c sites.Cluster) bool {
	other := p.view(c.Other())
	return !p.born(wave, c) && (!p.born(wave, c.Other()) || other.Switch(wave).Side == other.Switch(p.o.Mirror).Side)
}

// runWaves keeps a part for each front that the layout has.
func (p *Pair) runWaves(ctx context.Context) {
	ends := map[*part]func(){}
	for {
		wait := p.await(ctx, p.arranged)
		fronts := maps.Clone(p.o.Halves[sites.Second].layout.Load().fronts)
		p.named.Store(new(p.names(fronts)))
		delete(fronts, p.o.Mirror)
		for x, end := range ends {
			if fronts[x.mirror] == x.front && ctx.Err() == nil {
				delete(fronts, x.mirror)
			} else {
				end()
				delete(ends, x)
			}
		}
		if ctx.Err() != nil {
			return
		}
		for name, front := range fronts {
			x := p.newPart(name, front)
			ends[x] = start(ctx, x.run)
		}
		all := slices.SortedFunc(maps.Keys(ends), func(a, b *part) int { return strings.Compare(a.mirror, b.mirror) })
		p.parts.Store(new(slices.Insert(all, 0, p.whole)))
		wait()
	}
}

func (p *Pair) names(fronts map[string]Front) []string {
	names := append(slices.Collect(maps.Keys(fronts)), p.o.Mirror)
	for _, n := range slices.Concat(wavenote.WaveNote.All(p.view(sites.First)), wavenote.WaveNote.All(p.view(sites.Second))) {
		names = append(names, n.ID)
	}
	return slices.Compact(slices.Sorted(slices.Values(names)))
}

// start runs f on a goroutine. The caller must call end, which returns when f has.
func start(ctx context.Context, f func(context.Context)) (end func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() { f(ctx) })
	return func() { cancel(); wg.Wait() }
}

// blind reports whether something has left the first cluster, and only the second one's ledger could say what to close for that.
func (p *part) blind() bool {
	second := p.o.Halves[sites.Second]
	return !second.o.View.Ready() && slices.ContainsFunc(p.view(sites.First).Switched(), func(name string) bool {
		return name != p.mirror && p.born(name, sites.First) && waves.Leaving(second.where(name))
	})
}

// closeSource is [Service.closeSource] for a fence that this front may have read only in the first cluster's ledger.
func (p *part) closeSource(ctx context.Context, at sites.Cluster) error {
	second := p.o.Halves[sites.Second]
	if len(p.o.Halves[at].families().siblings(p.mirror)) == 0 {
		return nil
	}
	if seq := p.stored(p.mirror, sites.First).LeaderSeq; at == sites.First {
		until(ctx, second.o.View.SwitchChanged, func() bool { return p.stored(p.mirror, sites.Second).Seq >= seq })
	}
	second.setRules()
	return errors.Join(ctx.Err(), second.closeSource(ctx, p.mirror, p.stored(p.mirror, sites.Second)))
}

// joint is what the claims of a mirror and its waves have in common.
type joint struct {
	seq int64 // the journal of zero_loss knows a failover by it
	// raise is for clients that come back to the first cluster. They may have read the copies of topics that have stayed there (W11).
	raise int32
}

func (s *Service) jointClaim(m *Mirror) (j joint) {
	stayed, moved := false, false
	for states := range s.pair.States {
		j.seq, j.raise = max(j.seq, states.Claim(s.cluster, time.Now().UnixMilli()).Seq), max(j.raise, raiseAbove(m, states))
		stayed, moved = stayed || states.Says(s.cluster) == s.cluster, moved || states.Says(s.cluster) != s.cluster
	}
	if s.cluster != sites.First || !stayed || !moved {
		j.raise = 0
	}
	return j
}

// inputsPace is the time between two copies of the offsets that moved groups have in topics that stay.
const inputsPace = 5 * time.Second

// keepInputs does for those offsets what no mirror does, because the topics are copied in the other direction. Without it, the
// groups would go back to where they stood at their switch if the second cluster were lost. s is the first half.
func (s *Service) keepInputs(ctx context.Context, mirror string) {
	second := s.forward()
	var carried regroup.Places
	for failing := false; backoff.Sleep(ctx, inputsPace); {
		c := company{Along: *second.along(mirror)}
		if len(c.Groups) == 0 || !s.comesFirst() || !slices.ContainsFunc(second.families().siblings(mirror), second.stays) {
			continue
		}
		m, err := second.mirror(mirror)
		if err != nil || m.Group == nil {
			continue
		}
		try, cancel := context.WithTimeout(ctx, time.Minute)
		e := second.estate(second.families(), mirror, nil)
		places, err := regroup.Find(try, m.Destination, m.Source, c.has, func(topic string) bool { return e.Staying(mirror, topic) })
		if err == nil && len(places.All()) > 0 && !reflect.DeepEqual(places, carried) {
			if err = s.awaitOutput(try, mirror); err == nil {
				err = places.CommitBack(try, m.Destination, m.Source, second.logOf)
			}
		}
		if cancel(); err == nil {
			carried = places
		} else if !failing && ctx.Err() == nil {
			s.o.Logger.Warn("the offsets of moved groups in the topics that stay are not copied now, so they would read more again after a failover", "mirror", mirror, "err", err)
		}
		failing = err != nil
	}
}

func (s *Service) stays(mirror string) bool { return s.where(mirror).Side == epoch.SideSource }

// comesFirst reports whether this instance has the least id of those that live.
func (s *Service) comesFirst() bool {
	return s.o.View.Fresh() && !slices.ContainsFunc(s.o.View.Instances(), func(i *ledger.Instance) bool { return i.ID < s.o.ID && time.Now().Before(i.Lease) })
}

// awaitOutput waits until this half's copies have all that their source has now (R9).
func (s *Service) awaitOutput(ctx context.Context, mirror string) error {
	m, err := s.mirror(mirror)
	if err != nil {
		return err
	}
	e := s.forward().estate(s.forward().families(), mirror, nil)
	there, err := reading{cl: m.Source, wanted: func(topic string, _ bool) bool { return e.Moved[e.Topics[topic]] }, stable: true}.read(ctx)
	if err != nil {
		return err
	}
	until(ctx, s.o.View.Changed, func() bool {
		for k, end := range there.of {
			if p := s.o.View.Partition(k.Topic, k.Partition); flows(p) && position(p) >= end.high {
				delete(there.of, k)
			}
		}
		return len(there.of) == 0
	})
	if len(there.of) > 0 || !s.o.View.Fresh() {
		return errors.New("what they have written has not been copied yet")
	}
	return nil
}
