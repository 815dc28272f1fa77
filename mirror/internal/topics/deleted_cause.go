package topics

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/internal/topics/lossnote"
)

// When a topic is missing on the source, its copy may be the last one. The copy is kept unless topics.delete_after is set. If it is set,
// what happens depends on the cause:
//   - If a client deleted the topic through a front, the copy is deleted after topics.delete_after, or earlier at a switch.
//   - If the source lost many topics at once, the copy is kept until an operator decides.
//   - If the cause is unknown, the copy is deleted after topics.delete_after.
//
// The cause is stored in the ledger, because it can't be determined again later. The fronts' ledger notes about clients' deletions expire.
// And the operator may delete some copies of the lost topics, so that the loss looks smaller.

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

// AwaitClientNotes waits until this instance has read the deletions by clients that the fronts have stored so far, in both clusters'
// ledgers. A short timeout is safe, because an unread entry can only delay the deletion of a copy.
func (s *Syncer) AwaitClientNotes(ctx context.Context) {
	now := time.Now()
	ctx, cancel := context.WithTimeout(ctx, 2*deletenote.ClientNoteLag)
	defer cancel()
	if theirs, _ := s.sourceLedger.Followed(); theirs != nil {
		_, _ = s.sourceLedger.Sync(ctx, theirs, now)
	}
	_, _ = s.local.View.Sync(ctx, now)
}

// deletionCause returns why a topic is missing on the source, or "" if the cause is unknown. It calls disaster only if the result depends
// on it.
func (s *Syncer) deletionCause(l topicLedgerState, disaster func() bool) deletenote.Cause {
	hasNote := l.note.AppliesTo(l.Copy)
	switch {
	case s.deletedByClient(l):
		return deletenote.ByClient
	case hasNote && (l.note.Cause != "" || time.Since(l.note.At) > lossnote.Window):
		// The deletion note already has a cause. Or the deletion is too old to be part of a mass loss that is noticed now.
		return l.note.Cause
	case !disaster():
		return ""
	case s.deletedByClient(l): // Check again, because the call of disaster may have taken a while.
		return deletenote.ByClient
	}
	return deletenote.Disaster
}

// confirmDisaster reports whether the source has lost many topics at once, other than through clients' deletions.
func (s *Syncer) confirmDisaster(ctx context.Context, r deletionScan) bool {
	if !s.lostManyTopics(r) {
		return false
	}
	// A client may be deleting the topics through a front right now, so wait for the front's ledger notes. The wait is short, because the
	// verdict can't report the loss in the meantime. A note that arrives later is taken into account at the next sync.
	if !r.fenced {
		backoff.Sleep(ctx, deletenote.ClientNoteLag/4)
		s.AwaitClientNotes(ctx)
	}
	return s.lostManyTopics(r)
}

// lostManyTopics reports whether so many mirrored topics are missing on the source that it looks like a disaster. It counts all topics of
// the mirror, whichever instance is responsible for them, so that every instance gets the same result. Topics that a client deleted, or
// that disappeared too long ago, are not counted at all.
func (s *Syncer) lostManyTopics(r deletionScan) bool {
	lost, all := 0, 0
	for name := range s.local.View.Topics() {
		l := ledgerStateOf(s.local.View, name)
		switch {
		case l.stage != Mirroring && l.stage != Suspended:
			continue // A copy needs its source only while it is mirrored, or is STOPPED temporarily for a switch.
		case ledger.IsDrillTopic(name), !s.o.Filter.Match(name):
			continue // The mirror is not configured to copy this topic.
		case !s.isSourceOf(l):
			// The copy doesn't come from this source, so this source's topic list is irrelevant. It may belong to another mirror, for
			// example.
			continue
		}

		t, listed := r.found[name]
		hasNote := l.note.AppliesTo(l.Copy)
		switch {
		case !hasNote && listed && compare(&IDAndCount{ID: ledger.ID(t.ID)}, l.Source, 0) == Same:
			all++ // The source still has the topic.
		case hasNote && (l.note.Cause == deletenote.ByClient || time.Since(l.note.At) > lossnote.Window), s.deletedByClient(l):
			// A client has deleted the topic, or the topic disappeared too long ago to be part of this loss.
		default:
			lost++
			all++
		}
	}
	return lossnote.IsDisaster(lost, all)
}

// dropExpiredClientNotes removes the fronts' expired notes about clients' deletions from the ledger.
func (s *Syncer) dropExpiredClientNotes(ctx context.Context, r deletionScan) error {
	return s.local.Writer.PutNotes(ctx, deletenote.ExpiredClientNotes(s.local.View, time.Now(), r.covers)...)
}
