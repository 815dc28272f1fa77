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

// SyncTimeout limits the time for taking a snapshot of the source's topics. The sync that follows has a separate timeout of the same
// length.
const SyncTimeout = 2 * time.Minute

// PendingPause is the delay between attempts to set a new topic up for mirroring. A topic can be created only when all its partitions have
// ledger entries, and other instances may still have to write some of them.
const PendingPause = 500 * time.Millisecond

// Pending reports whether any topic is waiting for ledger entries.
func (s *Syncer) Pending() bool {
	for _, t := range s.State().Topics {
		if errors.Is(t.Err, ErrPending) {
			return true
		}
	}
	return false
}

// sync updates the destination's topics to match a snapshot of the source. If a topic can't be mirrored, its error is stored in the
// [State], and the other topics are still synced.
func (s *Syncer) sync(ctx context.Context, l *Snapshot) error {
	ctx, cancel := transit.WithTimeout(ctx, SyncTimeout, s.o.Client, s.local.Client)
	defer cancel()
	found := maps.Clone(l.Found)
	skipped := maps.Clone(l.Skipped)
	// A drill may have ended since the snapshot was taken.
	maps.DeleteFunc(found, func(name string, _ kadm.TopicDetail) bool { return DrillEnded(s.local.View, name) })
	s.skipOtherWavesTopics(found)
	if s.Deleted() {
		clear(found)
		clear(skipped)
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
	s.publish(func(st *State) {
		st.Cluster = l.Cluster
		st.Unproxied = l.Unproxied
	})
	s.host.SyncStarted(l)
	names := sortedKeys(found)
	known, err := topicadmin.Defaults(ctx, s.local.Client, s.local.View.Name())
	if err != nil {
		return err
	}

	originals := s.originalsDue()
	owned := s.local.Owned.Mine()
	unstored := s.syncDeletions(ctx, l)
	s.begin.err = s.decideBeginOffsets(ctx, l)

	next := make(map[string]*Topic, len(found))
	var g errgroup.Group
	g.SetLimit(maxConcurrentTopics)
	for _, name := range names {
		prev := old[name]
		// sameInputs is true if the last sync used the same snapshot, and this instance owned the same ledger partitions. A topic whose
		// result would not change is then skipped, which saves requests to the clusters.
		sameInputs := was.snapshot == l && was.owned == owned
		if prev != nil && sameInputs && s.unchanged(prev) {
			next[name] = prev
			continue
		}

		t := &Topic{Source: found[name], Configs: l.Configs[name]}
		next[name] = t
		// The last sync left the destination's topic (Dest) ready for writes.
		wasReady := prev != nil && prev.Err == nil && prev.Dest != nil
		if wasReady && (prev.Source.ID == t.Source.ID || s.begun(name)) {
			// The source's topic is the same, or copying has begun. Dest is kept, so that the partitions are still mirrored if this sync
			// fails for the topic.
			t.Dest = prev.Dest
		}
		g.Go(func() error {
			t.Err = s.syncTopic(ctx, t, known, l)
			if isNewFailure(prev, t) && s.mayHaveChanged(ctx, found[name]) {
				t.Err = ErrPending
				s.RequestSync()
			}
			s.reportError(name, prev, t)
			return nil
		})
	}
	_ = g.Wait()

	// A topic can be missing from a snapshot of the source's topics although it still exists. Lockstep may have lost the Describe
	// permission, which checkUnlisted detects. Or a broker's metadata may be stale. So the loop below treats a topic as gone only if two
	// snapshots in a row lack it. missingSince is the time of the first of those snapshots.
	if err := s.checkUnlisted(ctx, old, next); err != nil {
		return err
	}
	for name, t := range old {
		switch {
		case next[name] != nil:
			// The source lists the topic, or refuses to describe it.
		case !t.missingSince.IsZero() && !t.missingSince.Equal(l.Began):
			// An earlier snapshot lacked the topic too, so the topic is gone.
		case s.Deleted() || !s.o.Filter.Match(name):
			// The topic is missing from the list because the mirror no longer selects it.
		default:
			gone := *t
			gone.missingSince = l.Began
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
		st.skipped = skipped
		st.originals = originals
		st.deletionsUnstored = unstored
		st.At = l.Began
		st.snapshot = l
		st.owned = owned
	})
	s.warnOfConfigs(old, next)
	return nil
}

// skipOtherWavesTopics removes from found the new source topics that clients of another wave have just created. Each wave runs as a mirror
// of its own, and such a topic belongs to the wave of its creator. This mirror's topic filter omits the topic too, but is updated a moment
// later. If this mirror entered the topic in the ledger in the meantime, the other wave's switch would not include the topic.
func (s *Syncer) skipOtherWavesTopics(found map[string]kadm.TopicDetail) {
	theirs, _ := s.sourceLedger.Followed()
	if theirs == nil {
		return
	}
	maps.DeleteFunc(found, func(topic string, _ kadm.TopicDetail) bool {
		return !s.local.View.HasTopic(topic) && cmp.Or(wavenote.JustAdopted(theirs, topic), s.o.Name) != s.o.Name
	})
}

// checkUnlisted requests metadata, by name, for the topics that the source no longer lists. That reveals the topics that are unlisted only
// because Lockstep has lost the Describe permission. Such a topic is not treated as deleted. Its authorization error is reported, and the
// mirror goes on trying to copy its partitions.
func (s *Syncer) checkUnlisted(ctx context.Context, old, next map[string]*Topic) error {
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
		now.missingSince = time.Time{}
		now.Err = refuse("authorization", "topic %s can't be looked up on the source any more (needs Describe and Read on it): %w",
			name, ts.Topic(name).Err)
		next[name] = &now
		s.reportError(name, old[name], &now)
	}
	return nil
}

// ledgerLost is the reason for refusing a topic whose entries were in a ledger that has been lost.
const ledgerLost = "ledger_lost"

func (s *Syncer) syncTopic(ctx context.Context, t *Topic, known topicrules.Configs, snapshot *Snapshot) error {
	name := t.Source.Topic
	listed := snapshot.Listed
	switch {
	case s.local.View.Lost(name):
		// The topic's ledger entries are lost, so it is unknown whether the topic has failed over. If it has, the source's retention or
		// compaction configs could delete records that clients have written to this cluster.
		t.Dest = nil
		return refuse(ledgerLost, "topic %s is refused, because %w", name, &ledger.LostError{})
	case t.Source.Err != nil:
		return refuse("source_topic", "topic %s can't be used on the source: %w", name, t.Source.Err)
	case snapshot.Unproxied[name]:
		return refuse(fault.BareMirror, "topic %s: %w", name, chunks.ErrBareMirror)
	case t.Configs == nil:
		return snapshot.missingConfigs(name)
	}
	if was := s.sourceInLedger(name); was != "" && s.State().Cluster != was {
		return refuse("source_cluster_changed",
			"topic %s was mirrored from cluster %s, but source.bootstrap leads to cluster %s: "+
				"correct it, or follow \"Start a topic anew\" in docs/troubleshooting.md",
			name, was, s.State().Cluster)
	}
	by := s.mirroredBy(name)
	byAnother := by != "" && by != s.o.Name
	if byAnother && (s.o.IsSiblingWave == nil || !s.o.IsSiblingWave(by)) {
		// Two mirrors must not write into one topic. But each wave appears in the ledger under its own mirror name, and a topic may move
		// between the waves of one mirror.
		return refuse("two_mirrors", "topic %s is mirrored by %q already: exclude it from mirror %q", name, by, s.o.Name)
	}

	have, err := s.lookupDestination(ctx, name)
	if err != nil {
		return err
	}
	l := ledgerStateOf(s.local.View, name)
	if err := l.note.Err(); err != nil && !l.Begun {
		// The unreadable deletion note might say that clients have deleted the topic on this cluster, so copying must not begin.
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
		began, err = s.takeOverUnlessBegun(ctx, t, have, listed)
		if err != nil {
			return err
		}
	case NoChange, Adopt:
		return s.describeStopped(ctx, t, l, f, have)
	case Keep, Freeze:
		return s.freezeRecreated(ctx, t, l, have, next == Keep)
	case Skip:
		t.Dest = nil
		if f.Stage != Retired {
			return loopError()
		}
		return refuse("destination_topic_deleted", "it was deleted here after its failover: %s mirrors the source's topic again",
			problem.Run("failback --mirror", s.o.Name, "--topic", name))
	default: // reconcileLoop or syncDeletions must act first
		t.Dest = nil
		s.local.Instance.RefreshDestination()
		return ErrPending
	}

	if !s.mayRegister(t) {
		return ErrPending
	}
	if err := s.ensureBeginOffsets(ctx, t, began); err != nil {
		return err
	}
	if err := s.clearDeletionNote(ctx, l); err != nil {
		return err
	}
	if err := s.chooseID(ctx, t, began, s.o.Filter.AllSourceIDs()); err != nil {
		return err
	}

	// Each partition gets its ledger entry before the topic is created. Otherwise the topic could be served as an ordinary topic, and
	// clients would see the broker's offsets instead of the source's.
	if err := s.registerPartitions(ctx, t, listed); err != nil {
		return err
	}
	err = s.syncDestination(ctx, t, have, known, began)
	if have == nil && (s.local.BeingRemoved(name) || !s.local.View.HasTopic(name)) {
		// The topic's removal from the ledger began while the topic was being created.
		t.Dest = nil
		return cmp.Or(s.dropUncopied(ctx, name, ledger.ID(t.Source.ID)), ErrPending)
	}
	return err
}

// isNewFailure reports whether now has an error that would call for an operator, and that the previous result lacks. prev may be nil.
func isNewFailure(prev, now *Topic) bool {
	if now.Err == nil || errors.Is(now.Err, ErrPending) || isOrdinary(now.Err) {
		return false
	}
	return prev == nil || prev.Err == nil || prev.Err.Error() != now.Err.Error()
}

// isOrdinary reports whether err keeps a topic from being mirrored for a reason that needs no operator.
func isOrdinary(err error) bool { return IsExpectedRefusal(err) || errors.Is(err, errArchiving) }

// mayHaveChanged reports whether the source's topic may have been deleted, replaced or given more partitions since a snapshot listed it.
// Another instance may already have followed that change, so an error that comes from the older snapshot says nothing.
func (s *Syncer) mayHaveChanged(ctx context.Context, listed kadm.TopicDetail) bool {
	now, err := ask.Topics(ctx, s.o.Client, listed.Topic)
	switch {
	case errors.Is(ctx.Err(), context.Canceled):
		return true // The mirror is shutting down, and whoever syncs next looks again.
	case ctx.Err() != nil:
		return false // The sync has run out of time, which is worth reporting.
	case err != nil:
		return true // If the source stays unreachable, the next snapshot fails and reports that.
	}
	have, sure := listingOf(now)(listed.Topic)
	if !sure {
		return false
	}
	switch compare(have, ledger.ID(listed.ID), int32(len(listed.Partitions))) {
	case Absent:
		return listed.Err == nil
	case Other, Grown:
		return true
	}
	return false
}

// factsOf compares a topic on the source and on the destination with the ledger. From the result, [Next] decides whether the topic is
// mirrored. The parameters are:
//   - t: the source's topic, as it was at the time listed.
//   - l: the topic's state in the ledger. Its stage is Retired if clients deleted the copy after a failover, so that the topic must not be
//     mirrored again.
//   - have: the destination's topic, or nil.
func (s *Syncer) factsOf(ctx context.Context, t *Topic, l topicLedgerState, have *kadm.TopicDetail, listed time.Time) (Facts, error) {
	f := Facts{Source: s.compareSource(ctx, l, t.Source, listed), Destination: Absent, Stage: l.stage}
	if have != nil {
		f.Destination = compare(&IDAndCount{ID: ledger.ID(have.ID)}, l.Here, 0)
	}

	listedBeforeNote := l.note != nil && listed.Before(l.note.At)
	noCopy := !l.Begun && have == nil
	switch {
	case listedBeforeNote && f.Source == Same && l.stage != Retired:
		f.Source = Unknown // The list is older than the deletion note, so it doesn't prove that the topic still exists.
	case l.stage == Retired && l.note.Mirror != s.o.Name && f.Source == Other:
		// Clients have deleted a topic with this name on this cluster after a failover, which normally forbids mirroring it again. But that
		// topic belonged to another mirror, and this source's topic has a different id. So mirroring is allowed.
		f.Stage = Ended
	case noCopy && l.stage != Retired && s.WouldLoop(ctx, l.Topic, listed):
		f.Source = MirroredFromLocal // The source's topic is a copy of a topic that this cluster had, so it must not be mirrored back.
	case l.stage == Mirroring && f.Source == Same && t.grownWithoutID(l.Partitions):
		// Without a topic id, more partitions may mean another topic of the same name.
		same, err := s.sourceContinuesCopy(ctx, l.Topic)
		if err != nil {
			t.limitToLedger(l)
			return f, err
		}
		if !same {
			f.Source = Doubtful
		}
	}
	return f, nil
}

// grownWithoutID reports whether the source's topic has no id, and has more partitions than the ledger lists.
func (t *Topic) grownWithoutID(inLedger int32) bool {
	return t.Source.ID == (kadm.TopicID{}) && len(t.Source.Partitions) > int(inLedger)
}

// describeStopped fills in t for a topic that is STOPPED. It doesn't change the destination's topic.
func (s *Syncer) describeStopped(ctx context.Context, t *Topic, l topicLedgerState, f Facts, have *kadm.TopicDetail) (err error) {
	t.stopped = true
	if f.Source == Same {
		err = s.clearDeletionNote(ctx, l)
	}
	if dstCount, srcCount := len(have.Partitions), len(t.Source.Partitions); dstCount > srcCount {
		t.Dest = nil
		t.failbackErr = partitionCountError(l.Topic, dstCount, srcCount)
	} else if err == nil {
		t.Dest, err = s.describeDestination(ctx, have)
	}
	return err
}

// clearDeletionNote removes the ledger entry which says that a topic was deleted, once a topic with that name is mirrored again. It does
// nothing until copying has begun for every partition.
func (s *Syncer) clearDeletionNote(ctx context.Context, l topicLedgerState) error {
	readable := l.note != nil && l.note.Err() == nil
	switch {
	case !readable:
		return nil // There is no note, or the note is unreadable and so must stay.
	case !l.Begun:
		return nil // No new copy has begun, so the note is the only evidence of the deletion.
	case !s.local.Owned.Has(deletenote.LedgerPartition(l.Topic)):
		return nil // Only the instance that mirrors partition 0 changes the note.
	}

	allBegun := true
	s.local.View.EachOf(l.Topic, func(e *ledger.Partition) { allBegun = allBegun && Begun(e) })
	if !allBegun {
		return nil
	}
	return s.local.replaceNote(ctx, l, nil)
}

// ErrPending means that a topic must wait briefly, usually for another instance to write the first ledger entries of its partitions.
var ErrPending = errors.New("waiting for the ledger records of all partitions")

// begun reports whether the mirror has created or taken over the destination's
// topic.
func (s *Syncer) begun(topic string) bool { return deletenote.CopyOf(s.local.View, topic).Begun }

// mirroredBy returns the mirror that copies a topic according to the ledger, or "".
func (s *Syncer) mirroredBy(topic string) string {
	if p := s.local.View.Partition(topic, 0); Bound(p) {
		return p.Record.Mirror
	}
	return ""
}

// sourceInLedger returns the id of the cluster from which a topic is copied according to the ledger, or "".
func (s *Syncer) sourceInLedger(topic string) string {
	if p := s.local.View.Partition(topic, 0); Bound(p) {
		return p.Record.SourceCluster
	}
	return ""
}

// reportError logs each change of a topic's error and updates the metric.
func (s *Syncer) reportError(name string, old, now *Topic) {
	if errors.Is(now.Err, ErrPending) {
		return
	}
	var before error
	if old != nil {
		before = old.Err
	}
	reason := Reason(now.Err)
	expected := isOrdinary(now.Err)
	switch {
	case errors.Is(now.Err, context.Canceled):
		// The mirror is shutting down, and nothing is wrong with the topic.
	case errors.Is(now.Err, kerr.UnknownTopicOrPartition):
		// Somebody has deleted the topic during the sync, and the next sync finds that out.
		s.log.Info("topic has vanished during its sync", "topic", name, "err", now.Err)
	case now.Err != nil && before != nil && before.Error() == now.Err.Error():
	case reason == fault.Loop:
		// fault.Loop means that the topic is already mirrored in the opposite direction. With two sites, that is normal and can apply to
		// every topic, so it is logged only at debug level.
		s.log.Debug("topic is not mirrored in this direction", "topic", name, "why", now.Err)
	case expected:
		s.log.Info("topic is not mirrored", "topic", name, "why", now.Err)
	case now.Err != nil:
		s.log.Error("topic can't be mirrored", "topic", name, "reason", reason, "err", now.Err)
	case now.Err == nil && before != nil:
		s.log.Info("topic can be mirrored", "topic", name)
	}
	s.host.Failed(name, reason, now.Err != nil && !expected)
}
