package topics

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/beginnote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// With topics.begin_at, a mirror begins at the source's end or at a time. A topic's point is the offsets at which its copy begins. One
// instance stores the points in the ledger, once, for the topics that exist when the mirror first selects them. Everything that appears
// later is copied whole, and so is every topic about which there is a doubt.

// Begin says where a mirror's copies begin.
type Begin struct {
	At     time.Time               // zero means at the end
	Topics *topicrules.TopicFilter // those that it applies to
}

// beginning is how far this instance knows the decision.
type beginning struct {
	seen time.Time // when the ledger first showed a decision for the present selection
	err  error     // why new topics can't be set up yet
}

// mayBeginLate reports whether a topic could get a point. A compacted topic would lack keys.
func (s *Syncer) mayBeginLate(name string, configs topicrules.Configs) bool {
	switch {
	case s.o.Begin == nil:
		return false // topics.begin_at is not set, so every topic is copied whole.
	case ledger.IsDrillTopic(name), !s.o.Begin.Topics.Match(name):
		return false // topics.begin_at never applies to a drill's topic, and may be limited to some of the others.
	}
	// A topic whose configs are unknown may be compacted.
	return configs != nil && !configs.Compacted()
}

// decideBeginnings returns nil once this instance has all points of the mirror.
func (s *Syncer) decideBeginnings(ctx context.Context, l *Snapshot) error {
	if s.o.Begin == nil || s.Deleted() {
		return nil
	}
	view := s.local.View
	was, err := beginnote.Decided.Value(view, s.o.Name)
	if err != nil {
		return err
	}
	var now beginnote.Selection
	now.Include, now.Exclude = s.o.Filter.Expressions()
	if slices.Equal(was.Include, now.Include) && slices.Equal(was.Exclude, now.Exclude) {
		if s.begin.seen.IsZero() {
			s.begin.seen = time.Now()
		}
		// The points lie in other ledger partitions. This only waits for them, because each partition looks up its own later.
		if _, read := view.SyncedSince(s.begin.seen); !read {
			return ErrPending
		}
		return nil
	}
	s.begin.seen = time.Time{}
	if !s.local.Owned.Has(ledger.PartitionFor(s.o.Name, ledger.Partitions)) {
		return ErrPending
	}
	names, err := s.newlySelected(ctx, l, was)
	if err == nil {
		err = s.notePoints(ctx, l, names)
	}
	if err != nil {
		return fmt.Errorf("find the offsets for topics.begin_at: %w", err)
	}
	if err := s.local.Writer.PutNotes(ctx, beginnote.Decided.New(s.o.Name, now)); err != nil {
		return err
	}
	return ErrPending
}

// newlySelected returns the topics that get a point. l has the source's topics, and was has the expressions of topics.include and
// topics.exclude for which points were last stored.
func (s *Syncer) newlySelected(ctx context.Context, l *Snapshot, was beginnote.Selection) (names []string, _ error) {
	before, err := topicrules.NewTopicFilter(was.Include, was.Exclude)
	if err != nil {
		return nil, err
	}
	view := s.local.View
	self := s.local.Instance.ClusterID()
	// theirs is the source's own ledger, if it has one. It shows which topics the source has mirrored from this cluster.
	returned := map[string]bool{}
	failedOver := false
	if followed, _ := s.theirs.Followed(); followed != nil {
		theirs, err := s.theirs.Sync(ctx, followed, l.Listed)
		if err != nil {
			return nil, err
		}
		theirs.Each(func(e *ledger.Partition) {
			if r := e.Record; r != nil && r.SourceCluster == self {
				returned[e.Topic] = true
				failedOver = failedOver || (r.State == epoch.StateStopped && !ledger.IsDrillTopic(e.Topic))
			}
		})
	}
	if failedOver {
		// The clients have failed over to the source. Its new topics hold what they have written since, and none of that may be left out.
		s.log.Info("topics.begin_at does not apply, because this mirror is the way back after a failover")
		return nil, nil
	}
	for _, name := range sortedKeys(l.Found) {
		t := l.Found[name]
		switch p, err := beginnote.Here.Get(view, name); {
		case err != nil:
			// An earlier try may have stored a point that can't be read, and that must not be replaced.
		case p != nil && p.Cluster == l.Cluster && p.TopicID == ledger.ID(t.ID):
			// An earlier try has stored a point for this very topic, and its copy may have begun there.
		case t.Err != nil, !s.mayBeginLate(name, l.Configs[name]):
			// The source reports an error for the topic, or topics.begin_at can't apply to it. So it is copied whole.
		case before.Match(name), view.HasTopic(name):
			// The mirror has selected the topic before, or the ledger has it already, so its beginning is decided.
		case returned[name]:
			// The source has mirrored the topic from here, so this is a failback, which must leave no record out.
		case l.Bare[name]:
			// The source's topic is itself a copy, and is read directly from the brokers. Their offsets are not those that clients see
			// through Lockstep (H18).
		default:
			names = append(names, name)
		}
	}
	return names, nil
}

// notePoints asks the source where the copies of some topics begin, and stores that.
//
// A point lies below the last stable offset, so a transaction that is open is copied whole. It lies at least one offset
// below, because a log without any leader epoch could not prove to a failback that it continues the source's.
func (s *Syncer) notePoints(ctx context.Context, l *Snapshot, names []string) error {
	if len(names) == 0 {
		return nil
	}
	starts, stable, _ := ask.Bounds(ctx, s.o.Client, logread.Stable, names...) // each partition has its own error
	first := stable
	if at := s.o.Begin.At; !at.IsZero() {
		first, _ = ask.Offsets(ctx, s.o.Client, logread.After(at.UnixMilli()), names...)
	}
	var notes []*ledger.Note
	for _, name := range names {
		p := beginnote.Point{
			Cluster: l.Cluster,
			TopicID: ledger.ID(l.Found[name].ID),
			Offsets: make([]int64, len(l.Found[name].Partitions)),
		}
		for i := range p.Offsets {
			n := int32(i)
			start := starts.Of(name, n)
			from := first.Of(name, n)
			end := stable.Of(name, n)
			if err := cmp.Or(start.Err, from.Err, end.Err); err != nil {
				return fmt.Errorf("%s: %w", partkey.Of(name, n), err)
			}
			if at := min(from.Offset, end.Offset-1); at > start.Offset {
				p.Offsets[i] = at
			}
		}
		if !slices.ContainsFunc(p.Offsets, func(at int64) bool { return at > 0 }) {
			continue
		}
		notes = append(notes, beginnote.Here.New(name, p))
	}
	if err := s.local.Writer.PutNotes(ctx, notes...); err != nil {
		return err
	}
	s.log.Info("topics.begin_at leaves out the older records of topics", "topics", len(notes))
	return nil
}

// placeBeginning has the ledger say where a topic's logs begin, before a partition is cut or copied.
// began says that the topic's copy has begun. t.taken has the partitions that held records here before that, and is nil if the destination
// had no such topic.
func (s *Syncer) placeBeginning(ctx context.Context, t *Topic, began bool) error {
	name, view := t.Source.Topic, s.local.View
	if err := s.awaitHome(ctx, t); err != nil {
		return err
	}

	isNew := !began && len(t.taken) == 0 // No copy has begun, and the destination has no records under this name.
	if isNew && s.begin.err != nil && s.mayBeginLate(name, t.Configs) {
		return s.begin.err // The points are not all stored and read yet, so the copy waits. It might otherwise begin at the wrong offsets.
	}

	// A failback must know the point at which the source's copy has begun. It would otherwise take the missing records for deleted, and
	// delete them here too. It may be a failback if the topic exists here already, or a partition has yet to be cut.
	returns := t.taken != nil
	view.EachOf(name, func(e *ledger.Partition) {
		returns = returns || awaitsCut(e)
	})
	followed, _ := s.theirs.Followed()
	if !returns || followed == nil {
		return nil
	}
	theirs, err := s.theirs.Sync(ctx, followed, time.Time{})
	if err != nil {
		return err
	}
	p, err := beginnote.Here.Get(theirs, name)
	had, _ := beginnote.There.Get(view, name) // one that can't be read is replaced by its original
	if p == nil || p.Cluster != s.local.Instance.ClusterID() || reflect.DeepEqual(p, had) {
		return err
	}
	return s.local.Writer.PutNotes(ctx, beginnote.There.New(name, *p))
}

// awaitsCut reports whether a partition has been started, and its log has yet to be aligned with the source's.
func awaitsCut(e *ledger.Partition) bool {
	return e.Record != nil && e.Record.State.Active() && !Bound(e)
}

// lacksKeys warns of a topic that has become compacted after its copy has left out records.
func (s *Syncer) lacksKeys(t *Topic) (warnings []string) {
	if !t.Configs.Compacted() || beginnote.Here.Find(s.local.View, t.Source.Topic) == nil {
		return nil
	}
	s.local.View.EachOf(t.Source.Topic, func(e *ledger.Partition) {
		if warnings != nil || !Bound(e) {
			return // One warning is enough. A partition that is failed over, or has yet to be aligned with the source, doesn't count.
		}
		if e.Log.Start > 0 && e.Log.Start == beginnote.Of(s.local.View, e.Record) {
			// The log still starts where topics.begin_at has put it, so the records below were left out, and not deleted on the source.
			warnings = []string{
				`the topic is compacted now, and its copy lacks the keys that were last written before topics.begin_at: see "Start a topic anew" in docs/troubleshooting.md`,
			}
		}
	})
	return warnings
}
