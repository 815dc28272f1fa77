package routing

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
)

// Mirrors of one source are siblings. The front of each must close the topics and groups that have left the source with
// another (W30), so it takes part in the switches of all.

// families says which mirrors are siblings, by the ledger and by this instance's configuration. It is empty if there is only
// one mirror.
type families struct {
	names   []string
	sources map[string][]string // by mirror: the ids and the addresses under which its source is known
	cluster map[string]string
	topics  map[string][]waves.Topic
}

func (s *Service) families() families { return s.familiesOf(2) }

// Siblings returns the other mirrors of a mirror's source, sorted.
func (s *Service) Siblings(mirror string) []string { return s.families().siblings(mirror) }

// survey is families even for a single mirror.
func (s *Service) survey() families { return s.familiesOf(1) }

func (s *Service) familiesOf(least int) (f families) {
	mirrors := s.Mirrors()
	view := s.View
	names := slices.Compact(slices.Sorted(slices.Values(slices.AppendSeq(view.SwitchedMirrors(), maps.Keys(mirrors)))))
	if len(names) < least {
		return f
	}
	f = families{names, map[string][]string{}, map[string]string{}, map[string][]waves.Topic{}}
	known := func(mirror, cluster string) {
		if cluster != "" && !slices.Contains(f.sources[mirror], cluster) {
			f.sources[mirror] = append(f.sources[mirror], cluster)
			f.cluster[mirror] = cluster
		}
	}
	for _, name := range names {
		if m := mirrors[name]; m != nil {
			f.sources[name] = slices.Clone(m.Bootstrap)
		}
		if along, _ := wavenote.AlongNote.Shared(view, name); along != nil { // the records tell the same
			known(name, along.Cluster)
		}
	}
	view.Each(func(p *ledger.Partition) {
		if r := p.Record; r != nil && p.Partition == 0 && !ledger.IsDrillTopic(p.Topic) {
			known(r.Mirror, r.SourceCluster)
			f.topics[r.Mirror] = append(f.topics[r.Mirror], topicOf(view, p))
		}
	})
	return f
}

func topicOf(view *ledger.View, p *ledger.Partition) waves.Topic {
	ids := view.TopicIDs(p.Topic)
	return waves.Topic{
		Name:    p.Topic,
		IDs:     [][16]byte{p.Record.SourceTopicID, ids.Shown, ids.Own},
		Follows: p.Desired() != epoch.StateStopped && p.Mark() == 0,
	}
}

func (f families) siblings(mirror string) (names []string) {
	for _, name := range f.names {
		if name != mirror && slices.ContainsFunc(f.sources[name], func(x string) bool { return slices.Contains(f.sources[mirror], x) }) {
			names = append(names, name)
		}
	}
	return names
}

// SetRules gives each front of this instance the rules that follow from the view. It reports whether any has some.
func (s *Service) SetRules() (ruled bool) {
	s.ruling.Lock()
	defer s.ruling.Unlock()
	s.arrange()
	f := s.families()
	if s.o.Adopted != nil && len(f.names) > 0 {
		s.o.Adopted.Store(new(wavenote.Adopted(s.View)))
	}
	topics := map[string][]waves.Topic{}
	for _, name := range f.names {
		if waves.Leaving(s.EffectiveState(name)) {
			topics[name] = slices.Concat(f.topics[name], s.deletedSince(name))
		} else {
			topics[name] = f.topics[name]
		}
	}
	for mirror, front := range s.layout.Load().fronts {
		var r *waves.Rules
		if s.asked(mirror) {
			r = &waves.Rules{}
		}
		siblings := f.siblings(mirror)
		if len(siblings) > 0 {
			r = &waves.Rules{}
		}
		for _, name := range siblings {
			if own, home := s.EffectiveState(mirror), waves.HomeOf(name, s.EffectiveState(name)); home.Away(own.Side) || !own.Settled() {
				r.Homes = s.Homes(mirror, siblings)
			}
			r.Close(name, s.EffectiveState(name), topics[name], s.Along(name).Groups)
		}
		front.SetRules(r)
		ruled = ruled || r != nil
	}
	return ruled
}

// Along returns an empty note for one that is missing or can't be read. The mirror's groups then stay open on the source, where
// their members find its topics closed.
func (s *Service) Along(mirror string) *wavenote.Along {
	along, _ := wavenote.AlongNote.Shared(s.View, mirror)
	return cmp.Or(along, &wavenote.Along{})
}

// keepRules follows the changes that no state of a switch announces. A switch takes new topics in behind its fence, so those
// must be closed before it compares the clusters.
func (s *Service) keepRules(ctx context.Context) {
	fenced := func(mirror string) bool { return s.State(mirror).Step == epoch.SwitchFenced }
	for ctx.Err() == nil {
		changed := s.View.SwitchChanged()
		pause := switchover.RetryPause
		s.watching.Store(s.SetRules())
		if s.watching.Load() && slices.ContainsFunc(s.View.SwitchedMirrors(), fenced) {
			pause = switchover.QuickPause
		}
		backoff.SleepOrWake(ctx, pause, changed)
	}
}

// CloseSource does this instance's part of a mirror's fence beyond that mirror's own front. The rules are in effect already.
func (s *Service) CloseSource(ctx context.Context, mirror string, st ledger.Switch) error {
	if err := s.agrees(mirror); err != nil && !s.IsForeign(st) {
		return err
	}
	for _, name := range s.Siblings(mirror) {
		if front := s.Front(name); front != nil && st.Side == epoch.SideSource {
			if err := front.Settle(ctx); err != nil {
				return err
			}
		}
	}
	if err := s.Copier().SettleGroups(ctx); err != nil {
		return err
	}
	return s.tellNews(ctx, mirror)
}

// SiblingsSeq grows with each state of a sibling's switch, which outdates a check.
func (s *Service) SiblingsSeq(mirror string) (sum int64) {
	for _, name := range s.Siblings(mirror) {
		sum += s.State(name).Seq
	}
	return sum
}

// AtRest reports whether no sibling has left the source, or is about to. Only then can a front do without the ledger.
func (s *Service) AtRest(mirror string) bool {
	return !slices.ContainsFunc(s.Siblings(mirror), func(name string) bool { return s.State(name).State() != "FREE" })
}

// Apart returns a mirror without the groups that belong to the destination since a sibling's switch.
func (s *Service) Apart(m *switchover.Mirror) *switchover.Mirror {
	var gone Company
	for _, name := range s.Siblings(m.Mirror) {
		if waves.Leaving(s.EffectiveState(name)) {
			gone.Groups = append(gone.Groups, s.Along(name).Groups...)
		}
	}
	if m.Group == nil || len(gone.Groups) == 0 {
		return m
	}
	slices.Sort(gone.Groups)
	rest := *m
	rest.Group = func(name string) bool { return m.Group(name) && !gone.Has(name) }
	return &rest
}
