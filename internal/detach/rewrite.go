package detach

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// Kafka can't rename a topic, and deleting one takes its id and its groups' offsets with it. So a rewrite appends the
// clean copy to the same partition, and then deletes everything in front of it:
//
//	before   │ mirrored, copies, cut │ native │
//	copied   │ mirrored, copies, cut │ native │ copy │        the copy is stamped, and therefore hidden
//	stored   │ dead                           │ copy │ native  one ledger write
//	trimmed                                   │ copy │ native
//
// After every step the partition is an ordinary mirror partition with its old offsets and epochs. That is why a rewrite
// can be interrupted, and why a detach can be undone after one.

// rewriting is one command's rewrite of a topic.
type rewriting struct {
	topic    string
	conf     configs           // as the command found them
	original map[string]string // see ledger.Detachment.Configs
	leaving  bool
	unheld   bool // an earlier command has begun, and its configs were not in effect
}

// rewrite takes a closed topic through Rewriting to Detaching. If leaving is set, it does only what an undo needs.
func (s *Session) rewrite(ctx context.Context, topic string, leaving bool) error {
	original := s.view.Detachment(topic).Configs
	now, err := s.configs(ctx, topic)
	if err != nil {
		return err
	}
	job := rewriting{topic: topic, conf: now, leaving: leaving, unheld: len(now.unheld(original)) > 0}
	if original == nil {
		original, err = s.originals(ctx, topic, now)
		if err != nil {
			return err
		}
		if err := s.forgetTries(ctx, topic); err != nil {
			return err
		}
		if err := s.advance(ctx, topic, ledger.Rewriting, original); err != nil {
			return err
		}
		s.say("%s: waiting until every instance holds its producers", topic)
		if err := s.awaitInstances(ctx); err != nil {
			return err
		}
	}
	job.original = original
	// The cleaner would keep an unfinished copy instead of the records shown (H1), so an undo finishes that copy.
	if _, compacted := original["cleanup.policy"]; (!leaving || compacted) && !s.onlyConfigsLeft(ctx, job) {
		// Each try that fails leaves a hidden copy on the disk, so there are few.
		err := s.rewriteAll(ctx, job)
		for try := 1; errors.Is(err, errDisturbed) && try < 3 && ctx.Err() == nil; try++ {
			s.say("%s: trying again, because %v", topic, err)
			err = s.rewriteAll(ctx, job)
		}
		if err != nil {
			return err
		}
	}
	// An instance with the old record would tell producers wrong offsets.
	if err := s.awaitInstances(ctx); err != nil {
		return err
	}
	s.say("%s: restoring its configs", topic)
	if err := s.restore(ctx, topic, original); err != nil {
		return err
	}
	return s.advance(ctx, topic, ledger.Detaching, nil)
}

// rewriteAll rewrites the partitions that still differ.
func (s *Session) rewriteAll(ctx context.Context, job rewriting) error {
	topic, original := job.topic, job.original
	s.say("%s: switching retention and compaction off", topic)
	held := heldConfigs()
	parts := s.partitionsOf(topic)
	if err := s.setConfigs(ctx, topic, original, held); err != nil {
		return err
	}
	defer s.keepHeld(ctx, topic, original)()
	copiers := make([]*copier, len(parts))
	failures := make([]error, len(parts)) // one failure must not waste the other copies
	_ = inParallel(ctx, parts, func(ctx context.Context, i int, p *ledger.Partition) error {
		copiers[i], failures[i] = s.prepare(ctx, job, p.Partition)
		return nil
	})
	held["segment.bytes"] = original["segment.bytes"]
	if err := s.setConfigs(ctx, topic, original, held); err != nil {
		return err
	}
	_ = inParallel(ctx, copiers, func(ctx context.Context, i int, c *copier) error {
		if c != nil && failures[i] == nil {
			failures[i] = c.replace(ctx)
		}
		return nil
	})
	return cmp.Or(failures...)
}

// prepare readies a partition for its copy. It returns nil if the partition can do without one.
func (s *Session) prepare(ctx context.Context, job rewriting, partition int32) (*copier, error) {
	var l *log
	err := retry(ctx, func() (err error) {
		var written int64
		l, err = s.open(ctx, job.topic, partition)
		if err == nil {
			err = l.listOffset(ctx, logread.LogEnd, &written)
		}
		switch {
		case err != nil:
			return err
		case l.stable < l.end:
			return passingError{fmt.Errorf("%s has an open transaction: end its producer, and wait for the transaction's timeout", l)}
		case written > l.end: // such as those of an earlier try
			return passingError{fmt.Errorf("%s has writes that its replicas lack: look at the brokers, and end whoever writes there", l)}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	first, err := l.firstTry()
	if err != nil {
		return nil, err
	}
	found, err := l.survey(ctx, nil)
	switch {
	case err != nil, len(found.differences) == 0, job.leaving && !found.differsFrom(l.Log.Open().PStart):
		return nil, err
	case found.differsFrom(found.firstLive):
	case first == nil:
		return nil, l.trim(ctx, found.firstLive)
	case l.Log.Spans[0].PStart >= slices.Max(append(first.Copies, 0)): // the last copy was compared and stored
		if first.Keep {
			return nil, nil
		}
		return nil, l.trim(ctx, found.firstLive)
	}
	// This deletes nothing. It shows that the user may delete, and that the leader has switched its cleaner off.
	if err := l.trim(ctx, l.start); err != nil {
		return nil, err
	}
	c, err := l.copier(job)
	if err != nil {
		return nil, err
	}
	if err := c.choose(ctx, first, found, job.unheld); err != nil || !job.conf.pads(job.original) {
		return c, err
	}
	return c, c.pad(ctx)
}

// replace appends the copy, compares it, and puts it in the old log's place.
func (c *copier) replace(ctx context.Context) error {
	c.s.say("%s: copying", c)
	if err := c.appending(ctx, func(a *appender) error { return c.copy(ctx, a) }); err != nil {
		return err
	}
	c.s.say("%s: comparing the copy", c)
	next, err := c.verified(ctx)
	if err != nil {
		return err
	}
	if err := c.store(ctx, next); err != nil || c.first.Keep {
		return err
	}
	c.s.say("%s: deleting the old log", c)
	return c.trim(ctx, c.span.PStart)
}

// store replaces the virtual log in the ledger.
func (l *log) store(ctx context.Context, next *epoch.Log) error {
	s := l.s
	note := ledger.RewrittenNote.New(l.Key(), ledger.RewrittenLog{Lineage: l.Lineage, Gen: l.Log.LastGen})
	if err := s.putNote(ctx, l.Topic, note); err != nil {
		return err
	}
	if err := s.acquiring.Take(ctx); err != nil {
		return err
	}
	defer s.acquiring.End()
	return retry(ctx, func() error {
		if err := s.inCharge(ctx, l.Topic); err != nil {
			return err
		}
		// After a migration no instance may own the partition. One that does takes it back, as after any fencing (M19).
		if err := s.writer.Acquire(ctx, ledger.PartitionOf(l.Topic, l.Partition)); err != nil {
			return err
		}
		switch p := s.view.Partition(l.Topic, l.Partition); {
		case stopped(p) && slices.Equal(p.Log.Spans, next.Spans):
			return nil // an earlier try has landed
		case !stopped(p) || *p.Log.Open() != *l.Log.Open():
			return fmt.Errorf("%w: the ledger's record of %s has changed", errDisturbed, l)
		default:
			r := p.Record.Next()
			r.Log = *next
			if err := s.writer.Put(ctx, r); err != nil {
				return passingError{err}
			}
			return nil
		}
	})
}

// trim deletes the records below a physical offset.
func (l *log) trim(ctx context.Context, below int64) error {
	var at kadm.Offsets
	at.AddOffset(l.Topic, l.Partition, below, -1)
	err := retry(ctx, func() error {
		if err := l.s.inCharge(ctx, l.Topic); err != nil {
			return err
		}
		answers, err := l.s.adm.DeleteRecords(ctx, at)
		err = errors.Join(err, answers.Error())
		if errors.Is(err, kerr.PolicyViolation) {
			return passingError{err} // the leader has not heard of the new cleanup.policy yet
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("delete records of %s, which needs Delete on the topic: %w", l, err)
	}
	return nil
}
