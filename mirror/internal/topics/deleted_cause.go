package topics

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/internal/topics/lossnote"
)

// A copy whose topic the source lacks may be the last one. What happens to it depends on what is known of the cause:
//
//	a client has deleted it through a front   it goes after topics.delete_after, or at a switch
//	the source has lost much at once          it stays until an operator decides
//	nothing                                   it goes after topics.delete_after
//
// The topic's note keeps the cause, because the evidence fades: witnesses expire, and the operator may drop some of the
// lost topics.

// witnessed reports whether a client has deleted a copy's topic through a front, of this Lockstep or of the source's.
func (s *Syncer) witnessed(l life) bool {
	at := deletenote.Witnessed(s.local.View, l.Topic, l.Source)
	if theirs, _ := s.theirs.Followed(); at.IsZero() && theirs != nil {
		at = deletenote.Witnessed(theirs, l.Topic, l.Source)
	}
	if at.IsZero() || !l.Source.IsZero() {
		return !at.IsZero()
	}
	// Without ids, only the time tells this topic from another of its name.
	if l.note.About(l.Copy) {
		return at.Before(l.note.At.Add(deletenote.WitnessLag)) && l.note.At.Sub(at) < s.o.Refresh+SyncLimit
	}
	return time.Since(at) < s.o.Refresh+SyncLimit
}

// AwaitWitnesses waits until both ledgers show what the fronts have stored by now. It may give up soon, because only a
// witness that is present lets a copy go sooner.
func (s *Syncer) AwaitWitnesses(ctx context.Context) {
	now := time.Now()
	ctx, cancel := context.WithTimeout(ctx, 2*deletenote.WitnessLag)
	defer cancel()
	if theirs, _ := s.theirs.Followed(); theirs != nil {
		_, _ = s.theirs.Sync(ctx, theirs, now)
	}
	_, _ = s.local.View.Sync(ctx, now)
}

// cause returns what is known of why the source lacks a copy's topic. disaster is asked only if that matters.
func (s *Syncer) cause(l life, disaster func() bool) deletenote.Cause {
	noted := l.note.About(l.Copy)
	switch {
	case s.witnessed(l):
		return deletenote.ByClient
	case noted && (l.note.Cause != "" || time.Since(l.note.At) > lossnote.Window):
		return l.note.Cause // The note has a cause already, or is too old to belong to a loss that is noticed now.
	case !disaster():
		return ""
	case s.witnessed(l): // that has taken a while
		return deletenote.ByClient
	}
	return deletenote.Disaster
}

// disaster reports whether the source has lost much at once.
func (s *Syncer) disaster(ctx context.Context, r review) bool {
	if !s.lostMuch(r) {
		return false
	}
	// A client may just be deleting them through a front. The wait is short, because the verdict can't name the loss
	// meanwhile, and a note that comes later still counts at the next sync.
	if !r.fenced {
		backoff.Sleep(ctx, deletenote.WitnessLag/4)
		s.AwaitWitnesses(ctx)
	}
	return s.lostMuch(r)
}

// lostMuch reports whether so many of the mirrored topics are missing on the source that it looks like a disaster. It counts all topics of
// the mirror, whichever instance looks after them, so that every instance comes to the same result. Topics that went earlier, or at a
// client's request, count neither as lost nor as present.
func (s *Syncer) lostMuch(r review) bool {
	lost, all := 0, 0
	for name := range s.local.View.Topics() {
		l := lifeOf(s.local.View, name)
		switch {
		case l.stage != Following && l.stage != Held:
			continue // Only a copy that is mirrored (Following), or that a switch has stopped for a while (Held), needs its source.
		case ledger.IsDrillTopic(name), !s.o.Filter.Match(name):
			continue // It is not among the topics that the mirror is configured for.
		case !s.answersFor(l):
			continue // This source's list says nothing about it, as when the copy is another mirror's or of another cluster.
		}

		t, listed := r.found[name]
		noted := l.note.About(l.Copy)
		switch {
		case !noted && listed && compare(&Shape{ID: ledger.ID(t.ID)}, l.Source, 0) == Same:
			all++ // The source still has the topic.
		case noted && (l.note.Cause == deletenote.ByClient || time.Since(l.note.At) > lossnote.Window), s.witnessed(l):
			// A client has deleted the topic, or it went too long ago to belong to this loss.
		default:
			lost++
			all++
		}
	}
	return lossnote.Much(lost, all)
}

// dropOldWitnesses keeps the fronts' notes from piling up.
func (s *Syncer) dropOldWitnesses(ctx context.Context, r review) error {
	return s.local.Writer.PutNotes(ctx, deletenote.OldWitnesses(s.local.View, time.Now(), r.means)...)
}
