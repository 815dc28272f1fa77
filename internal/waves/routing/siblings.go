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

// Mirrors and waves of the same source are called siblings. Each sibling's front must refuse, on the source, the topics and groups that
// have moved with another sibling (W30). So each front takes part in the switches of all its siblings.

// siblingIndex lists all mirrors and waves with their source clusters and topics, in order to find those that share a source (siblings). It
// is built from the ledger and this instance's configuration. It is normally left empty if there is only one mirror.
type siblingIndex struct {
	names   []string
	sources map[string][]string // for each mirror, the cluster ids and bootstrap addresses of its source
	cluster map[string]string
	topics  map[string][]waves.Topic
}

func (s *Service) siblingIndex() siblingIndex { return s.buildSiblingIndex(2) }

// Siblings returns the other mirrors and waves that have the same source as the given mirror, sorted.
func (s *Service) Siblings(mirror string) []string { return s.siblingIndex().siblings(mirror) }

// fullSiblingIndex is like siblingIndex, but builds the index even if there is only one mirror.
func (s *Service) fullSiblingIndex() siblingIndex { return s.buildSiblingIndex(1) }

func (s *Service) buildSiblingIndex(least int) (f siblingIndex) {
	mirrors := s.Mirrors()
	view := s.View
	names := slices.Compact(slices.Sorted(slices.Values(slices.AppendSeq(view.SwitchedMirrors(), maps.Keys(mirrors)))))
	if len(names) < least {
		return f
	}
	f = siblingIndex{names, map[string][]string{}, map[string]string{}, map[string][]waves.Topic{}}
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
		if moveSet, _ := wavenote.MoveSetNote.Shared(view, name); moveSet != nil {
			// Only the source's cluster id is needed from this ledger note. An unreadable note can be ignored, because the loop below also
			// gets that id from the partitions' ledger entries.
			known(name, moveSet.Cluster)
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

func (f siblingIndex) siblings(mirror string) (names []string) {
	for _, name := range f.names {
		if name != mirror && slices.ContainsFunc(f.sources[name], func(x string) bool { return slices.Contains(f.sources[mirror], x) }) {
			names = append(names, name)
		}
	}
	return names
}

// SetRules tells each of this instance's fronts which topics and groups to refuse, according to the ledger ([waves.Rules]). A front gets
// such rules if its source has several mirrors or waves, or if an operator has asked it to track what its clients use. SetRules reports
// whether any front got rules.
func (s *Service) SetRules() (ruled bool) {
	s.rulesMu.Lock()
	defer s.rulesMu.Unlock()
	s.updateLayout()
	f := s.siblingIndex()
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
		if s.watchRequested(mirror) {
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
			r.Close(name, s.EffectiveState(name), topics[name], s.MoveSet(name).Groups)
		}
		front.SetRules(r)
		ruled = ruled || r != nil
	}
	return ruled
}

// MoveSet returns the ledger note that lists the groups which move with a mirror. Fronts use the list to refuse these groups on the source
// after the switch. If the note is missing or unreadable, MoveSet returns an empty value. The fronts then refuse only the mirror's topics.
func (s *Service) MoveSet(mirror string) *wavenote.MoveSet {
	moveSet, _ := wavenote.MoveSetNote.Shared(s.View, mirror)
	return cmp.Or(moveSet, &wavenote.MoveSet{})
}

// keepRules keeps the fronts informed of the topics and groups that are leaving the source or have left it, and that they must therefore
// refuse there. It polls, because the list can change while the switch state doesn't. In particular, a newly created topic can be added to
// a switch that is FENCED. The fronts must refuse that topic before the switch checks that the copy is complete, so keepRules polls faster
// in that state.
func (s *Service) keepRules(ctx context.Context) {
	fenced := func(mirror string) bool { return s.State(mirror).Step == epoch.SwitchFenced }
	for ctx.Err() == nil {
		changed := s.View.SwitchChanged()
		pause := switchover.RetryPause
		s.tracking.Store(s.SetRules())
		if s.tracking.Load() && slices.ContainsFunc(s.View.SwitchedMirrors(), fenced) {
			pause = switchover.QuickPause
		}
		backoff.SleepOrWake(ctx, pause, changed)
	}
}

// CloseSource makes sure that no earlier write can still reach the topics and groups that are leaving the source. It is called on each
// instance when a mirror's switch is FENCED, after the fronts have begun to refuse new writes to them.
//
// CloseSource waits for the writes that the fronts of other mirrors and waves have already accepted, and for the mirrors' pending offset
// commits. It doesn't handle the switching mirror's own front. It then stores in the ledger any topics and groups that the switching
// clients use and that this instance has not reported yet, so that the switch knows them all.
func (s *Service) CloseSource(ctx context.Context, mirror string, st ledger.Switch) error {
	if err := s.checkSameWaves(mirror); err != nil && !s.IsForeign(st) {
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
	return s.publishNewUses(ctx, mirror)
}

// SiblingsSeq returns a number that grows whenever another mirror or wave of the same source changes its switch state. Whether this mirror
// may be switched depends on where the others' clients are. So cached results of this mirror's gates are valid only while the number stays
// the same.
func (s *Service) SiblingsSeq(mirror string) (sum int64) {
	for _, name := range s.Siblings(mirror) {
		sum += s.State(name).Seq
	}
	return sum
}

// SiblingsIdle reports whether all other mirrors and waves of the source are in the state FREE, with their clients on the source. Only then
// can this mirror's front work without the ledger. Otherwise the front must refuse the topics and groups that move, and only the ledger
// lists them.
func (s *Service) SiblingsIdle(mirror string) bool {
	return !slices.ContainsFunc(s.Siblings(mirror), func(name string) bool { return s.State(name).State() != "FREE" })
}

// WithoutMovedGroups returns the mirror m without the groups that another mirror or wave has moved to the destination. It doesn't change m,
// and returns a copy if there are such groups.
func (s *Service) WithoutMovedGroups(m *switchover.Mirror) *switchover.Mirror {
	var gone MoveScope
	for _, name := range s.Siblings(m.Mirror) {
		if waves.Leaving(s.EffectiveState(name)) {
			gone.Groups = append(gone.Groups, s.MoveSet(name).Groups...)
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
