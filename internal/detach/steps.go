package detach

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/restore"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/timing"
)

// Detach hands topics over to the brokers, or resumes an interrupted detach. checked is the result of Check, and Detach skips each topic
// that has an obstacle in checked. If a returned report has no obstacle, its topic is detached.
func (s *Session) Detach(ctx context.Context, checked []*Report) ([]*Report, error) {
	kept, due := splitByMethod(withoutObstacles(checked))
	if err := eachTopic(ctx, kept, s.deletePrefixes); err != nil {
		return nil, err
	}
	if err := s.levelAll(ctx, withoutObstacles(kept)); err != nil {
		return nil, err
	}
	due = without(due, ledger.Detached)
	if err := s.takeOver(ctx, due, ledger.Detaching); err != nil {
		return nil, err
	}
	err := eachTopic(ctx, due, func(ctx context.Context, r *Report) error {
		// A rewrite copies the log without the records that Lockstep hides. An interrupted rewrite is resumed even without --rewrite. A new
		// rewrite needs that flag, and is skipped if consumers at the brokers would get the same records anyway.
		if r.State == ledger.Rewriting || (s.o.Rewrite && !*r.Same) {
			return s.rewrite(ctx, r.Topic, false)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	// Repeat the checks, and read the groups' offsets again. The groups were able to commit until takeOver made the proxies refuse commits,
	// so their offsets are final only now.
	due = withoutObstacles(due)
	var topics []string
	for _, r := range due {
		topics = append(topics, r.Topic)
	}
	again, err := s.checkAll(ctx, topics, false)
	if err != nil {
		return nil, err
	}
	for i, r := range again {
		r.Warnings = due[i].Warnings
		*due[i] = *r
	}
	err = eachTopic(ctx, due, func(ctx context.Context, r *Report) error {
		if err := s.storeTranslations(ctx, r.Topic, r.unstored, true); err != nil {
			return err
		}
		if err := s.commitAll(ctx, r.Topic, r.Groups, false); err != nil {
			return err
		}
		return s.setStep(ctx, r.Topic, ledger.Detached, nil)
	})
	s.finishReports(checked)
	s.deleteFailoverDescriptions(ctx, withoutObstacles(due))
	return checked, err
}

// deleteFailoverDescriptions deletes the detached topics' entries from ledger.FailoversTopic, which describes each failover in case the
// ledger is lost. Otherwise a rebuild of the ledger could bring back the offsets that clients saw before the detach. An error doesn't fail
// the detach, because running instances delete these entries too.
func (s *Session) deleteFailoverDescriptions(ctx context.Context, detached []*Report) {
	var topics []string
	for _, r := range detached {
		topics = append(topics, r.Topic)
	}
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	if err := restore.DropFailovers(ctx, s.cl, topics...); err != nil {
		s.reportProgress("topic %s still describes the old offsets, until an instance runs: %v", ledger.FailoversTopic, err)
	}
}

// finishReports updates the topics' states in the reports after a detach or an undo. It adds a warning for each group that reads both a
// finished and an unfinished topic.
func (s *Session) finishReports(reports []*Report) {
	behind := map[string]string{}
	for _, r := range reports {
		s.readState(r)
		if len(r.Obstacles) > 0 {
			for _, g := range r.groups {
				behind[g.Group] = r.Topic
			}
		}
	}
	for _, r := range withoutObstacles(reports) {
		for _, m := range r.Groups {
			if topic, ok := behind[m.Group]; ok && r.KeepsOffsets {
				r.Warnings = append(r.Warnings,
					fmt.Sprintf("group %s also reads topic %s, which is not done: move its consumers only after that",
						problem.Quoted(m.Group), topic))
			} else if ok {
				r.Warnings = append(r.Warnings,
					fmt.Sprintf("group %s also reads topic %s, which is not done: start its consumers only after that",
						problem.Quoted(m.Group), topic))
			}
		}
	}
}

// splitByMethod separates the topics that keep their offsets from the topics whose offsets are translated.
func splitByMethod(reports []*Report) (kept, translated []*Report) {
	for _, r := range reports {
		if r.KeepsOffsets {
			kept = append(kept, r)
		} else {
			translated = append(translated, r)
		}
	}
	return kept, translated
}

func without(reports []*Report, state ledger.DetachStep) []*Report {
	return slices.DeleteFunc(slices.Clone(reports), func(r *Report) bool { return r.State == state })
}

// CheckUndo returns the obstacles for Undo, and changes nothing.
func (s *Session) CheckUndo(ctx context.Context, topics ...string) ([]*Report, error) {
	reports, err := s.newReports(ctx, topics, func(r *Report) bool { return r.State == ledger.Detached || len(r.Groups) > 0 })
	if err != nil {
		return nil, err
	}
	for _, r := range reports {
		if r.KeepsOffsets {
			s.checkUnlevel(r)
			continue
		}
		r.checkMembers(r.groups)
		for _, g := range r.groups {
			if r.committedAtBrokers(g) {
				r.addObstacle("group %s has committed at the brokers, and Lockstep would take that offset for another record: "+
					"name it in --skip-group if it stays at the brokers", problem.Quoted(g.Group))
			}
		}
	}
	return reports, eachTopic(ctx, without(reports, Attached), func(ctx context.Context, r *Report) error {
		return s.checkRights(ctx, r, r.State == ledger.Rewriting)
	})
}

// committedAtBrokers reports whether a consumer of the group has evidently bypassed Lockstep and committed. The evidence is a committed
// offset that doesn't match what the detach has stored for the group (r.Groups).
func (r *Report) committedAtBrokers(g group) bool {
	done := r.State == ledger.Detached
	i := slices.IndexFunc(r.Groups, func(m Translation) bool { return m.Group == g.Group })
	if i < 0 {
		return done && !g.isShareGroup() // during a detach or an undo, the group's translation may be not yet stored, or already deleted
	}
	unchanged := 0
	for _, o := range r.Groups[i].Offsets {
		switch now, ok := g.offsets[o.Partition]; {
		case !ok:
			// The group has no offset for this partition.
		case now.At == o.New:
			// The offset is the one that the detach has committed for the group.
			unchanged++
		case now.At == o.Old && !done:
			// The detach or its undo is unfinished, so the group may have its old offset.
			unchanged++
		}
	}
	return unchanged < len(g.offsets)
}

// Undo commits the groups' old offsets again, and lets the proxies serve the topics again. It also undoes an unfinished Detach. checked is
// the result of CheckUndo, and Undo skips each topic that has an obstacle in checked.
func (s *Session) Undo(ctx context.Context, checked []*Report) ([]*Report, error) {
	kept, due := splitByMethod(without(withoutObstacles(checked), Attached))
	for _, r := range kept {
		if err := s.unlevel(ctx, r); err != nil {
			r.addObstacle("%v", err)
		}
	}
	if err := s.takeOver(ctx, due, ledger.Reattaching); err != nil {
		return nil, err
	}
	err := eachTopic(ctx, due, s.undo)
	s.finishReports(checked)
	return checked, err
}

func (s *Session) undo(ctx context.Context, r *Report) (err error) {
	if r.State == ledger.Rewriting {
		if err := s.rewrite(ctx, r.Topic, true); err != nil {
			return err
		}
	}
	// Read the groups' saved offsets from the ledger again. An earlier run of `lockstep detach` may have saved more of them before this run
	// displaced it.
	r.Groups, err = s.translations(r.Topic)
	if err != nil {
		return err
	}
	if err := s.commitAll(ctx, r.Topic, r.Groups, true); err != nil {
		return err
	}
	if err := s.storeTranslations(ctx, r.Topic, r.Groups, false); err != nil {
		return err
	}
	r.Groups = slices.DeleteFunc(r.Groups, func(m Translation) bool { return slices.Contains(s.o.SkipGroups, m.Group) })
	return s.putNote(ctx, r.Topic, ledger.DetachedNote.Tombstone(r.Topic))
}

var (
	errTakenOver = errors.New("another detach command has taken over the topic")
	errStale     = errors.New("the ledger can't be read to its end")
)

// takeOver stores this run's id in the ledger entry of each topic's detach, so that any earlier run of `lockstep detach` gives up. It also
// stores the given step, which makes the proxies refuse reads and offset commits for the topic. A topic with an unfinished `detach
// --rewrite` stays in the step Rewriting.
func (s *Session) takeOver(ctx context.Context, reports []*Report, step ledger.DetachStep) error {
	err := eachTopic(ctx, reports, func(ctx context.Context, r *Report) error {
		if s.state(r.Topic) != r.State {
			return errTakenOver
		}
		d := s.view.Detachment(r.Topic)
		d.RunID = s.runID
		d.TopicID = s.view.TopicIDs(r.Topic).Own
		if d.Step != ledger.Rewriting {
			d.Step = step
		}
		ctx, cancel := context.WithTimeout(ctx, waitTimeout)
		defer cancel()
		return s.writer.PutNotes(ctx, ledger.DetachedNote.New(r.Topic, d))
	})
	reports = withoutObstacles(reports)
	if err != nil || len(reports) == 0 {
		return err
	}
	s.reportProgress("waiting until every instance has closed %s", plural.Of(len(reports), "topic"))
	return s.awaitInstances(ctx)
}

// checkNotTakenOver fails if another run of `lockstep detach` has begun to work on the topic since this run did. The ledger then has the
// other run's id. checkNotTakenOver is called before every change.
func (s *Session) checkNotTakenOver(ctx context.Context, topic string) error {
	return retry(ctx, func() error {
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case !s.view.Fresh():
			return retriableError{errStale}
		case s.view.Detachment(topic).RunID != s.runID:
			return errTakenOver
		}
		return nil
	})
}

// putNote stores a ledger note about a topic. It fails if a newer run of `lockstep detach` has begun to work on the topic.
func (s *Session) putNote(ctx context.Context, topic string, n *ledger.Note) error {
	if err := s.checkNotTakenOver(ctx, topic); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	return s.writer.PutNotes(ctx, n)
}

func (s *Session) setStep(ctx context.Context, topic string, step ledger.DetachStep, configs map[string]string) error {
	d := s.view.Detachment(topic)
	d.Step = step
	d.Configs = configs
	return s.putNote(ctx, topic, ledger.DetachedNote.New(topic, d))
}

// awaitInstances waits until each instance that may serve clients has read the ledger as far as this command has. The instance must also
// have finished the clients' writes that it had accepted before then (H10).
func (s *Session) awaitInstances(ctx context.Context) error {
	var positions [ledger.Partitions]int64
	for n := range positions {
		positions[n] = s.view.Position(int32(n))
	}
	began := time.Now()
	return retry(ctx, func() error {
		view, read := s.view.SyncedSince(began) // an instance may have just registered
		if !read || !view.Fresh() {
			return retriableError{errStale}
		}
		var behind []string
		for _, i := range view.Instances() {
			seen := slices.EqualFunc(i.Applied, positions[:], func(applied, position int64) bool { return applied >= position })
			if !seen && time.Since(i.ServesUntil) < timing.LateWrite {
				behind = append(behind, i.ID)
			}
		}
		if len(behind) > 0 {
			return retriableError{
				problem.Errorf("these instances have not seen the change: %s; look at %s",
					strings.Join(behind, ", "), problem.Run("instances")),
			}
		}
		return nil
	})
}
