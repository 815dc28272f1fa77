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

// homes looks up, for the front of one mirror or wave, which cluster each topic and group belongs to. It implements [waves.Homes]. It reads
// the instance's copy of the ledger at every call, so its results include newly created topics and groups.
type homes struct {
	s        *Service
	mirror   string
	siblings []string
}

// Homes returns the [waves.Homes] with which a mirror's front looks up the cluster of each topic and group. siblings lists the source's
// other mirrors and waves.
func (s *Service) Homes(mirror string, siblings []string) waves.Homes {
	return homes{s, mirror, siblings}
}

func (h homes) homeOf(mirror string) waves.Home {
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

// Topic returns which mirror or wave a topic moves with, and on which cluster the topic can therefore be changed. It returns the zero Home
// if the topic moves with this front's own clients, or belongs to no mirror. Topic uses the ledger, or the waves' patterns if the ledger
// doesn't have the topic.
func (h homes) Topic(name string, id [16]byte) waves.Home {
	view := h.s.View
	if name == "" {
		name = h.Name(id)
	}
	switch p, sel := view.Partition(name, 0), h.s.Selection(h.mirror); {
	case p != nil && p.Record != nil:
		home := h.homeOf(p.Record.Mirror)
		home.Copied = p.Record.Begun()
		if topicOf(view, p).Follows { // The topic is still being copied. It may have been created on the source after the switch.
			home.Side = epoch.SideSource
		} else if p.Mark() == 0 { // An operator has failed the topic over without a switch, so each cluster has an independent topic.
			return waves.Home{}
		}
		return home
	case name == "" || sel == nil:
		// The ledger has no topic with this id, or this instance has no definition of waves (sel) to match the topic against.
	case h.s.IsWave(sel.OfTopic(name)) && h.s.selects(sel.OfTopic(name), name):
		// The topic is not mirrored yet. But it matches a wave's patterns, and the wave would mirror it. So the topic belongs to the
		// cluster of that wave's clients.
		return h.homeOf(sel.OfTopic(name))
	}
	return waves.Home{}
}

func (s *Service) selects(mirror, topic string) bool {
	m := s.Mirrors()[mirror]
	return m != nil && m.Topic(topic)
}

// Group returns which cluster a group belongs to, if the ledger lists the group as moved or a wave's patterns match it. For any other
// group, it returns the zero Home, which lets the client use the group.
//
// That result is in doubt if this front's wave has moved and the rest of its mirror has not, because the group may belong to clients on the
// source. sure is then false, and the caller must use Find.
func (h homes) Group(name string) (_ waves.Home, sure bool) {
	for _, mirror := range append([]string{h.mirror}, h.siblings...) {
		if _, found := slices.BinarySearch(h.s.MoveSet(mirror).Groups, name); found && waves.Leaving(h.s.EffectiveState(mirror)) {
			return h.homeOf(mirror), true
		}
	}
	// Read the selection only once, because a reload of the configuration may add or remove the waves at any moment.
	sel := h.s.Selection(h.mirror)
	switch {
	case sel == nil:
		return waves.Home{}, true
	case sel.OfGroup(name) != "":
		return h.homeOf(sel.OfGroup(name)), true
	case sel.Mirror() == h.mirror:
		// This front serves the rest of the mirror, and no wave.
		return waves.Home{}, true
	}
	return waves.Home{}, h.s.OnFirstCluster(h.mirror) || !h.s.OnFirstCluster(sel.Mirror())
}

// Find queries the source to determine which cluster each group belongs to. It is for groups that no wave is known to own. Such a group
// belongs to the source if it exists there, or if a client that has not moved has used it. Its Home then names the mirror itself, and not
// one of the waves.
func (h homes) Find(ctx context.Context, groups []string) (map[string]waves.Home, error) {
	m, err := h.s.Mirror(h.mirror)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
	defer cancel()
	onSource, err := groupmove.Exist(ctx, m.Source, groups)
	found := map[string]waves.Home{}
	e := h.s.topology(h.s.siblingIndex(), h.mirror, h.s.allUses().Uses)
	stays := func(name string) bool {
		return onSource[name] || slices.ContainsFunc(e.Uses, func(u waves.Use) bool {
			return u.Kind == waves.Joins && u.Name == name && !e.Moved[e.MirrorOf(u.Client)]
		})
	}
	for _, name := range groups {
		// Look the group up again, because a moved wave may have got the group during the query. That must take precedence over the query's
		// result. With two sites, a moved wave's groups are copied back to the source, so they exist there without belonging there.
		if home, sure := h.Group(name); sure {
			found[name] = home
		} else if stays(name) && m.Waves != nil {
			found[name] = h.homeOf(m.Waves.Mirror())
		} else if _, known := onSource[name]; known {
			found[name] = waves.Home{}
		}
	}
	return found, err
}

// Anchors finds the groups that have committed offsets on the source for a topic that has moved to the destination. It returns one such
// topic for each of these groups, and the front then refuses to delete the group. The source keeps these offsets as they were at the time
// of the switch.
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

// deletedSince returns the topics that a mirror's clients have deleted since their switch. These topics may still exist on the source.
func (s *Service) deletedSince(mirror string) (topics []waves.Topic) {
	for _, f := range deletenote.All(s.View) {
		if f.Mirror == mirror && f.Switched && f.BlocksMirroring(s.View) {
			topics = append(topics, waves.Topic{Name: f.Topic, IDs: [][16]byte{f.SourceID}})
		}
	}
	return topics
}
