package topics

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicadmin"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// SyncLimit bounds a look at the source, and separately the sync that follows it.
const SyncLimit = 2 * time.Minute

// PendingPause is how soon a topic that waits for other instances' records is
// looked at again.
const PendingPause = 500 * time.Millisecond

// Pending reports whether a topic waits for ledger records.
func (s *Syncer) Pending() bool {
	for _, t := range s.State().Topics {
		if errors.Is(t.Err, ErrPending) {
			return true
		}
	}
	return false
}

// sync makes the destination's topics fit a snapshot of the source. A topic that
// can't be mirrored keeps its error, and does not hold up the others.
func (s *Syncer) sync(ctx context.Context, l *Snapshot) error {
	ctx, cancel := transit.WithTimeout(ctx, SyncLimit, s.o.Client, s.local.Client)
	defer cancel()
	found := maps.Clone(l.Found)
	left := maps.Clone(l.Left)
	// The look may be older than a drill's end.
	maps.DeleteFunc(found, func(name string, _ kadm.TopicDetail) bool { return Discarded(s.local.View, name) })
	s.leaveToAdopters(found)
	if s.Deleted() {
		clear(found)
		clear(left)
	}

	was := s.State()
	if was.Cluster != "" && was.Cluster != l.Cluster {
		return fmt.Errorf("the source's cluster id changed from %s to %s: is source.bootstrap right? Nothing is mirrored until it is %s again",
			was.Cluster, l.Cluster, was.Cluster)
	}
	if self := s.local.Instance.ClusterID(); self == l.Cluster && self != "" {
		return fmt.Errorf("source and destination are the same cluster (%s): correct source.bootstrap; nothing is mirrored until then",
			self)
	}

	old := was.Topics
	bare := l.Bare
	src := l.Configs
	s.publish(func(st *State) {
		st.Cluster = l.Cluster
		st.Bare = bare
	})
	s.host.Accepted(l)
	names := sortedKeys(found)
	known, err := topicadmin.Defaults(ctx, s.local.Client, s.local.View.Name())
	if err != nil {
		return err
	}

	originals := s.originalsDue()
	owned := s.local.Owned.Mine()
	unnoted := s.followDeletions(ctx, l)
	s.begin.err = s.decideBeginnings(ctx, l)

	next := make(map[string]*Topic, len(found))
	var g errgroup.Group
	g.SetLimit(atOnce)
	for _, name := range names {
		prev := old[name]
		// The last sync went by the same snapshot of the source, and this instance had the same share of the partitions. A topic that
		// would come out the same is skipped then, which saves its requests to the clusters.
		sameInputs := was.look == l && was.owned == owned
		if prev != nil && sameInputs && s.unchanged(prev) {
			next[name] = prev
			continue
		}

		t := &Topic{Source: found[name], Configs: src[name]}
		next[name] = t
		// The last sync left the destination's topic (Dest) ready for writes.
		wasReady := prev != nil && prev.Err == nil && prev.Dest != nil
		if wasReady && (prev.Source.ID == t.Source.ID || s.begun(name)) {
			// The source's topic is the same, or its copy has begun. Its partitions keep running if this sync fails for it.
			t.Dest = prev.Dest
		}
		g.Go(func() error {
			t.Err = s.ensure(ctx, t, src[name], known, bare, l.Listed)
			s.report(name, old[name], t)
			return nil
		})
	}
	_ = g.Wait()

	// A topic can be missing from the list because the user may no longer describe it, or because a broker's metadata is stale. It counts
	// as gone only if two snapshots in a row lack it. missed is the time of the first.
	if err := s.missing(ctx, old, next); err != nil {
		return err
	}
	for name, t := range old {
		switch {
		case next[name] != nil:
			// The source lists the topic, or refuses to describe it.
		case !t.missed.IsZero() && !t.missed.Equal(l.Began):
			// An earlier snapshot has lacked it too, so it is gone.
		case s.Deleted() || !s.o.Filter.Match(name):
			// The list lacks it because the mirror no longer selects it.
		default:
			gone := *t
			gone.missed = l.Began
			next[name] = &gone
		}
	}
	for name, t := range old {
		if next[name] == nil && t.Err != nil {
			s.host.Failed(name, "", false)
		}
	}

	s.publish(func(st *State) {
		st.Topics = next
		st.left = left
		st.originals = originals
		st.unnoted = unnoted
		st.At = l.Began
		st.look = l
		st.owned = owned
	})
	s.warnOfConfigs(old, next)
	return nil
}

// leaveToAdopters takes out the new topics that another wave has just created on the source. The selection hears of that only a
// moment later, and a topic that had got its records under this name would stay behind at that wave's switch.
func (s *Syncer) leaveToAdopters(found map[string]kadm.TopicDetail) {
	theirs, _ := s.theirs.Followed()
	if theirs == nil {
		return
	}
	maps.DeleteFunc(found, func(topic string, _ kadm.TopicDetail) bool {
		return !s.local.View.HasTopic(topic) && cmp.Or(wavenote.JustAdopted(theirs, topic), s.o.Name) != s.o.Name
	})
}

// missing asks by name for the topics that the source no longer lists. A topic
// that the user may not describe is reported as such, and its partitions keep
// running.
func (s *Syncer) missing(ctx context.Context, old, next map[string]*Topic) error {
	var names []string
	for name := range old {
		if next[name] == nil && !s.Deleted() && s.o.Filter.Match(name) {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	ts, err := ask.Topics(ctx, s.o.Client, names...)
	if err != nil {
		return fmt.Errorf("look up topics of the source that it does not list any more: %w", err)
	}
	for _, name := range names {
		if !errors.Is(ts.Topic(name).Err, kerr.TopicAuthorizationFailed) {
			continue
		}
		now := *old[name]
		now.missed = time.Time{}
		now.Err = refuse("authorization", "topic %s can't be looked up on the source any more (needs Describe and Read on it): %w",
			name, ts.Topic(name).Err)
		next[name] = &now
		s.report(name, old[name], &now)
	}
	return nil
}

// ledgerLost is the reason of a topic whose records were lost with a ledger.
const ledgerLost = "ledger_lost"

func (s *Syncer) ensure(ctx context.Context, t *Topic, src, known topicrules.Configs, bare map[string]bool, listed time.Time) error {
	name := t.Source.Topic
	switch {
	case s.local.View.Lost(name): // it may have failed over, and then the source's configs could delete its records
		t.Dest = nil
		return refuse(ledgerLost, "topic %s is refused, because %w", name, &ledger.LostError{})
	case t.Source.Err != nil:
		return refuse("source_topic", "topic %s can't be used on the source: %w", name, t.Source.Err)
	case bare[name]:
		return refuse(fault.BareMirror, "topic %s: %w", name, chunks.ErrBareMirror)
	case src == nil:
		return refuse("describe_configs", "the configs of topic %s can't be read on the source: grant DescribeConfigs on it", name)
	}
	if was := s.recordedSource(name); was != "" && s.State().Cluster != was {
		return refuse("source_cluster_changed",
			"topic %s was mirrored from cluster %s, but source.bootstrap leads to cluster %s: "+
				"correct it, or follow \"Start a topic anew\" in docs/troubleshooting.md",
			name, was, s.State().Cluster)
	}
	by := s.mirroredBy(name)
	byAnother := by != "" && by != s.o.Name
	if byAnother && (s.o.Kin == nil || !s.o.Kin(by)) {
		// Two mirrors must not write into one topic. But each wave has a mirror's name of its own in the ledger, and a topic may pass
		// between the waves of one mirror (Kin).
		return refuse("two_mirrors", "topic %s is mirrored by %q already: exclude it from mirror %q", name, by, s.o.Name)
	}

	have, err := s.destination(ctx, name)
	if err != nil {
		return err
	}
	l := lifeOf(s.local.View, name)
	if err := l.note.Err(); err != nil && !l.Begun { // clients may have deleted the topic here
		t.Dest = nil
		return err
	}
	f, err := s.factsOf(ctx, t, l, have, listed)
	if err != nil {
		return err
	}

	next := Next(f)
	began := l.Begun
	switch next {
	case Mirror:
	case TakeOver:
		began, err = s.ownOrTaken(ctx, t, have, listed)
		if err != nil {
			return err
		}
	case Rest, Adopt:
		return s.rest(ctx, t, l, f, have)
	case Keep, Hold:
		return s.hold(ctx, t, l, have, next == Keep)
	case Leave:
		t.Dest = nil
		if f.Ledger != Retired {
			return echoed()
		}
		return refuse("destination_topic_deleted", "it was deleted here after its failover: %s mirrors the source's topic again",
			problem.Run("failback --mirror", s.o.Name, "--topic", name))
	default: // followTopics or followDeletions acts first
		t.Dest = nil
		s.local.Instance.RefreshDestination()
		return ErrPending
	}

	if !s.announced(t) {
		return ErrPending
	}
	if err := s.placeBeginning(ctx, t, began); err != nil {
		return err
	}
	if err := s.closeNote(ctx, l); err != nil {
		return err
	}
	if err := s.chooseID(ctx, t, began, s.o.Filter.AllSourceIDs()); err != nil {
		return err
	}

	// The ledger knows each partition before the topic is created: no client
	// may ever take the topic for an ordinary one and see physical offsets.
	if err := s.records(ctx, t, listed); err != nil {
		return err
	}
	err = s.fitTopic(ctx, t, have, known, began)
	if have == nil && (s.local.Leaving(name) || !s.local.View.HasTopic(name)) { // it has ended while it was being created
		t.Dest = nil
		return cmp.Or(s.dropUnborn(ctx, name, ledger.ID(t.Source.ID)), ErrPending)
	}
	return err
}

// factsOf gathers the facts about a topic that the source has listed at the time listed. have is nil if the destination lacks it. f.Source
// compares the source's topic with the one that the ledger names. l.note is the ledger's entry about a deletion of the topic. The stage
// Retired means that clients have deleted it here after a failover, which bars it from being mirrored again.
func (s *Syncer) factsOf(ctx context.Context, t *Topic, l life, have *kadm.TopicDetail, listed time.Time) (Facts, error) {
	f := Facts{Source: s.sourceSide(ctx, l, t.Source, listed), Destination: Absent, Ledger: l.stage}
	if have != nil {
		f.Destination = compare(&Shape{ID: ledger.ID(have.ID)}, l.Here, 0)
	}

	listedBeforeNote := l.note != nil && listed.Before(l.note.At)
	noCopy := !l.Begun && have == nil
	switch {
	case listedBeforeNote && f.Source == Same && l.stage != Retired:
		f.Source = Unknown // The list is older than the noted deletion, so it doesn't prove that the topic still exists.
	case l.stage == Retired && l.note.Mirror != s.o.Name && f.Source == Other:
		f.Ledger = Ended // The deleted topic was another mirror's and had another id, so this one may be mirrored.
	case noCopy && l.stage != Retired && s.Echoes(ctx, l.Topic, listed):
		f.Source = Echo // The source's topic is a copy of one that this cluster had, so it must not be mirrored back.
	case l.stage == Following && f.Source == Same && t.grownWithoutID(l.Partitions):
		// Without a topic id, more partitions may mean another topic of the same name.
		same, err := s.continues(ctx, l.Topic)
		if err != nil {
			t.onlyRecorded(l)
			return f, err
		}
		if !same {
			f.Source = Doubtful
		}
	}
	return f, nil
}

// grownWithoutID reports whether the source's topic has no id, and more partitions than the ledger has recorded.
func (t *Topic) grownWithoutID(recorded int32) bool {
	return t.Source.ID == (kadm.TopicID{}) && len(t.Source.Partitions) > int(recorded)
}

// rest plans a topic that is STOPPED, and changes nothing on the destination.
func (s *Syncer) rest(ctx context.Context, t *Topic, l life, f Facts, have *kadm.TopicDetail) (err error) {
	t.rested = true
	if f.Source == Same {
		err = s.closeNote(ctx, l)
	}
	if here, there := len(have.Partitions), len(t.Source.Partitions); here > there {
		t.Dest = nil
		t.barred = partitionCount(l.Topic, here, there)
	} else if err == nil {
		t.Dest, err = s.destinationOnly(ctx, have)
	}
	return err
}

// closeNote removes the ledger's note about a topic's deletion, once every partition belongs to a copy of the source's present topic.
func (s *Syncer) closeNote(ctx context.Context, l life) error {
	readable := l.note != nil && l.note.Err() == nil
	switch {
	case !readable:
		return nil // There is no note, or one that can't be read and so must stay.
	case !l.Begun:
		return nil // No new copy has begun, so the note is all that tells of the deletion.
	case !s.local.Owned.Has(deletenote.Home(l.Topic)):
		return nil // Only the instance that mirrors partition 0 changes the note.
	}

	whole := true
	s.local.View.EachOf(l.Topic, func(e *ledger.Partition) { whole = whole && Begun(e) })
	if !whole {
		return nil
	}
	return s.local.renote(ctx, l, nil)
}

// ErrPending means that a topic must wait briefly, usually for another instance to
// write the first ledger records of its partitions.
var ErrPending = errors.New("waiting for the ledger records of all partitions")

// begun reports whether the mirror has created or taken over the destination's
// topic.
func (s *Syncer) begun(topic string) bool { return deletenote.CopyOf(s.local.View, topic).Begun }

// mirroredBy is the mirror that the ledger names for a topic.
func (s *Syncer) mirroredBy(topic string) string {
	if p := s.local.View.Partition(topic, 0); Bound(p) {
		return p.Record.Mirror
	}
	return ""
}

// recordedSource is the source cluster that the ledger names for a topic.
func (s *Syncer) recordedSource(topic string) string {
	if p := s.local.View.Partition(topic, 0); Bound(p) {
		return p.Record.SourceCluster
	}
	return ""
}

// report logs each change of a topic's error and updates the metric.
func (s *Syncer) report(name string, old, now *Topic) {
	if errors.Is(now.Err, ErrPending) {
		return
	}
	var before error
	if old != nil {
		before = old.Err
	}
	reason := Reason(now.Err)
	switch {
	case now.Err != nil && before != nil && before.Error() == now.Err.Error():
	case reason == fault.Loop: // at two sites, that is every topic of the other direction
		s.log.Debug("topic is not mirrored in this direction", "topic", name, "why", now.Err)
	case Elsewhere(now.Err):
		s.log.Info("topic is not mirrored", "topic", name, "why", now.Err)
	case now.Err != nil:
		s.log.Error("topic can't be mirrored", "topic", name, "reason", reason, "err", now.Err)
	case now.Err == nil && before != nil:
		s.log.Info("topic can be mirrored", "topic", name)
	}
	s.host.Failed(name, reason, now.Err != nil && !Elsewhere(now.Err))
}
