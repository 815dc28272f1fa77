package control

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/internal/topics/lossnote"
)

// This file handles operators' requests for topics that were deleted on one of the two clusters.

// stateDeleted is the state that is reported for a partition whose topic has been deleted.
const stateDeleted ledger.State = "DELETED"

// deletionNotes returns the ledger's deletion notes for the selected topics. Such a note says that a topic was deleted on one of the
// clusters, and what has become of the topic's copy.
func (s *Service) deletionNotes(sel Selection) []*deletenote.Deletion {
	match, err := sel.matcher(false)
	if err != nil {
		return nil // The caller has already validated the selection.
	}
	return slices.DeleteFunc(deletenote.All(s.o.View), func(f *deletenote.Deletion) bool {
		if !match(f.Topic) {
			return true // The topic is not selected, so its note is dropped.
		}
		// The notes of other mirrors are dropped too, if the selection names a mirror.
		return sel.Mirror != "" && f.Mirror != sel.Mirror
	})
}

// orphanRefusal returns the reason for refusing a request that would mirror an orphan again, or "" if there is no such reason. An orphan is
// a topic that the source has deleted. It stays an orphan until its copy is failed over or dropped.
func (s *Service) orphanRefusal(r Request, topic string) string {
	f := deletenote.Orphan(s.o.View, topic)
	switch {
	case f == nil:
		// The topic is not an orphan, that is, a copy whose source topic was deleted.
		return ""
	case goalStates[r.Verb] != epoch.StateMirroring:
		// The request doesn't lead to MIRRORING, so it doesn't need the source's topic.
		return ""
	case f.Recreated && r.Verb == Failback && r.DiscardLocal:
		// The source has created a topic of that name again. With --discard-local, a failback discards the old copy and mirrors the new
		// topic.
		return ""
	}
	why := "the source has deleted the topic"
	if f.Recreated {
		why += " and created it again"
	}
	why += problem.Say(": %s keeps its copy and opens it for writes", problem.Run("failover")).Words
	if f.Cause != deletenote.Disaster {
		// Dropping the copy is suggested only if the source's deletion doesn't look like a disaster. After a disaster, the copy may hold
		// the only remaining records.
		why += problem.Say(", and %s drops it", problem.Run("delete --topic", topic)).Words
	}
	return why
}

// deleteTopics drops the copies of topics that the source has deleted. It also ends the mirroring of a topic whose copy was deleted on the
// destination.
func (s *Service) deleteTopics(ctx context.Context, r Request) (*Result, error) {
	if _, err := r.matcher(true); err != nil {
		return nil, err
	}
	view := s.o.View
	chosen := func() []*deletenote.Deletion {
		return slices.DeleteFunc(s.deletionNotes(r.Selection), func(f *deletenote.Deletion) bool {
			return deletenote.Orphan(view, f.Topic) == nil && !f.CopyMissing(view) && f.Step != deletenote.Ending
		})
	}
	if !r.Poll {
		if len(chosen()) < max(len(r.Topics), 1) {
			_ = s.discoverTopics(ctx, r) // The source may have deleted the topic since the mirror last listed the source's topics.
		}
		if err := checkAllDeleted(r, chosen()); err != nil {
			return nil, err
		}
	}
	res := &Result{Verb: Delete, Done: true}
	// Writing to the ledger takes time, so the timeout has a minimum even if the caller doesn't want to wait.
	limit, cancel := context.WithTimeout(ctx, max(r.wait(), MaxWait/5))
	defer cancel()
	for _, f := range chosen() {
		o := Outcome{Partition: Partition{Mirror: f.Mirror, Topic: f.Topic, State: stateDeleted}, Outcome: OutcomeDone}
		if err := s.dropCopy(limit, *f); err != nil {
			o.State = epoch.StateUnknown
			o.Outcome = OutcomeWaiting
			o.Text = err.Error()
			res.Done = false
			if errors.Is(err, deletenote.ErrKept) {
				o.Outcome = OutcomeFailed
				res.Failed = true
			}
		}
		for o.Partition.Partition = 0; o.Partition.Partition < f.Partitions; o.Partition.Partition++ {
			res.Partitions = append(res.Partitions, o)
		}
	}
	return res, nil
}

func (s *Service) dropCopy(ctx context.Context, f deletenote.Deletion) error {
	if err := deletenote.Drop(ctx, s.o.View, s.o.Writer, f); err != nil {
		return err
	}
	if now := deletenote.Of(s.o.View, f.Topic); now != nil && now.CopyMissing(s.o.View) {
		now.Cause = deletenote.Retired
		return now.Put(ctx, s.o.Writer)
	}
	return nil
}

// checkAllDeleted checks that a request to delete topics covers only topics that are known to be deleted on one of the clusters. The second
// argument lists these known deletions. It is an error if the request names any other topic, or if the list is empty.
func checkAllDeleted(r Request, found []*deletenote.Deletion) error {
	const remedy = "to end mirroring of a topic, fail it over and exclude it in the configuration; a STOPPED topic is deleted with Kafka's own tools"
	for _, topic := range r.Topics {
		if !slices.ContainsFunc(found, func(f *deletenote.Deletion) bool { return f.Topic == topic }) {
			return &Error{
				Kind: BadRequest,
				Cause: fmt.Sprintf("delete is for a mirror as a whole, or for mirrored topics that the source has deleted, "+
					"and %s is not known to be one", problem.Quote(topic)),
				Remedy: remedy,
			}
		}
	}
	if len(found) == 0 {
		return &Error{
			Kind:   BadRequest,
			Cause:  "delete is for a mirror as a whole, or for mirrored topics that the source has deleted, and none of those is selected",
			Remedy: remedy,
		}
	}
	return nil
}

// retiredPartitions looks for selected topics that were failed over and then deleted on the destination. It returns the partitions that
// these topics had, as the ledger remembers them. A failback of these partitions makes the mirror copy the topic again.
func (s *Service) retiredPartitions(sel Selection) (out []*ledger.Partition) {
	for _, f := range s.deletionNotes(sel) {
		if f.Step != deletenote.Ended || f.Cause != deletenote.Retired || s.o.View.HasTopic(f.Topic) {
			continue
		}
		for p := range f.Partitions {
			out = append(out, &ledger.Partition{Topic: f.Topic, Partition: p, Command: s.o.View.Command(f.Topic, p)})
		}
	}
	return out
}

// awaitEntryRemoval delays a failback briefly while Lockstep is removing a selected, deleted topic from the ledger. The failback will store
// a command in the ledger for each of the topic's partitions, and a removal that is still running would delete these commands too.
func (s *Service) awaitEntryRemoval(ctx context.Context, r Request) {
	ctx, cancel := context.WithTimeout(ctx, MaxWait/5)
	defer cancel()
	s.o.View.Until(ctx, func() bool {
		return r.Verb != Failback || !slices.ContainsFunc(s.deletionNotes(r.Selection), func(f *deletenote.Deletion) bool {
			return f.Step == deletenote.Ending
		})
	})
}

// failBackRetired extends a failback to the selected topics that were deleted on the destination. The failback doesn't wait for these
// topics, because they may not exist on the source either.
func (s *Service) failBackRetired(ctx context.Context, r Request) error {
	if r.Verb != Failback {
		return nil
	}
	for _, f := range s.deletionNotes(r.Selection) {
		r.Selection = Selection{Mirror: f.Mirror, Topics: []string{f.Topic}}
		if _, err := s.writeCommands(ctx, r, s.retiredPartitions(r.Selection), s.o.Now()); err != nil {
			return err
		}
	}
	return nil
}

// failOverHiddenCopies applies an operator's failover to the selected copies that topics.undo_for hides. A copy that the request names
// becomes visible again, and is then failed over like any other. The remaining copies stay hidden, and give up their names.
func (s *Service) failOverHiddenCopies(ctx context.Context, r Request) error {
	if r.Poll {
		return nil
	}
	var notes []*ledger.Note
	for _, f := range s.deletionNotes(r.Selection) {
		if h := deletenote.HiddenCopy(s.o.View, f.Topic); h != nil {
			next := *h
			next.Restored = len(r.Topics) > 0
			next.FailedOver = true
			notes = append(notes, next.Note(f.Topic))
		}
	}
	if len(notes) == 0 {
		return nil
	}
	if err := s.o.Writer.PutNotes(ctx, notes...); err != nil {
		return ledgerNotWritten(err)
	}
	return nil
}

// makeOrphansWritable lets an operator's failover unlock a topic that would otherwise stay read-only for ever. The request must name the
// topic.
//
// After a switch from cluster A to cluster B, A's topics are STOPPED and read-only until A mirrors them from B. If B deletes a topic first,
// that never happens. The switch's command in the ledger is what keeps each partition read-only, so makeOrphansWritable replaces it with a
// plain failover command.
func (s *Service) makeOrphansWritable(ctx context.Context, r Request) error {
	var cs []ledger.Command
	now := s.o.Now()
	for _, f := range s.deletionNotes(r.Selection) {
		switch {
		case r.Poll:
			// A poll stores no new command.
			continue
		case len(r.Topics) == 0:
			// The operator must name a topic to make it writable. --all and --regex are not enough.
			continue
		case deletenote.Orphan(s.o.View, f.Topic) == nil:
			// The topic is skipped, because the source still has it, or because its copy has already been failed over or dropped.
			continue
		case s.o.View.ClientLocation(f.Mirror).Moving:
			// A switch is under way. Its partitions must stay read-only until it has moved the clients or has been given up.
			continue
		}
		s.o.View.EachOf(f.Topic, func(p *ledger.Partition) {
			if s.o.View.WritesBlocked(p) {
				cs = append(cs, ledger.Command{
					Mirror: f.Mirror, Topic: p.Topic, Partition: p.Partition, Desired: epoch.StateStopped,
					Seq: max(now.UnixMilli(), p.Command.Seq+1), By: r.origin(), At: now.UTC(),
				})
			}
		})
	}
	if len(cs) == 0 {
		return nil
	}
	if err := s.storeCommands(ctx, cs); err != nil {
		return ledgerNotWritten(err)
	}
	return nil
}

// mayDiscard reports whether the request allows the partition's copy to drop records that the source doesn't have.
func (r Request) mayDiscard(notes ledger.Notes, p *ledger.Partition) bool {
	if !r.DiscardLocal {
		return false
	}
	if r.Verb == Recover {
		// A recover may discard records only if the source has lost many records at once. The partition is then FAILED (LostRecords) or
		// keeps its log start, because the destination may have the only copy of these records. A recover never discards records that
		// clients have written to the destination, even if a failback has failed because of them.
		if p.Record == nil {
			return false
		}
		return p.Record.Causes.LostRecords || (p.Record.State == epoch.StateMirroring && lossnote.KeptRecords(notes, p.Record) != nil)
	}
	return true
}

// acceptLosses stores the operator's confirmation that groups or ACLs were removed from a source on purpose. If many of them vanish from
// the source at once, the mirror suspects a disaster, and keeps their copies until an operator accepts the loss.
func (s *Service) acceptLosses(ctx context.Context, r Request, found []*ledger.Partition) error {
	if r.Verb != Recover || !r.DiscardLocal {
		// Only recover --discard-local accepts a loss.
		return nil
	}
	if len(r.Topics) > 0 || r.Regex != "" {
		// The groups and ACLs belong to the mirror as a whole, so a request for only some topics doesn't apply to them.
		return nil
	}
	mirrors := map[string]bool{}
	for _, p := range found {
		mirrors[mirrorOf(p)] = true
	}
	for m := range mirrors {
		for _, l := range lossnote.Undecided(s.o.View, m, s.o.Now()) {
			l.Accepted = true
			if err := l.Put(ctx, s.o.Writer); err != nil {
				return ledgerNotWritten(err)
			}
		}
	}
	return nil
}

// addDeletedCopies adds to rep.LeftOut each selected topic whose copy was deleted on the destination, because such a topic can't be failed
// over.
func (s *Service) addDeletedCopies(sel Selection, rep *FailoverReport) {
	for _, f := range s.deletionNotes(sel) {
		if f.CopyMissing(s.o.View) {
			rep.LeftOut[f.Topic] = "its copy was deleted on the destination"
		}
	}
}

// SyncTopicsDuringFence makes a mirror copy the source's new topics and partitions, while a switch makes the clients' requests wait. Topic
// deletions are copied too, if the mirror is configured for that. Failures are not reported, so the caller must check afterwards that both
// clusters have the same topics.
func (s *Service) SyncTopicsDuringFence(ctx context.Context, mirror string) {
	r := Request{Verb: ledger.VerbFence, Selection: Selection{Mirror: mirror, All: true}}
	// An earlier search for the source's topics may still be running, and may have listed them before the clients' requests began to wait.
	// That search must finish first, so that a new search can begin.
	s.awaitOrders(ctx, r.Selection, []string{mirror})
	_ = s.discoverTopics(ctx, r)
}
