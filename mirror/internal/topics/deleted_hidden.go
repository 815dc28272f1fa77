package topics

import (
	"context"
	"errors"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
)

// With topics.undo_for, the copy of a deleted topic is hidden from clients at once, and deleted when that time has passed. If the name is
// needed earlier, deleted_archive.go moves the records aside first.

// errArchiving is the reason why a topic that the source has created again is not mirrored yet.
var errArchiving = errors.New("the new one is mirrored as soon as the old one's records are archived")

// errNoteChanged says that a topic's deletion note has changed since it was read, so that nothing was stored.
var errNoteChanged = errors.New("the deletion note has changed")

// mustHide reports whether the copy of a deleted topic has yet to be hidden. f is the deletion note as it is about to be stored.
func (s *Syncer) mustHide(l topicLedgerState, f deletenote.Deletion) bool {
	switch {
	case s.o.UndoFor <= 0:
		return false
	case f.Cause == deletenote.Disaster:
		return false // The source has lost many topics at once, so clients may need the copy (M27).
	case !l.Stop.IsZero():
		return false // An operator has requested a failover, which keeps the copy.
	}
	return !f.WasHidden(s.local.View)
}

// AwaitsArchive reports whether a topic that the source has created again only waits for the hidden copy to make way.
func (s *Syncer) AwaitsArchive(topic string) bool { return errors.Is(s.Err(topic), errArchiving) }

// hidesCopy reports whether the copy of a topic that the source has deleted is hidden, or is expected to be. Another instance may have yet
// to store the deletion in the ledger.
func (s *Syncer) hidesCopy(l topicLedgerState) bool {
	if l.note.AppliesTo(l.Copy) {
		return deletenote.IsHidden(s.local.View, l.Topic)
	}
	return s.o.UndoFor > 0 && l.Stop.IsZero()
}

// keepCopy stores in the ledger that the source has deleted a topic, and hides the topic's copy if it must.
func (s *Syncer) keepCopy(ctx context.Context, l topicLedgerState, f deletenote.Deletion) error {
	if s.mustHide(l, f) {
		// This note has no effect without the deletion note. It is written first, so that no verdict reports the deletion as a problem.
		// The time counts from now, because the copy may be much older than the key topics.undo_for.
		h := f.Hide(time.Now().Add(s.o.UndoFor))
		if err := s.local.Writer.PutNotes(ctx, h.Note(l.Topic)); err != nil {
			return err
		}
	}
	replaced, err := s.local.tryReplaceNote(ctx, l, &f)
	if err != nil {
		return err
	}
	if !replaced {
		return errNoteChanged
	}
	if h := deletenote.HiddenCopy(s.local.View, l.Topic); h != nil {
		s.log.Info("the source has deleted a topic, and its copy is hidden", "topic", l.Topic, "created_again", f.Recreated, "until", h.Until)
		return nil
	}
	if !deletenote.Of(s.local.View, l.Topic).AppliesTo(l.Copy) {
		return nil // The copy has been archived or deleted since the note was stored.
	}
	cause := f.Cause
	if cause == "" {
		cause = "unknown"
	}
	s.log.Warn("the source has deleted a topic, and its copy is kept", "topic", l.Topic, "created_again", f.Recreated, "cause", cause)
	return nil
}

// awaitArchives waits until the mirror's hidden copies have made way for the source's new topics of the same names. It considers the topics
// that r covers, and returns the reason for each copy that is still in the way when ctx ends.
func (s *Syncer) awaitArchives(ctx context.Context, r deletionScan) (kept map[string]string) {
	view := s.local.View
	view.Until(ctx, func() bool {
		kept = map[string]string{}
		for _, topic := range deletenote.HiddenTopics(view) {
			f := deletenote.Of(view, topic)
			inTheWay := f != nil && f.Recreated && f.Step == deletenote.Orphaned
			if inTheWay && f.Mirror == s.o.Name && r.covers(topic) {
				kept[topic] = "the source has created it again, and " + errArchiving.Error()
			}
		}
		return len(kept) == 0
	})
	return kept
}

// hiddenCopyText tells an operator how to recover a topic whose copy is hidden.
func hiddenCopyText(topic string, h *deletenote.Hidden) string {
	return problem.Say("the source has deleted it, and its copy is hidden. Until %s, %s saves its records",
		h.Until.Format(time.RFC3339), problem.Run("diverged export --deleted --topic", topic)).Words
}
