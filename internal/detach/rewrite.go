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

// `lockstep detach --rewrite` removes the hidden records from a partition. It can't use a new topic: Kafka can't rename a topic, and
// deleting a topic also deletes its id and its groups' offsets. So a rewrite works within the same partition, in three steps:
//
//  1. It appends a copy of the visible records to the log. Clients don't see this copy yet.
//  2. One ledger write hides the old log and shows the copy. Clients' new writes go after the copy.
//  3. It deletes everything before the copy.
//
// After every step, the partition is an ordinary mirrored partition, in which clients see the old offsets and epochs. So a rewrite can be
// interrupted, and a detach can be undone after a rewrite.

// rewriteJob holds the parameters for rewriting one topic. A rewrite (`lockstep detach --rewrite`) replaces each partition's log with a
// copy that has no hidden records.
type rewriteJob struct {
	topic    string
	conf     configs           // the topic's configs when the command began
	original map[string]string // the original values of the configs that the rewrite overrides; "" means not set
	undoing  bool
	// overridesReverted means that an earlier command began the rewrite, and that the configs which it overrode are no longer in effect.
	overridesReverted bool
}

// rewrite replaces each log of a topic with a copy that has no hidden records. The proxies must already refuse reads and offset commits for
// the topic. The topic's step in the ledger is Rewriting during the work, and Detaching afterwards. If undoing is set, rewrite does only
// the work that an undo needs.
func (s *Session) rewrite(ctx context.Context, topic string, undoing bool) error {
	original := s.view.Detachment(topic).Configs
	now, err := s.configs(ctx, topic)
	if err != nil {
		return err
	}
	job := rewriteJob{topic: topic, conf: now, undoing: undoing, overridesReverted: len(now.revertedKeys(original)) > 0}
	if original == nil {
		original, err = s.originalConfigs(ctx, topic, now)
		if err != nil {
			return err
		}
		if err := s.deleteFirstTries(ctx, topic); err != nil {
			return err
		}
		if err := s.setStep(ctx, topic, ledger.Rewriting, original); err != nil {
			return err
		}
		s.reportProgress("%s: waiting until every instance holds its producers", topic)
		if err := s.awaitInstances(ctx); err != nil {
			return err
		}
	}
	job.original = original
	// A rewrite appends hidden duplicates of the visible records. In a compacted topic, even an undo must finish the rewrite. The log
	// cleaner keeps the last record of each key, so it would otherwise keep the hidden duplicates and remove the visible records (H1).
	if _, compacted := original["cleanup.policy"]; (!undoing || compacted) && !s.onlyConfigsLeft(ctx, job) {
		// Try at most three times, because each failed try leaves hidden duplicates of the log's records on the brokers' disks.
		err := s.rewriteAll(ctx, job)
		for try := 1; errors.Is(err, errDisturbed) && try < 3 && ctx.Err() == nil; try++ {
			s.reportProgress("%s: trying again, because %v", topic, err)
			err = s.rewriteAll(ctx, job)
		}
		if err != nil {
			return err
		}
	}
	// An instance that still had the partition's old state from the ledger would return wrong offsets to producers.
	if err := s.awaitInstances(ctx); err != nil {
		return err
	}
	s.reportProgress("%s: restoring its configs", topic)
	if err := s.restoreConfigs(ctx, topic, original); err != nil {
		return err
	}
	return s.setStep(ctx, topic, ledger.Detaching, nil)
}

// rewriteAll rewrites each partition in which consumers would still get different records at the brokers than through Lockstep.
func (s *Session) rewriteAll(ctx context.Context, job rewriteJob) error {
	topic, original := job.topic, job.original
	s.reportProgress("%s: switching retention and compaction off", topic)
	overrides := configOverrides()
	parts := s.partitionsOf(topic)
	if err := s.setConfigs(ctx, topic, original, overrides); err != nil {
		return err
	}
	defer s.keepOverrides(ctx, topic, original)()
	copiers := make([]*copier, len(parts))
	failures := make([]error, len(parts)) // a failure in one partition must not cancel the copies of the others
	_ = inParallel(ctx, parts, func(ctx context.Context, i int, p *ledger.Partition) error {
		copiers[i], failures[i] = s.prepareCopy(ctx, job, p.Partition)
		return nil
	})
	overrides["segment.bytes"] = original["segment.bytes"]
	if err := s.setConfigs(ctx, topic, original, overrides); err != nil {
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

// prepareCopy prepares to remove a partition's hidden records for `detach --rewrite`. It returns a copier, which will append the visible
// records to the same log again. It returns nil if the records need not be appended again.
func (s *Session) prepareCopy(ctx context.Context, job rewriteJob, partition int32) (*copier, error) {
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
			return retriableError{fmt.Errorf("%s has an open transaction: end its producer, and wait for the transaction's timeout", l)}
		case written > l.end: // for example, the writes of an earlier try
			return retriableError{fmt.Errorf("%s has writes that its replicas lack: look at the brokers, and end whoever writes there", l)}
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
	found, err := l.scan(ctx, nil)
	switch {
	case err != nil, len(found.differences) == 0, job.undoing && !found.differsFrom(l.Log.Open().PStart):
		return nil, err
	case found.differsFrom(found.firstVisibleP):
	case first == nil:
		return nil, l.trim(ctx, found.firstVisibleP)
	case l.Log.Spans[0].PStart >= slices.Max(append(first.Copies, 0)):
		// the latest copy has already been verified, and stored in the ledger
		if first.KeepOldLog {
			return nil, nil
		}
		return nil, l.trim(ctx, found.firstVisibleP)
	}
	// This DeleteRecords request deletes nothing. Its success shows that Lockstep's user may delete records. Brokers refuse the request for
	// a topic that is only compacted, so success also shows that the leader has switched compaction off.
	if err := l.trim(ctx, l.start); err != nil {
		return nil, err
	}
	c, err := l.newCopier(job)
	if err != nil {
		return nil, err
	}
	if err := c.chooseRecords(ctx, first, found, job.overridesReverted); err != nil || !job.conf.canPad(job.original) {
		return c, err
	}
	return c, c.pad(ctx)
}

// replace appends a copy of the partition's visible records to the same partition, and verifies the copy. It then makes the copy visible in
// place of the old log.
func (c *copier) replace(ctx context.Context) error {
	c.s.reportProgress("%s: copying", c)
	if err := c.withAppender(ctx, func(a *appender) error { return c.copy(ctx, a) }); err != nil {
		return err
	}
	c.s.reportProgress("%s: comparing the copy", c)
	next, err := c.verify(ctx)
	if err != nil {
		return err
	}
	if err := c.store(ctx, next); err != nil || c.first.KeepOldLog {
		return err
	}
	c.s.reportProgress("%s: deleting the old log", c)
	return c.trim(ctx, c.span.PStart)
}

// store saves a new offset mapping for the partition in the ledger. The mapping, next, converts the broker's offsets to the offsets that
// clients see.
func (l *log) store(ctx context.Context, next *epoch.Log) error {
	s := l.s
	note := ledger.RewrittenNote.New(l.Key(), ledger.RewrittenLog{Lineage: l.Lineage, Gen: l.Log.LastGen})
	if err := s.putNote(ctx, l.Topic, note); err != nil {
		return err
	}
	if err := s.acquiring.Acquire(ctx); err != nil {
		return err
	}
	defer s.acquiring.Release()
	return retry(ctx, func() error {
		if err := s.checkNotTakenOver(ctx, l.Topic); err != nil {
			return err
		}
		// Acquire the ledger partition, so that `lockstep detach` can write to it. The write can't be left to an instance, because the
		// ledger partition might have no owner once the clients have migrated. If an instance owns it, Kafka fences that instance, which
		// then acquires the partition again (M19).
		if err := s.writer.Acquire(ctx, ledger.PartitionOf(l.Topic, l.Partition)); err != nil {
			return err
		}
		switch p := s.view.Partition(l.Topic, l.Partition); {
		case isStopped(p) && slices.Equal(p.Log.Spans, next.Spans):
			return nil // the write of an earlier try has succeeded
		case !isStopped(p) || *p.Log.Open() != *l.Log.Open():
			return fmt.Errorf("%w: the ledger's record of %s has changed", errDisturbed, l)
		default:
			r := p.Record.Next()
			r.Log = *next
			if err := s.writer.Put(ctx, r); err != nil {
				return retriableError{err}
			}
			return nil
		}
	})
}

// trim deletes the partition's records below an offset. The offset is in the broker's numbering, not in the numbering that clients see.
func (l *log) trim(ctx context.Context, below int64) error {
	var at kadm.Offsets
	at.AddOffset(l.Topic, l.Partition, below, -1)
	err := retry(ctx, func() error {
		if err := l.s.checkNotTakenOver(ctx, l.Topic); err != nil {
			return err
		}
		responses, err := l.s.adm.DeleteRecords(ctx, at)
		err = errors.Join(err, responses.Error())
		if errors.Is(err, kerr.PolicyViolation) {
			return retriableError{err} // The rewrite has set cleanup.policy to delete, but the leader has not applied that yet.
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("delete records of %s, which needs Delete on the topic: %w", l, err)
	}
	return nil
}
