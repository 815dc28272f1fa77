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

// This file holds what verbs do about topics that were deleted on one of the two clusters.

// stateDeleted stands for the state of a partition whose topic is gone.
const stateDeleted ledger.State = "DELETED"

// fates returns the ledger's notes about the selected topics. Such a note says that a topic was deleted on one of the clusters, and
// what has become of its copy.
func (s *Service) fates(sel Selection) []*deletenote.Deletion {
	match, err := sel.matcher(false)
	if err != nil {
		return nil // the caller has checked the selection
	}
	return slices.DeleteFunc(deletenote.All(s.o.View), func(f *deletenote.Deletion) bool {
		if !match(f.Topic) {
			return true // The topic is not selected, so its note is dropped.
		}
		// The notes of other mirrors are dropped too, if the selection names a mirror.
		return sel.Mirror != "" && f.Mirror != sel.Mirror
	})
}

// orphaned returns why a request can't have a topic mirrored, or "" unless the topic is an orphan. An orphan is a topic that the
// source has deleted, and whose copy has been neither failed over nor dropped yet.
func (s *Service) orphaned(r Request, topic string) string {
	f := deletenote.Orphan(s.o.View, topic)
	switch {
	case f == nil:
		// The topic is no orphan.
		return ""
	case goals[r.Verb] != epoch.StateMirroring:
		// Only a verb that leads to MIRRORING needs the source's topic.
		return ""
	case f.Recreated && r.Verb == Start && r.DiscardLocal:
		// The source has created a topic of that name again. With --discard-local, a start gives up the old copy and mirrors the new
		// topic.
		return ""
	}
	why := "the source has deleted the topic"
	if f.Recreated {
		why += " and created it again"
	}
	why += problem.Say(": %s keeps its copy and opens it for writes", problem.Run("failover")).Words
	if f.Cause != deletenote.Disaster { // otherwise the copy may be the last
		why += problem.Say(", and %s drops it", problem.Run("delete --topic", topic)).Words
	}
	return why
}

// deleteTopics drops the copies of topics that the source has deleted. It also gives up a copy that was deleted here.
func (s *Service) deleteTopics(ctx context.Context, r Request) (*Result, error) {
	if _, err := r.matcher(true); err != nil {
		return nil, err
	}
	view := s.o.View
	chosen := func() []*deletenote.Deletion {
		return slices.DeleteFunc(s.fates(r.Selection), func(f *deletenote.Deletion) bool {
			return deletenote.Orphan(view, f.Topic) == nil && !f.CopyMissing(view) && f.Step != deletenote.Ending
		})
	}
	if !r.Poll {
		if len(chosen()) < max(len(r.Topics), 1) {
			_ = s.lookAtSources(ctx, r) // the deletion may be younger than the last sync
		}
		if err := notDeleted(r, chosen()); err != nil {
			return nil, err
		}
	}
	res := &Result{Verb: Delete, Done: true}
	// Storing the request needs time even if the caller doesn't wait.
	limit, cancel := context.WithTimeout(ctx, max(r.wait(), MaxWait/5))
	defer cancel()
	for _, f := range chosen() {
		o := Outcome{Partition: Partition{Mirror: f.Mirror, Topic: f.Topic, State: stateDeleted}, Outcome: OutcomeDone}
		if err := s.drop(limit, *f); err != nil {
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

func (s *Service) drop(ctx context.Context, f deletenote.Deletion) error {
	if err := deletenote.Drop(ctx, s.o.View, s.o.Writer, f); err != nil {
		return err
	}
	if now := deletenote.Of(s.o.View, f.Topic); now != nil && now.CopyMissing(s.o.View) {
		now.Cause = deletenote.Retired
		return now.Put(ctx, s.o.Writer)
	}
	return nil
}

// notDeleted refuses a request that names any other topics than those in found.
func notDeleted(r Request, found []*deletenote.Deletion) error {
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

// retired returns the partitions of the selected topics that were deleted here after a failover. A start command for
// them has the topic mirrored again.
func (s *Service) retired(sel Selection) (out []*ledger.Partition) {
	for _, f := range s.fates(sel) {
		if f.Step != deletenote.Ended || f.Cause != deletenote.Retired || s.o.View.HasTopic(f.Topic) {
			continue
		}
		for p := range f.Partitions {
			out = append(out, &ledger.Partition{Topic: f.Topic, Partition: p, Command: s.o.View.Command(f.Topic, p)})
		}
	}
	return out
}

// awaitEndings lets a start wait a moment for topics whose records are just being removed, because its commands would go
// with them.
func (s *Service) awaitEndings(ctx context.Context, r Request) {
	ctx, cancel := context.WithTimeout(ctx, MaxWait/5)
	defer cancel()
	s.o.View.Until(ctx, func() bool {
		return r.Verb != Start || !slices.ContainsFunc(s.fates(r.Selection), func(f *deletenote.Deletion) bool {
			return f.Step == deletenote.Ending
		})
	})
}

// recall extends a start to the selected topics that were deleted here. The start doesn't wait for them, because the
// source may lack them too.
func (s *Service) recall(ctx context.Context, r Request) error {
	if r.Verb != Start {
		return nil
	}
	for _, f := range s.fates(r.Selection) {
		r.Selection = Selection{Mirror: f.Mirror, Topics: []string{f.Topic}}
		if _, err := s.write(ctx, r, s.retired(r.Selection), s.o.Now()); err != nil {
			return err
		}
	}
	return nil
}

// keepOrphans opens the named orphans for writes. A switch has left them STOPPED and read-only until they are mirrored again, which
// can't happen without the source's topic. An operator's stop replaces the switch's command, and so makes them writable.
func (s *Service) keepOrphans(ctx context.Context, r Request) error {
	var cs []ledger.Command
	now := s.o.Now()
	for _, f := range s.fates(r.Selection) {
		switch {
		case r.Poll:
			// A poll gives no new command.
			continue
		case len(r.Topics) == 0:
			// The operator must name a topic to open it. --all and --regex don't.
			continue
		case deletenote.Orphan(s.o.View, f.Topic) == nil:
			// The topic is no orphan: the source still has it, or its copy has been failed over or dropped already.
			continue
		case s.o.View.ClientLocation(f.Mirror).Moving:
			// A switch is under way. Its partitions must stay read-only until it has moved the clients or has been given up.
			continue
		}
		s.o.View.EachOf(f.Topic, func(p *ledger.Partition) {
			if s.o.View.WritesBlocked(p) {
				cs = append(cs, ledger.Command{
					Mirror: f.Mirror, Topic: p.Topic, Partition: p.Partition, Desired: epoch.StateStopped,
					Seq: max(now.UnixMilli(), p.Command.Seq+1), By: r.by(), At: now.UTC(),
				})
			}
		})
	}
	if len(cs) == 0 {
		return nil
	}
	if err := s.store(ctx, cs); err != nil {
		return &Error{Kind: Unavailable, Cause: fmt.Sprintf("the ledger could not be written: %v", err), Remedy: "run it again"}
	}
	return nil
}

// discards reports whether the request lets a partition drop records that the source lacks.
func (r Request) discards(p *ledger.Partition) bool {
	if !r.DiscardLocal {
		return false
	}
	if r.Verb == Recover {
		// LostRecords says that the source has lost many records at once, and that the partition is FAILED because its copy may be
		// the last. A recover gives up only such records. It never drops what clients have written here, on which a failback may have
		// failed.
		return p.Record != nil && p.Record.Causes.LostRecords
	}
	return true
}

// acceptLosses confirms that a source has lost its groups or ACLs on purpose. If many vanish there at once, the mirror suspects a
// disaster and keeps their copies until an operator accepts the loss.
func (s *Service) acceptLosses(ctx context.Context, r Request, found []*ledger.Partition) error {
	if r.Verb != Recover || !r.DiscardLocal {
		// Only recover --discard-local accepts a loss.
		return nil
	}
	if len(r.Topics) > 0 || r.Regex != "" {
		// The groups and ACLs belong to the mirror as a whole, so a request for some of its topics says nothing about them.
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
				return &Error{Kind: Unavailable, Cause: fmt.Sprintf("the ledger could not be written: %v", err), Remedy: "run it again"}
			}
		}
	}
	return nil
}

// lostCopies adds the selected topics whose copy was deleted here to what a stop leaves out.
func (s *Service) lostCopies(sel Selection, rep *StopReport) {
	for _, f := range s.fates(sel) {
		if f.CopyMissing(s.o.View) {
			rep.LeftOut[f.Topic] = "its copy was deleted on the destination"
		}
	}
}

// LookAtFence makes a mirror's topics and partitions equal to its source's, whose clients are behind a fence. Deletions
// follow if the mirror is configured so. The caller compares the two sides afterwards.
func (s *Service) LookAtFence(ctx context.Context, mirror string) {
	r := Request{Verb: ledger.VerbFence, Selection: Selection{Mirror: mirror, All: true}}
	s.awaitOrders(ctx, r.Selection, []string{mirror}) // one that is under way may have listed the topics too early
	_ = s.lookAtSources(ctx, r)
}
