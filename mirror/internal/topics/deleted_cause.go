package topics

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/internal/topics/lossnote"
)

// When a topic is missing on the source, its records may exist only in the copy. So the copy is kept unless topics.undo_for or
// topics.delete_after is set. With either setting, what happens depends on the cause:
//   - If the source lost many topics at once, the copy stays visible, and is kept until an operator decides.
//   - Otherwise the copy is deleted after the configured time. With topics.undo_for, it is hidden meanwhile.
//   - With topics.delete_after, a switch deletes the copy earlier if a client deleted the topic through a front.
//
// The cause is stored in the ledger, because it can't be determined again later. The ledger entries which say that a client deleted a topic
// expire. And once an operator has deleted some of the copies, the remaining ones may be too few to show that many topics were lost.

// deletedByClient reports whether a client deleted the source's topic through a front. It checks the ledgers of both clusters.
func (s *Syncer) deletedByClient(l topicLedgerState) bool {
	at := deletenote.TopicDeletedAt(s.local.View, l.Topic, l.Source)
	if theirs, _ := s.sourceLedger.Followed(); at.IsZero() && theirs != nil {
		at = deletenote.TopicDeletedAt(theirs, l.Topic, l.Source)
	}
	if at.IsZero() || !l.Source.IsZero() {
		return !at.IsZero()
	}
	// Without topic ids, only the time of the deletion distinguishes this topic from another with the same name.
	if l.note.AppliesTo(l.Copy) {
		return at.Before(l.note.At.Add(deletenote.ClientNoteLag)) && l.note.At.Sub(at) < s.o.Refresh+SyncTimeout
	}
	return time.Since(at) < s.o.Refresh+SyncTimeout
}

// AwaitClientNotes waits until this instance has read both clusters' ledgers up to now. The fronts store there what clients have deleted.
// A short timeout is safe: if such an entry is missed, Lockstep only deletes a copy later than it could.
func (s *Syncer) AwaitClientNotes(ctx context.Context) {
	now := time.Now()
	ctx, cancel := context.WithTimeout(ctx, 2*deletenote.ClientNoteLag)
	defer cancel()
	if theirs, _ := s.sourceLedger.Followed(); theirs != nil {
		_, _ = s.sourceLedger.Sync(ctx, theirs, now)
	}
	_, _ = s.local.View.Sync(ctx, now)
}

// deletionCause returns why a topic is missing on the source, or "" if the cause is unknown. The callback disaster reports whether the
// source has lost many topics at once. The callback can be slow, so it is called only when needed.
func (s *Syncer) deletionCause(l topicLedgerState, disaster func() bool) deletenote.Cause {
	hasNote := l.note.AppliesTo(l.Copy)
	switch {
	case s.deletedByClient(l):
		return deletenote.ByClient
	case hasNote && (l.note.Cause != "" || time.Since(l.note.At) > lossnote.Window):
		// The ledger already has an entry about this deletion, and the entry stays as it is. Either it gives a cause, or the topic
		// disappeared too long ago to be counted with the topics that are disappearing now.
		return l.note.Cause
	case !disaster():
		return ""
	case s.deletedByClient(l): // Check again, because the call of disaster may have taken a while.
		return deletenote.ByClient
	}
	return deletenote.Disaster
}

// confirmDisaster reports whether many mirrored topics have disappeared from the source's metadata at the same time. Topics that a client
// has deleted through a front don't count.
func (s *Syncer) confirmDisaster(ctx context.Context, r deletionScan) bool {
	if !s.lostManyTopics(r) {
		return false
	}
	// A client may be deleting the topics through a front right now. The front would soon store that in the ledger, so wait for it. The
	// wait is short, because it delays the verdict's report of a real loss. If the front's entry arrives later, the next sync of the topics
	// takes it into account.
	if !r.fenced {
		backoff.Sleep(ctx, deletenote.ClientNoteLag/4)
		s.AwaitClientNotes(ctx)
	}
	return s.lostManyTopics(r)
}

// lostManyTopics reports whether so many mirrored topics are missing on the source that it looks like a disaster. It counts all topics of
// the mirror, whichever instance is responsible for them, so that every instance gets the same result. Topics that a client deleted, or
// that disappeared too long ago, are not counted at all.
//
// Deletions that were harmless when they were noted stay harmless until a further topic is lost, however few topics remain.
func (s *Syncer) lostManyTopics(r deletionScan) bool {
	lost, all, harmless := 0, 0, 0
	for name := range s.local.View.Topics() {
		l := ledgerStateOf(s.local.View, name)
		switch {
		case l.stage != Mirroring && l.stage != Suspended && l.stage != FailedOver:
			continue // The copy has not begun, or is being deleted.
		case ledger.IsDrillTopic(name), !s.o.Filter.Match(name):
			continue // The mirror is not configured to copy this topic.
		case !s.isSourceOf(l):
			// The copy doesn't come from this source, so this source's topic list is irrelevant. For example, the copy may belong to
			// another mirror.
			continue
		}

		t, listed := r.found[name]
		hasNote := l.note.AppliesTo(l.Copy)
		switch {
		case !hasNote && listed && compare(&IDAndCount{ID: ledger.ID(t.ID)}, l.Source, 0) == Same:
			all++ // The source still has the topic. It counts after its failover too, because a switch fails topics over one by one.
		case l.stage == FailedOver:
			// The copy no longer needs its source.
		case hasNote && (l.note.Cause == deletenote.ByClient || time.Since(l.note.At) > lossnote.Window), s.deletedByClient(l):
			// A client has deleted the topic, or the topic disappeared too long ago to be part of this loss.
		default:
			lost++
			all++
			if hasNote && l.note.Cause == "" {
				harmless++
			}
		}
	}
	return lost > harmless && lossnote.IsDisaster(lost, all)
}

// dropExpiredClientNotes removes the expired ledger entries which say that a client deleted something through a front.
func (s *Syncer) dropExpiredClientNotes(ctx context.Context, r deletionScan) error {
	return s.local.Writer.PutNotes(ctx, deletenote.ExpiredClientNotes(s.local.View, time.Now(), r.covers)...)
}
