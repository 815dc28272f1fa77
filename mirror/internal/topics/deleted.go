package topics

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/epochstate"
)

// deletionScan holds the parameters of one search for mirrored topics that the source has deleted: the source's topic list, and which
// topics to check. The search stores each deletion that it finds in the ledger.
type deletionScan struct {
	found  map[string]kadm.TopicDetail // the source's selected topics
	listed time.Time
	covers func(topic string) bool // reports whether this search is responsible for a topic
	// fenced is true while a switch makes the clients' requests wait. The clients are about to move to this cluster, and must not find a
	// topic there that they have deleted. So if topics.delete_after is set, the copy of such a topic is deleted without that delay.
	fenced bool
}

// suspectedDeletion is a mirrored topic that the source appears to have deleted, with its state in the ledger and the likely cause.
// Lockstep confirms the deletion with all brokers before it acts.
type suspectedDeletion struct {
	topicLedgerState
	facts Facts
	cause deletenote.Cause
}

// scanDeletions stores the source's topic deletions in the ledger, and returns the copies that are to be deleted. unconfirmed is true if a
// deletion could not be confirmed, because some broker didn't respond.
func (s *Syncer) scanDeletions(ctx context.Context, r deletionScan) (drop []deletenote.Deletion, unconfirmed bool, _ error) {
	all := s.suspectedDeletions(ctx, r)
	if len(all) == 0 {
		return nil, false, nil
	}

	srcBrokers := queryAllBrokers(ctx, s.o.Client, sortedKeys(all))
	dstBrokers := queryAllBrokers(ctx, s.local.Client, sortedKeys(all))
	var g errgroup.Group
	g.SetLimit(maxConcurrentTopics)
	for _, d := range all {
		if id := d.sourceID(); d.facts.Source == Absent || !id.IsZero() {
			d.facts.Source, _ = srcBrokers.compare(d.Topic, id, 0)
		}
		d.facts.Destination, _ = dstBrokers.compare(d.Topic, d.Here, d.Partitions)
		note := d.NewDeletion(deletenote.Orphaned)
		if d.note.AppliesTo(d.Copy) {
			note = *d.note
		}
		note.Recreated = d.facts.Source == Other
		note.Cause = d.cause
		switch next := Next(d.facts); {
		case next == Wait:
			unconfirmed = true
		case next == MarkForDeletion:
			drop = append(drop, note)
		case next == Keep:
			g.Go(func() error { return s.keepCopy(ctx, d.topicLedgerState, note) })
		case next == ClearNote:
			g.Go(func() error { return s.local.replaceNote(ctx, d.topicLedgerState, nil) })
		case next == MarkEnding && d.stage == Registered:
			g.Go(func() error { return s.endUncopied(ctx, d.topicLedgerState) })
		}
	}
	err := g.Wait()
	if errors.Is(err, errNoteChanged) {
		// A sync and a switch can search at the same time, and a sync also removes the note about an earlier topic of the same name. So
		// the deletion may still be missing in the ledger, and a switch would bring the topic back.
		return s.scanDeletions(ctx, r)
	}
	return drop, unconfirmed, err
}

// endUncopied cleans up after a topic that the source deleted before copying began. Lockstep may already have created an empty topic on the
// destination. That topic is deleted too, or clients would take it for an ordinary topic that still exists.
//
// A topic that existed on the destination beforehand must stay. The ledger distinguishes the two cases: only for a topic that Lockstep has
// created does it say that clients are to see the source's topic id.
func (s *Syncer) endUncopied(ctx context.Context, l topicLedgerState) error {
	if shown := s.local.View.TopicIDs(l.Topic).Shown; shown.IsZero() || shown != l.Source {
		return s.local.markEnding(ctx, l)
	}
	if err := s.dropUncopied(ctx, l.Topic, l.Source); err != nil || s.begun(l.Topic) {
		return err
	}
	if err := s.local.markEnding(ctx, l); err != nil {
		return err
	}
	// A concurrent sync may have created the destination topic in the meantime, so try the deletion again. If a sync creates the topic even
	// later, that sync finds the deletion note and deletes the topic itself.
	return s.dropUncopied(ctx, l.Topic, l.Source)
}

// dropUncopied deletes the empty destination topic that was created for the source's topic with the given id.
func (s *Syncer) dropUncopied(ctx context.Context, topic string, source ledger.ID) error {
	have, err := s.lookupDestination(ctx, topic)
	if err != nil || have == nil {
		return err
	}
	full, _, err := s.local.nonEmptyPartitions(ctx, *have)
	if err != nil || len(full) > 0 {
		return err
	}
	now, err := s.currentLedger(ctx, time.Now()) // Another instance may have just begun to copy into the topic.
	if err != nil {
		return err
	}
	switch c := deletenote.CopyOf(now.View(), topic); { // c.Records counts the topic's partitions in the ledger.
	case c.Begun:
		return nil // Mirroring into the topic has begun, so it may no longer be empty.
	case c.Records > 0 && c.Source != source:
		// The ledger has entries for a newer source topic with this name. That topic is about to be mirrored into this destination topic.
		return nil
	}
	if err := s.local.deleteByID(ctx, topic, ledger.ID(have.ID)); err != nil {
		s.log.Warn("an empty topic stays, although the source has deleted it", "topic", topic, "err", err)
	}
	return nil
}

// suspectedDeletions returns the topics for which the ledger disagrees with the source's topic list in r about whether the topic is
// deleted. Most of them are mirrored topics that the list no longer contains. One broker's metadata can be stale, so the caller must query
// all brokers before it acts.
func (s *Syncer) suspectedDeletions(ctx context.Context, r deletionScan) map[string]suspectedDeletion {
	names := s.local.View.Topics()
	for _, f := range deletenote.All(s.local.View) {
		names[f.Topic] = true
	}
	out := map[string]suspectedDeletion{}
	var isDisaster *bool
	disaster := func() bool {
		if isDisaster == nil {
			isDisaster = new(s.confirmDisaster(ctx, r))
		}
		return *isDisaster
	}

	for name := range names {
		switch {
		case ledger.IsDrillTopic(name), !r.covers(name):
			continue // A drill deletes its own topic. A topic that r doesn't cover is handled by another search.
		case !s.o.Filter.Match(name), s.Deleted():
			// The mirror doesn't select the topic, or the mirror itself is deleted. So the topic's absence from the list proves nothing.
			continue
		}
		l := ledgerStateOf(s.local.View, name)
		if !s.isSourceOf(l) {
			continue
		}
		d := suspectedDeletion{topicLedgerState: l, facts: Facts{Source: Absent, Destination: Same, Stage: l.stage}}
		if t, ok := r.found[name]; ok {
			d.facts.Source = s.compareSource(ctx, l, t, r.listed)
		}
		if Next(d.facts) == Keep {
			d.cause = s.deletionCause(l, disaster)
			d.facts.Due = s.deletionDue(l, d.cause, r)
		}
		switch Next(d.facts) {
		case Keep:
			// The source has deleted the topic, and the copy is kept. The ledger must say so. Report the topic only if that ledger entry
			// (l.note) is missing or out of date, or if the copy has yet to be hidden.
			outdated := !l.note.AppliesTo(l.Copy) || l.note.Recreated != (d.facts.Source == Other) || l.note.Cause != d.cause
			if outdated || s.mustHide(l, *l.note) {
				out[name] = d
			}
		case MarkForDeletion, ClearNote, MarkEnding:
			out[name] = d
		default:
		}
	}
	return out
}

// isSourceOf reports whether this mirror's current source is the cluster from which this mirror copied a topic. l is the ledger's
// information about the topic. If the result is false, the topic's absence from the source doesn't mean that it was deleted.
func (s *Syncer) isSourceOf(l topicLedgerState) bool {
	if l.Records == 0 {
		return l.note != nil && (l.note.Mirror == s.o.Name || l.note.Mirror == "")
	}
	return l.Mirror == s.o.Name && l.Cluster == s.State().Cluster && !l.Unreadable
}

// deletionDue reports whether the copy of a topic that the source has deleted is to be deleted now. l is the topic's state in the ledger.
func (s *Syncer) deletionDue(l topicLedgerState, cause deletenote.Cause, r deletionScan) bool {
	switch hidden := deletenote.HiddenCopy(s.local.View, l.Topic); {
	case cause == deletenote.Disaster:
		return false // The source has lost many topics at once, so this copy may be the last one (M27).
	case !l.Stop.IsZero():
		return false // An operator has requested a failover, which keeps the copy.
	case hidden != nil:
		// A switch leaves a hidden copy alone, so that its clients don't wait for the deletion.
		return !r.fenced && time.Now().After(hidden.Until)
	case s.o.DeleteAfter <= 0:
		return false // Without topics.delete_after, every visible copy is kept.
	case r.fenced && cause == deletenote.ByClient:
		return true // The clients are about to move to this cluster, where they must not find a topic that they have deleted.
	}
	// In all other cases, the copy is deleted once topics.delete_after has passed since the ledger stored this topic's deletion.
	return l.note.AppliesTo(l.Copy) && time.Since(l.note.At) >= s.o.DeleteAfter
}

// sourceID returns the source's topic id as stored in the ledger.
func (l topicLedgerState) sourceID() ledger.ID {
	if l.Records == 0 && l.note != nil {
		return l.note.SourceID
	}
	return l.Source
}

// compareSource compares a topic that the source lists with the source topic that is stored in the ledger. The result Doubtful means that
// the two may or may not be the same topic. Doubtful never leads to the deletion of the copy.
func (s *Syncer) compareSource(ctx context.Context, l topicLedgerState, t kadm.TopicDetail, listed time.Time) Presence {
	was := l.sourceID()
	is := ledger.ID(t.ID)
	switch {
	case t.Err != nil:
		return Unknown
	case l.stage == None:
		return Other
	case l.stage == Retired && l.note.Switched:
		// The clients have switched to this cluster and deleted the topic. No source topic with this name may be mirrored now, whatever its
		// id. So it is reported as the same topic that the clients deleted, which [Next] skips.
		return Same
	case l.Records > 0 && l.Cluster != s.State().Cluster:
		return Same // topic ids of different clusters can't be compared
	case was.IsZero() || is.IsZero():
		if l.note.AppliesTo(l.Copy) && listed.After(l.note.At) {
			// The ledger stored the earlier topic's deletion before the source listed this topic, so this is a new topic.
			return Other
		}
		return Same
	case was == is, l.stage == Mirroring && s.failbackMayReplace(l.Topic, is):
		return Same
	case l.stage == FailedOver || !l.Begun:
		return Other // The ids differ, and the destination has no copy that is being mirrored.
	}

	// The ids differ. But if the source is read through another Lockstep, that Lockstep may have begun to show a different id for the same
	// topic. r is the topic's entry in that Lockstep's ledger, and r.OwnTopicID is the topic's id on the source's brokers.
	r := s.sourceLedger.Record(ctx, l.Topic, 0, listed)
	switch {
	case r.Reading != epoch.Absent && r.Reading != epoch.Present:
		return Doubtful // The source's ledger can't be read, so the topic may still be the same.
	case r.OwnTopicID == epochstate.IDText(was):
		// The source's brokers still use the id that the destination's ledger has stored. But the source's Lockstep shows another id, so
		// the topic may or may not be the same.
		return Doubtful
	}
	return Other
}

// failbackMayReplace reports whether an operator's failback allows the copy of an earlier topic to be replaced by the source's current
// topic with that name. present is the id of the current topic.
func (s *Syncer) failbackMayReplace(topic string, present ledger.ID) bool {
	mustKeep := false
	s.local.View.EachOf(topic, func(e *ledger.Partition) {
		if r := e.Record; r != nil && r.SourceTopicID != present {
			// The partition was copied from an earlier source topic, which has since been deleted and created again. The partition must be
			// kept while it is still set to mirror the earlier topic (Bound). The partition must also be kept if its failback was requested
			// without --discard-local, because the operator has not agreed to lose its records.
			keepsRecords := r.State != epoch.StateStopped && !r.DiscardLocal
			mustKeep = mustKeep || Bound(e) || keepsRecords
		}
	})
	return !mustKeep
}

// syncDeletions is the part of a sync that handles topics that the source has deleted. It covers only the topics whose partition 0 this
// instance is responsible for.
//
// syncDeletions reports whether a deletion has yet to be stored in the ledger, so that the caller retries soon. The retry matters because
// the partitions of a deleted topic become FAILED. Until the deletion is stored, Lockstep refuses a switch because of those partitions.
func (s *Syncer) syncDeletions(ctx context.Context, l *Snapshot) (unstored bool) {
	r := deletionScan{
		found:  l.Found,
		listed: l.Listed,
		covers: func(topic string) bool { return s.local.Owned.Has(deletenote.LedgerPartition(topic)) },
	}
	s.keepOriginals(ctx, r)
	s.dropOriginals(ctx, r)
	drop, unconfirmed, err := s.scanDeletions(ctx, r)
	if len(drop) > 0 {
		now, unread := s.currentLedger(ctx, time.Now())
		err = errors.Join(err, unread)
		if unread == nil {
			err = errors.Join(err, s.dropCopies(ctx, now, drop))
		}
	}
	err = errors.Join(err, s.dropExpiredClientNotes(ctx, r))
	if err != nil && ctx.Err() == nil {
		s.log.Warn("a deletion on the source is not noted in the ledger yet", "err", err)
	}
	return unconfirmed || err != nil
}

// dropCopies requests the deletion of the copies in drop, except those that an operator has failed over. The parameter now must be an
// up-to-date state of the whole ledger, because a failover command may be in any ledger partition.
func (s *Syncer) dropCopies(ctx context.Context, now ledger.SyncedView, drop []deletenote.Deletion) (err error) {
	for _, f := range drop {
		was := ledgerStateOf(now.View(), f.Topic)
		f.Step = deletenote.Dropping
		f.Error = ""
		// The search for deletions may have used an older state of the ledger. So check that the copy is still the same topic, still has
		// its deletion note, and has not been failed over.
		if f.AppliesTo(was.Copy) && was.note.AppliesTo(was.Copy) && was.Stop.IsZero() {
			replaced, failed := s.local.tryReplaceNote(ctx, was, &f)
			if replaced {
				s.log.Info("the source has deleted a topic, and the time to keep its copy has passed: the copy is deleted", "topic", f.Topic)
			}
			err = errors.Join(err, failed)
		}
	}
	return err
}

const notDeletedPrefix = "the source has deleted it, but it is still here: "

// SyncIfChanged requests an update of the destination's topics if one of the following has happened since the last update:
//   - The source's metadata or ledger shows that a topic was deleted.
//   - A topic has new partitions on the source. This is urgent: each instance enters only its own share of them in the ledger, and the
//     other instances wait until all are entered.
//   - A topic's lost ledger entries have been restored.
func (s *Syncer) SyncIfChanged(source Listing) {
	st := s.State()
	if time.Since(st.At) < time.Second {
		return
	}
	if st.Err == nil && !maps.Equal(st.originals, s.originalsDue()) {
		s.RequestSync()
		return
	}
	for name, t := range st.Topics {
		// presence compares the source's current topic with the topic that the last sync found. It is only used if the metadata is
		// conclusive (sure).
		meta, sure := source(name)
		presence := compare(meta, ledger.ID(t.Source.ID), int32(len(t.Source.Partitions)))
		// The last sync refused the topic because its ledger entries were lost, and the entries have been restored since.
		restored := Reason(t.Err) == ledgerLost && !s.local.View.Lost(name)
		deleted := presence == Absent || presence == Other // The source has deleted the topic, and may have created it again.
		grown := presence == Grown && t.Err == nil         // A topic that is mirrored has new partitions.
		changed := sure && (deleted || grown)
		if restored || changed {
			s.RequestSync()
			return
		}
	}
}

// SyncIfNew requests an update of the destination's topics if the source has new topics or partitions that the mirror selects. The
// parameter all lists the source's current topics.
func (s *Syncer) SyncIfNew(all kadm.TopicDetails) {
	st := s.State()
	switch {
	case st.snapshot == nil, st.Err != nil: // another sync will follow anyway
		return
	case s.Deleted(), s.local.View.ClientLocation(s.o.Name).OnThisCluster: // No client is waiting for a copy of this source's topics.
		return
	}
	for name, t := range all {
		if t.Err != nil || !s.Selects(name, t.IsInternal) {
			continue
		}
		seen, found := st.snapshot.Found[name]
		if !found || seen.ID != t.ID || len(seen.Partitions) < len(t.Partitions) {
			s.RequestSync()
			return
		}
	}
}

// DeletedOnSource reports whether the source has deleted a topic that it listed earlier, even if a new topic has the same name. It queries
// the source only if the latest sync didn't find the topic.
func (s *Syncer) DeletedOnSource(ctx context.Context, listed kadm.TopicDetail) bool {
	n := len(listed.Partitions)
	t := s.State().Topics[listed.Topic]
	found := t != nil && t.missingSince.IsZero() // missingSince is zero while the source lists the topic.
	if found && t.Source.ID == listed.ID && len(t.Source.Partitions) >= n {
		return false // The newest sync has found the same topic.
	}

	presence, partitions := queryAllBrokers(ctx, s.o.Client, []string{listed.Topic}).compare(listed.Topic, ledger.ID(listed.ID), 0)
	switch presence {
	case Absent, Other:
		return true // The source has no topic of that name, or one with another id.
	case Unknown:
		return false // The brokers' responses prove nothing.
	}
	// Without topic ids, only a lower partition count shows that this is a different topic.
	return int(partitions) < n
}

// SyncFailoverDeletions stores the source's topic deletions in the ledger, for the failover or switch that o describes. The parameter found
// lists the source's current topics that the mirror selects.
//
// If a switch is making the clients' requests wait and topics.delete_after is set, SyncFailoverDeletions also deletes copies. These are the
// copies of topics that a client has deleted, or whose delay has passed. A copy is kept if the source has lost many topics at once, or if
// an operator has requested the topic's failover. With topics.undo_for, it waits for the hidden copies that must make way for new topics.
//
// The timeout limits the wait for the deletions. The result kept maps each copy that could not be deleted to the reason.
func (s *Syncer) SyncFailoverDeletions(
	ctx context.Context,
	o *ledger.FailoverOrder,
	found map[string]kadm.TopicDetail,
	timeout time.Duration,
) (kept map[string]string, _ error) {
	match, err := o.Matcher()
	if err != nil {
		return nil, err
	}
	r := deletionScan{found: found, listed: time.Now(), covers: match, fenced: o.AtFence()}
	if r.fenced && max(s.o.DeleteAfter, s.o.UndoFor) > 0 {
		s.AwaitClientNotes(ctx)
	}
	s.keepOriginals(ctx, r)
	if !r.fenced {
		_, _, err = s.scanDeletions(ctx, r)
		// A failover must delete no copy. scanDeletions may still return copies to delete, because the ledger may not show the failover's
		// commands yet. So that result is ignored.
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	kept = map[string]string{}
	maps.Copy(kept, s.dropOriginals(ctx, r))
	// The order matters. dropOriginals deletes only topics without ledger entries, and scanDeletions finds only topics with entries. A
	// topic can get its entries at any moment, so scanDeletions must come second, or both could miss the topic.
	drop, _, err := s.scanDeletions(ctx, r)
	if len(drop) > 0 {
		now, unread := s.currentLedger(ctx, r.listed) // This rarely waits, because AwaitClientNotes has usually just read the ledger.
		if unread != nil {
			return kept, errors.Join(err, unread)
		}
		drop = slices.DeleteFunc(drop, func(f deletenote.Deletion) bool { return !deletenote.CopyOf(now.View(), f.Topic).Stop.IsZero() })
	}

	maps.Copy(kept, s.awaitArchives(ctx, r))

	var mu sync.Mutex
	var dropping sync.WaitGroup
	for _, f := range drop {
		s.log.Warn("the source has deleted a topic, and topics.delete_after is set: its copy is deleted", "topic", f.Topic, "by", o.By)
	}
	// The periodic sync of the topics may have just begun to delete a copy. Wait for such deletions too. Until one is finished, a new
	// source topic with the same name can't be mirrored, so the switch would miss that topic.
	//
	// A deletion is under way if it has not failed, and is at the step Dropping (deleting the copy) or Ending (removing its ledger
	// entries).
	for _, f := range deletenote.All(s.local.View) {
		underWay := (f.Step == deletenote.Dropping || f.Step == deletenote.Ending) && f.Error == ""
		if underWay && f.Mirror == s.o.Name && match(f.Topic) {
			drop = append(drop, *f)
		}
	}
	for _, f := range drop {
		dropping.Go(func() {
			if err := deletenote.Drop(ctx, s.local.View, s.local.Writer, f); err != nil {
				mu.Lock()
				defer mu.Unlock()
				kept[f.Topic] = notDeletedPrefix + err.Error()
			}
		})
	}
	dropping.Wait()
	return kept, err
}
