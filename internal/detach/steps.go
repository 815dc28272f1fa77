package detach

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/rescue"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/timing"
)

// Detach hands topics over to the brokers, or goes on where an earlier call ended. checked is the result of Check. A
// topic with an obstacle there is left as it is. Every topic without an obstacle in the result is detached.
func (s *Session) Detach(ctx context.Context, checked []*Report) ([]*Report, error) {
	kept, due := byWay(unhindered(checked))
	if err := eachTopic(ctx, kept, s.deleteFronts); err != nil {
		return nil, err
	}
	if err := s.levelAll(ctx, unhindered(kept)); err != nil {
		return nil, err
	}
	due = without(due, ledger.Detached)
	if err := s.takeCharge(ctx, due, ledger.Detaching); err != nil {
		return nil, err
	}
	err := eachTopic(ctx, due, func(ctx context.Context, r *Report) error {
		// A rewrite copies the log without the records that Lockstep hides. An interrupted one is taken up again, even without
		// --rewrite. A new one needs that flag, and is skipped if readers at the brokers would get the same records anyway.
		if r.State == ledger.Rewriting || (s.o.Rewrite && !*r.Same) {
			return s.rewrite(ctx, r.Topic, false)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	// Groups could commit until the topics were closed, so only now are their offsets final.
	due = unhindered(due)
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
		if err := s.storeMoves(ctx, r.Topic, r.unstored, true); err != nil {
			return err
		}
		if err := s.commitAll(ctx, r.Topic, r.Groups, false); err != nil {
			return err
		}
		return s.advance(ctx, r.Topic, ledger.Detached, nil)
	})
	s.conclude(checked)
	s.dropStops(ctx, unhindered(due))
	return checked, err
}

// dropStops keeps a rebuild of the ledger from bringing the old offsets back. Instances do the same, if any runs.
func (s *Session) dropStops(ctx context.Context, detached []*Report) {
	var topics []string
	for _, r := range detached {
		topics = append(topics, r.Topic)
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	if err := rescue.DropFailovers(ctx, s.cl, topics...); err != nil {
		s.say("topic %s still describes the old offsets, until an instance runs: %v", ledger.FailoversTopic, err)
	}
}

// conclude notes the states after a run, and warns of groups that read both a finished topic and another one.
func (s *Session) conclude(reports []*Report) {
	behind := map[string]string{}
	for _, r := range reports {
		s.look(r)
		if len(r.Obstacles) > 0 {
			for _, g := range r.groups {
				behind[g.Group] = r.Topic
			}
		}
	}
	for _, r := range unhindered(reports) {
		for _, m := range r.Groups {
			if topic, ok := behind[m.Group]; ok && r.Keeps {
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

// byWay parts the topics that keep their offsets from those that get others.
func byWay(reports []*Report) (kept, translated []*Report) {
	for _, r := range reports {
		if r.Keeps {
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
	reports, err := s.reports(ctx, topics, func(r *Report) bool { return r.State == ledger.Detached || len(r.Groups) > 0 })
	if err != nil {
		return nil, err
	}
	for _, r := range reports {
		if r.Keeps {
			s.checkUnlevel(r)
			continue
		}
		r.checkMembers(r.groups)
		for _, g := range r.groups {
			if r.committedAtBrokers(g) {
				r.object("group %s has committed at the brokers, and Lockstep would take that offset for another record: "+
					"name it in --skip-group if it stays at the brokers", problem.Quoted(g.Group))
			}
		}
	}
	return reports, eachTopic(ctx, without(reports, Attached), func(ctx context.Context, r *Report) error {
		return s.checkRights(ctx, r, r.State == ledger.Rewriting)
	})
}

// committedAtBrokers reports whether a group has an offset that the detach can't account for, so that a consumer must have committed
// it directly at the brokers. A group's move in r.Groups holds its offsets through Lockstep (Old) and their translations (New).
func (r *Report) committedAtBrokers(g group) bool {
	done := r.State == ledger.Detached
	i := slices.IndexFunc(r.Groups, func(m Move) bool { return m.Group == g.Group })
	if i < 0 {
		return done && !g.share() // otherwise its move is not stored yet, or is deleted already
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

// Undo gives the groups their old offsets back, and lets the proxies serve the topics again. It takes back an
// unfinished Detach too. checked is the result of CheckUndo, and a topic with an obstacle there is left as it is.
func (s *Session) Undo(ctx context.Context, checked []*Report) ([]*Report, error) {
	kept, due := byWay(without(unhindered(checked), Attached))
	for _, r := range kept {
		if err := s.unlevel(ctx, r); err != nil {
			r.object("%v", err)
		}
	}
	if err := s.takeCharge(ctx, due, ledger.Reattaching); err != nil {
		return nil, err
	}
	err := eachTopic(ctx, due, s.undo)
	s.conclude(checked)
	return checked, err
}

func (s *Session) undo(ctx context.Context, r *Report) (err error) {
	if r.State == ledger.Rewriting {
		if err := s.rewrite(ctx, r.Topic, true); err != nil {
			return err
		}
	}
	// A command that has just lost the topic may have stored more.
	r.Groups, err = s.moves(r.Topic)
	if err != nil {
		return err
	}
	if err := s.commitAll(ctx, r.Topic, r.Groups, true); err != nil {
		return err
	}
	if err := s.storeMoves(ctx, r.Topic, r.Groups, false); err != nil {
		return err
	}
	r.Groups = slices.DeleteFunc(r.Groups, func(m Move) bool { return slices.Contains(s.o.SkipGroups, m.Group) })
	return s.putNote(ctx, r.Topic, ledger.DetachedNote.Tombstone(r.Topic))
}

var (
	errTakenOver = errors.New("another detach command has taken over the topic")
	errStale     = errors.New("the ledger can't be read to its end")
)

// takeCharge makes this session the one that works on the topics, and closes them at the proxies. An unfinished rewrite
// keeps its step.
func (s *Session) takeCharge(ctx context.Context, reports []*Report, step ledger.DetachStep) error {
	err := eachTopic(ctx, reports, func(ctx context.Context, r *Report) error {
		if s.state(r.Topic) != r.State {
			return errTakenOver
		}
		d := s.view.Detachment(r.Topic)
		d.RunID = s.run
		d.TopicID = s.view.TopicIDs(r.Topic).Own
		if d.Step != ledger.Rewriting {
			d.Step = step
		}
		ctx, cancel := context.WithTimeout(ctx, patience)
		defer cancel()
		return s.writer.PutNotes(ctx, ledger.DetachedNote.New(r.Topic, d))
	})
	reports = unhindered(reports)
	if err != nil || len(reports) == 0 {
		return err
	}
	s.say("waiting until every instance has closed %s", plural.Of(len(reports), "topic"))
	return s.awaitInstances(ctx)
}

// inCharge fails if a later command has taken the topic. It is asked before every change.
func (s *Session) inCharge(ctx context.Context, topic string) error {
	return retry(ctx, func() error {
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case !s.view.Fresh():
			return passingError{errStale}
		case s.view.Detachment(topic).RunID != s.run:
			return errTakenOver
		}
		return nil
	})
}

// putNote writes a note about a topic that this session is in charge of.
func (s *Session) putNote(ctx context.Context, topic string, n *ledger.Note) error {
	if err := s.inCharge(ctx, topic); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	return s.writer.PutNotes(ctx, n)
}

func (s *Session) advance(ctx context.Context, topic string, step ledger.DetachStep, configs map[string]string) error {
	d := s.view.Detachment(topic)
	d.Step = step
	d.Configs = configs
	return s.putNote(ctx, topic, ledger.DetachedNote.New(topic, d))
}

// awaitInstances waits until each instance that may serve clients has read the ledger as far as this session, and has
// no earlier write in flight (H10).
func (s *Session) awaitInstances(ctx context.Context) error {
	var positions [ledger.Partitions]int64
	for n := range positions {
		positions[n] = s.view.Position(int32(n))
	}
	began := time.Now()
	return retry(ctx, func() error {
		view, read := s.view.SyncedSince(began) // an instance may have just registered
		if !read || !view.Fresh() {
			return passingError{errStale}
		}
		var behind []string
		for _, i := range view.Instances() {
			seen := slices.EqualFunc(i.Applied, positions[:], func(applied, position int64) bool { return applied >= position })
			if !seen && time.Since(i.ServesUntil) < timing.LateWrite {
				behind = append(behind, i.ID)
			}
		}
		if len(behind) > 0 {
			return passingError{
				problem.Errorf("these instances have not seen the change: %s; look at %s",
					strings.Join(behind, ", "), problem.Run("instances")),
			}
		}
		return nil
	})
}
