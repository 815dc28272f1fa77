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

// With topics.begin_at, a mirror skips old records, and begins at the source's end or at a given time. One instance stores each topic's
// starting offsets ([beginnote.Point]) in the ledger. It does so only once, for the topics that exist when the mirror first selects them. A
// topic that appears later is copied in full, and so is any topic in case of doubt.

// BeginAt is a mirror's topics.begin_at setting. It makes the copies of some topics skip old records, and begin at a given time or at the
// source's end.
type BeginAt struct {
	At     time.Time               // the time at which the copies begin; zero means at the source's end
	Topics *topicrules.TopicFilter // the topics to which the setting applies
}

// beginState is an instance's progress in reading from the ledger the offsets at which a mirror's copies begin. These offsets exist if
// topics.begin_at is set, which skips old records. If that setting can apply to a new topic, the instance doesn't copy the topic until it
// has read all the offsets.
type beginState struct {
	// seen is when this instance first read in the ledger that the offsets have been chosen for the current topics.include and
	// topics.exclude.
	seen time.Time
	err  error // why new topics can't be set up yet
}

// maySkipOldRecords reports whether topics.begin_at can apply to a topic. It never applies to a compacted topic, because the copy would
// lack keys.
func (s *Syncer) maySkipOldRecords(name string, configs topicrules.Configs) bool {
	switch {
	case s.o.Begin == nil:
		return false // topics.begin_at is not set, so every topic is copied in full.
	case ledger.IsDrillTopic(name), !s.o.Begin.Topics.Match(name):
		return false // topics.begin_at never applies to a drill's topic, and can be limited to certain topics.
	}
	// A topic whose configs are unknown may be compacted.
	return configs != nil && !configs.Compacted()
}

// decideBeginOffsets chooses and stores the starting offsets for topics.begin_at, if this instance is responsible for that. It returns nil
// once this instance has read all of the mirror's starting offsets from the ledger.
func (s *Syncer) decideBeginOffsets(ctx context.Context, l *Snapshot) error {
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
		// The ledger says that the starting offsets have been chosen. But the ledger topic has many partitions, so this instance may not
		// have read the offsets themselves yet. Wait until it has. The offsets are not needed here: each is looked up when mirroring of its
		// partition begins.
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
		err = s.storeBeginOffsets(ctx, l, names)
	}
	if err != nil {
		return fmt.Errorf("find the offsets for topics.begin_at: %w", err)
	}
	if err := s.local.Writer.PutNotes(ctx, beginnote.Decided.New(s.o.Name, now)); err != nil {
		return err
	}
	return ErrPending
}

// newlySelected returns the topics for which starting offsets must be chosen now. l has the source's topics. was has the topics.include and
// topics.exclude for which starting offsets were last stored.
func (s *Syncer) newlySelected(ctx context.Context, l *Snapshot, was beginnote.Selection) (names []string, _ error) {
	before, err := topicrules.NewTopicFilter(was.Include, was.Exclude)
	if err != nil {
		return nil, err
	}
	view := s.local.View
	self := s.local.Instance.ClusterID()
	// The source's own ledger, if there is one, shows which topics the source has mirrored from this cluster.
	mirroredFromLocal := map[string]bool{}
	failedOver := false
	if followed, _ := s.sourceLedger.Followed(); followed != nil {
		theirs, err := s.sourceLedger.Sync(ctx, followed, l.Listed)
		if err != nil {
			return nil, err
		}
		theirs.Each(func(e *ledger.Partition) {
			if r := e.Record; r != nil && r.SourceCluster == self {
				mirroredFromLocal[e.Topic] = true
				failedOver = failedOver || (r.State == epoch.StateStopped && !ledger.IsDrillTopic(e.Topic))
			}
		})
	}
	if failedOver {
		// The clients have failed over to the source. The source's new topics contain what the clients have written since then, and none of
		// those records may be skipped.
		s.log.Info("topics.begin_at does not apply, because this mirror is the way back after a failover")
		return nil, nil
	}
	for _, name := range sortedKeys(l.Found) {
		t := l.Found[name]
		switch p, err := beginnote.Local.Get(view, name); {
		case err != nil:
			// An earlier attempt may have stored offsets that can't be read, and they must not be replaced.
		case p != nil && p.Cluster == l.Cluster && p.TopicID == ledger.ID(t.ID):
			// An earlier attempt has stored offsets for this same topic, and copying may already have begun at those offsets.
		case t.Err != nil, !s.maySkipOldRecords(name, l.Configs[name]):
			// The source reports an error for the topic, or topics.begin_at can't apply to it. So the topic is copied in full.
		case before.Match(name), view.HasTopic(name):
			// The mirror has selected the topic before, or the topic is already in the ledger, so its starting offsets are already decided.
		case mirroredFromLocal[name]:
			// The source has mirrored the topic from this cluster. So this is a failback, which must not skip any record.
		case l.Unproxied[name]:
			// The source's topic is itself a copy, and is read directly from the brokers. The brokers' offsets differ from the offsets that
			// clients see through Lockstep, so a starting offset from the brokers would be wrong (H18).
		default:
			names = append(names, name)
		}
	}
	return names, nil
}

// storeBeginOffsets queries the source for the offsets at which the copies of the named topics begin, and stores the offsets in the ledger.
//
// A starting offset is at most the last stable offset minus one. So an open transaction is copied in full, and the copy isn't empty. An
// empty copy has no leader epoch, and a failback needs one to verify that the copy continues the source's log.
func (s *Syncer) storeBeginOffsets(ctx context.Context, l *Snapshot, names []string) error {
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
		notes = append(notes, beginnote.Local.New(name, p))
	}
	if err := s.local.Writer.PutNotes(ctx, notes...); err != nil {
		return err
	}
	s.log.Info("topics.begin_at leaves out the older records of topics", "topics", len(notes))
	return nil
}

// ensureBeginOffsets makes sure that the ledger has the offsets at which a topic's copy begins, if topics.begin_at skips old records. It
// must run before any partition is copied, or is truncated by a failback. The parameter began is true if copying of the topic has begun.
//
// t.takenOver has the partitions that contained records on the destination before mirroring. It is nil if the destination had no such
// topic.
func (s *Syncer) ensureBeginOffsets(ctx context.Context, t *Topic, began bool) error {
	name, view := t.Source.Topic, s.local.View
	if err := s.refuseAutoCreated(ctx, t); err != nil {
		return err
	}

	isNew := !began && len(t.takenOver) == 0 // No copy has begun, and the destination has no records under this name.
	if isNew && s.begin.err != nil && s.maySkipOldRecords(name, t.Configs) {
		// The starting offsets are not all stored and read yet. The copy must wait, or it might begin at the wrong offsets.
		return s.begin.err
	}

	// In a failback, the other cluster has earlier copied the topic from this cluster, and may have skipped old records because of
	// topics.begin_at. Those records must not be mistaken for deleted ones, or the mirror would delete them on this cluster too. So the
	// other cluster's starting offsets are stored in this cluster's ledger.
	//
	// A failback is possible if the topic already exists on this cluster, or if a partition still awaits log alignment.
	maybeFailback := t.takenOver != nil
	view.EachOf(name, func(e *ledger.Partition) {
		maybeFailback = maybeFailback || awaitsAlignment(e)
	})
	followed, _ := s.sourceLedger.Followed()
	if !maybeFailback || followed == nil {
		return nil
	}
	theirs, err := s.sourceLedger.Sync(ctx, followed, time.Time{})
	if err != nil {
		return err
	}
	p, err := beginnote.Local.Get(theirs, name)
	had, _ := beginnote.Remote.Get(view, name) // An unreadable note is replaced by the note from the source's ledger.
	if p == nil || p.Cluster != s.local.Instance.ClusterID() || reflect.DeepEqual(p, had) {
		return err
	}
	return s.local.Writer.PutNotes(ctx, beginnote.Remote.New(name, *p))
}

// awaitsAlignment reports whether a partition is set to be mirrored, but its log has not yet been aligned with the source's log.
func awaitsAlignment(e *ledger.Partition) bool {
	return e.Record != nil && e.Record.State.Active() && !Bound(e)
}

// missingKeysWarnings returns a warning if a topic became compacted after topics.begin_at made its copy skip records.
func (s *Syncer) missingKeysWarnings(t *Topic) (warnings []string) {
	if !t.Configs.Compacted() || beginnote.Local.Find(s.local.View, t.Source.Topic) == nil {
		return nil
	}
	s.local.View.EachOf(t.Source.Topic, func(e *ledger.Partition) {
		if warnings != nil || !Bound(e) {
			// One warning is enough. A partition is ignored if it has failed over, or has not yet been aligned with the source.
			return
		}
		if e.Log.Start > 0 && e.Log.Start == beginnote.Of(s.local.View, e.Record) {
			// The log still starts at the offset that topics.begin_at chose. So the older records are missing because they were skipped,
			// rather than because the source deleted them.
			warnings = []string{
				`the topic is compacted now, and its copy lacks the keys that were last written before topics.begin_at: see "Start a topic anew" in docs/troubleshooting.md`,
			}
		}
	})
	return warnings
}
