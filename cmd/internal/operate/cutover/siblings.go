package cutover

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/wavenote"
	"github.com/lockstep-kafka/lockstep/internal/waves"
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

// survey is families even for a single mirror.
func (s *Service) survey() families { return s.familiesOf(1) }

func (s *Service) familiesOf(least int) (f families) {
	s.mu.Lock()
	mirrors := s.mirrors
	s.mu.Unlock()
	view := s.o.View
	names := slices.Compact(slices.Sorted(slices.Values(slices.AppendSeq(view.Switched(), maps.Keys(mirrors)))))
	if len(names) < least {
		return f
	}
	f = families{names, map[string][]string{}, map[string]string{}, map[string][]waves.Topic{}}
	known := func(mirror, cluster string) {
		if cluster != "" && !slices.Contains(f.sources[mirror], cluster) {
			f.sources[mirror], f.cluster[mirror] = append(f.sources[mirror], cluster), cluster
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
		if r := p.Record; r != nil && p.Partition == 0 && !ledger.DrillTopic(p.Topic) {
			known(r.Mirror, r.SourceCluster)
			f.topics[r.Mirror] = append(f.topics[r.Mirror], topicOf(view, p))
		}
	})
	return f
}

func topicOf(view *ledger.View, p *ledger.Partition) waves.Topic {
	ids := view.TopicIDs(p.Topic)
	return waves.Topic{Name: p.Topic, IDs: [][16]byte{p.Record.SourceTopicID, ids.Shown, ids.Own}, Follows: desired(p) != epoch.StateStopped && p.Mark() == 0}
}

// siblings returns the other mirrors of a mirror's source, sorted.
func (f families) siblings(mirror string) (names []string) {
	for _, name := range f.names {
		if name != mirror && slices.ContainsFunc(f.sources[name], func(x string) bool { return slices.Contains(f.sources[mirror], x) }) {
			names = append(names, name)
		}
	}
	return names
}

// setRules gives each front of this instance the rules that follow from the view. It reports whether any has some.
func (s *Service) setRules() (ruled bool) {
	s.ruling.Lock()
	defer s.ruling.Unlock()
	s.arrange()
	f := s.families()
	for mirror, front := range s.layout.Load().fronts {
		var r *waves.Rules
		if s.asked(mirror) {
			r = &waves.Rules{}
		}
		for _, name := range f.siblings(mirror) {
			r = cmp.Or(r, &waves.Rules{})
			r.Close(name, s.where(name), f.topics[name], s.along(name).Groups)
		}
		front.SetRules(r)
		ruled = ruled || r != nil
	}
	return ruled
}

// along returns an empty note for one that is missing or can't be read. The mirror's groups then stay open on the source, where
// their members find its topics closed.
func (s *Service) along(mirror string) *wavenote.Along {
	along, _ := wavenote.AlongNote.Shared(s.o.View, mirror)
	return cmp.Or(along, &wavenote.Along{})
}

// keepRules follows the changes that no state of a switch announces. A switch takes new topics in behind its fence, so those
// must be closed before it compares the clusters.
func (s *Service) keepRules(ctx context.Context) {
	fenced := func(mirror string) bool { return s.o.View.Switch(mirror).Step == epoch.SwitchFenced }
	for ctx.Err() == nil {
		changed, pause := s.o.View.SwitchChanged(), retryPause
		if s.watching.Store(s.setRules()); s.watching.Load() && slices.ContainsFunc(s.o.View.Switched(), fenced) {
			pause = electionPause
		}
		select {
		case <-changed:
		case <-time.After(pause):
		case <-ctx.Done():
		}
	}
}

// meetSiblings returns when a front that is about to open knows the states of its siblings. An attempt that does not wait for
// this instance was stored before the note that it reads back here (W6).
func (s *Service) meetSiblings(ctx context.Context, mirror string) {
	for _, name := range s.families().siblings(mirror) {
		m := &member{s: s, mirror: name}
		for _, met := s.o.View.Members(name)[s.o.ID]; !met && ctx.Err() == nil; {
			if met = m.store(ctx, ledger.Member{Front: s.front(name) != nil}) == nil; !met {
				backoff.Sleep(ctx, retryPause)
			}
		}
	}
	s.forward().setRules()
}

// awaitSiblings adds the instances that an attempt must wait for because they may serve the front of a sibling.
func (s *Service) awaitSiblings(mirror string, members, awaited map[string]ledger.Member) {
	siblings := s.families().siblings(mirror)
	for _, name := range siblings {
		for id, m := range s.o.View.Members(name) {
			if m.Front {
				awaited[id] = members[id]
			}
		}
	}
	for id, m := range members {
		if len(siblings) > 0 && s.instance(id) == nil { // it is so new that the view has only its note
			awaited[id] = m
		}
	}
}

func (s *Service) instance(id string) *ledger.Instance {
	for _, i := range s.o.View.Instances() {
		if i.ID == id {
			return i
		}
	}
	return nil
}

// closeSource does this instance's part of a mirror's fence beyond that mirror's own front. The rules are in effect already.
func (s *Service) closeSource(ctx context.Context, mirror string, st ledger.Switch) error {
	siblings := s.families().siblings(mirror)
	if len(siblings) == 0 {
		return nil
	}
	if err := s.agrees(mirror); err != nil && (st.Leader == "" || s.pair != nil) {
		return err
	}
	for _, name := range siblings {
		if front := s.front(name); front != nil && st.Side == epoch.SideSource {
			if err := front.Settle(ctx); err != nil {
				return err
			}
		}
	}
	if s.o.SettleGroups != nil {
		if err := s.o.SettleGroups(ctx); err != nil {
			return err
		}
	}
	return s.tellNews(ctx, mirror)
}

// siblingsSeq grows with each state of a sibling's switch, which outdates a check.
func (s *Service) siblingsSeq(mirror string) (sum int64) {
	for _, name := range s.families().siblings(mirror) {
		sum += s.o.View.Switch(name).Seq
	}
	return sum
}

// atRest reports whether no sibling has left the source, or is about to. Only then can a front do without the ledger.
func (s *Service) atRest(mirror string) bool {
	return !slices.ContainsFunc(s.families().siblings(mirror), func(name string) bool { return s.o.View.Switch(name).State() != "FREE" })
}

// apart returns a mirror without the groups that belong to the destination since a sibling's switch.
func (s *Service) apart(m *Mirror) *Mirror {
	var gone company
	for _, name := range s.families().siblings(m.Mirror) {
		if waves.Leaving(s.where(name)) {
			gone.Groups = append(gone.Groups, s.along(name).Groups...)
		}
	}
	if m.Group == nil || len(gone.Groups) == 0 {
		return m
	}
	slices.Sort(gone.Groups)
	rest := *m
	rest.Group = func(name string) bool { return m.Group(name) && !gone.has(name) }
	return &rest
}
