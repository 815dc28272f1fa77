package routing

import (
	"context"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/groups/groupmove"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

// homes implements [waves.Homes] for the front of a mirror. It reads the ledger at each question, so a new topic or group
// changes no front's rules.
type homes struct {
	s        *Service
	mirror   string
	siblings []string
}

// Homes tells the front of a mirror where the topics and groups of its siblings live.
func (s *Service) Homes(mirror string, siblings []string) waves.Homes {
	return homes{s, mirror, siblings}
}

func (h homes) of(mirror string) waves.Home {
	if !slices.Contains(h.siblings, mirror) {
		return waves.Home{}
	}
	return waves.HomeOf(mirror, h.s.EffectiveState(mirror))
}

// Name implements [waves.Homes].
func (h homes) Name(id [16]byte) string {
	name, known := h.s.View.TopicByAlias(id)
	if !known {
		name, _ = h.s.View.TopicByID(id)
	}
	return name
}

// Topic says with which other mirror or wave a topic moves, and on which cluster it lives. The zero Home means that no other has it. Topic
// goes by the ledger, and for a topic that the ledger lacks by the wave that names it.
func (h homes) Topic(name string, id [16]byte) waves.Home {
	view := h.s.View
	if name == "" {
		name = h.Name(id)
	}
	switch p, sel := view.Partition(name, 0), h.s.Selection(h.mirror); {
	case p != nil && p.Record != nil:
		home := h.of(p.Record.Mirror)
		home.Copied = p.Record.Begun()
		if topicOf(view, p).Follows { // the source may have got it after the switch
			home.Side = epoch.SideSource
		} else if p.Mark() == 0 { // an operator has failed it over, so each cluster has its own
			return waves.Home{}
		}
		return home
	case name == "" || sel == nil:
		// The ledger has no topic with this id, or this instance has no configuration of waves (sel) that could name the topic.
	case h.s.IsWave(sel.OfTopic(name)) && h.s.selects(sel.OfTopic(name), name):
		// The topic is not mirrored yet. But a wave's patterns name it and the wave would mirror it, so it lives with that wave's clients.
		return h.of(sel.OfTopic(name))
	}
	return waves.Home{}
}

func (s *Service) selects(mirror, topic string) bool {
	m := s.Mirrors()[mirror]
	return m != nil && m.Topic(topic)
}

// Group goes by the groups that have moved, and by the wave that names it. Any other may be new, or one that stays.
func (h homes) Group(name string) (_ waves.Home, sure bool) {
	for _, mirror := range append([]string{h.mirror}, h.siblings...) {
		if _, found := slices.BinarySearch(h.s.Along(mirror).Groups, name); found && waves.Leaving(h.s.EffectiveState(mirror)) {
			return h.of(mirror), true
		}
	}
	sel := h.s.Selection(h.mirror)
	if sel != nil && sel.OfGroup(name) != "" {
		return h.of(sel.OfGroup(name)), true
	}
	return waves.Home{}, !h.s.IsWave(h.mirror) || h.s.OnFirstCluster(h.mirror) || !h.s.OnFirstCluster(sel.Mirror())
}

// Find gives the groups that the source has to the mirror that the waves are cut out of. So it does with those that its clients have used.
func (h homes) Find(ctx context.Context, groups []string) (map[string]waves.Home, error) {
	m, err := h.s.Mirror(h.mirror)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
	defer cancel()
	there, err := groupmove.Exist(ctx, m.Source, groups)
	found := map[string]waves.Home{}
	e := h.s.estate(h.s.families(), h.mirror, h.s.seen().Uses)
	stays := func(name string) bool {
		return there[name] || slices.ContainsFunc(e.Uses, func(u waves.Use) bool {
			return u.Kind == waves.Joins && u.Name == name && !e.Moved[e.MirrorOf(u.Client)]
		})
	}
	for _, name := range groups {
		// At two sites the source gets a copy of a new group, which its wave may have adopted during the question.
		if home, sure := h.Group(name); sure {
			found[name] = home
		} else if stays(name) && m.Waves != nil {
			found[name] = h.of(m.Waves.Mirror())
		} else if _, told := there[name]; told {
			found[name] = waves.Home{}
		}
	}
	return found, err
}

// Anchors asks the source, where those offsets stay as they were at the topics' switch.
func (h homes) Anchors(ctx context.Context, groups []string) (map[string]string, error) {
	m, err := h.s.Mirror(h.mirror)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
	defer cancel()
	return groupmove.AnyTopic(ctx, m.Source, groups, func(topic string) bool { return h.Topic(topic, [16]byte{}).Away(epoch.SideSource) })
}

// Ask implements [waves.Homes].
func (h homes) Ask(ctx context.Context, side epoch.Side, req kmsg.Request) (kmsg.Response, error) {
	m, err := h.s.Mirror(h.mirror)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
	defer cancel()
	return m.Client(side).Request(ctx, req)
}

// deletedSince returns the topics that a mirror's clients have deleted since their switch. The source may still have them.
func (s *Service) deletedSince(mirror string) (topics []waves.Topic) {
	for _, f := range deletenote.All(s.View) {
		if f.Mirror == mirror && f.Switched && f.BlocksMirroring(s.View) {
			topics = append(topics, waves.Topic{Name: f.Topic, IDs: [][16]byte{f.SourceID}})
		}
	}
	return topics
}
