package detach

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
)

// In a topic that was filled, the brokers' offsets are never lower than the offsets that clients see. So the offsets that clients see can
// jump forward to equal the brokers' offsets. The code calls this levelling. All its steps happen during one short pause of the clients:
//
//  1. While producers wait, each partition gets a new span (a range of the log) at the broker's end offset. In this span, clients see the
//     broker's offsets.
//  2. While only groups wait, their committed offsets are read, and stored in the ledger together with the translated offsets.
//  3. One ledger write marks the topic as detached. From then on, groups' commits are stored as the brokers' offsets.
//  4. The translated offsets are committed. Until then, the proxies recognise the old offsets by the ledger notes of step 2.
//
// If the command is killed before step 3, the topic is an ordinary topic with a hole in its offsets. If it is killed after step 3, the next
// command repeats step 4.

// maxPausedPartitions limits how many partitions are detached in one pause of the clients. A single topic with more partitions gets a pause
// of its own.
const maxPausedPartitions = 200

// levelAll detaches, with the same offsets, each topic whose detach is not finished. Several topics share one pause of the clients, and an
// error becomes an obstacle of all topics in that pause.
func (s *Session) levelAll(ctx context.Context, reports []*Report) error {
	due := slices.DeleteFunc(slices.Clone(reports), func(r *Report) bool { return r.State == ledger.Detached && !r.Unfinished })
	for len(due) > 0 && ctx.Err() == nil {
		n := 1
		partitions := len(s.partitionsOf(due[0].Topic))
		for ; n < len(due); n++ {
			partitions += len(s.partitionsOf(due[n].Topic))
			if partitions > maxPausedPartitions {
				break
			}
		}
		err := s.level(ctx, due[:n])
		for _, r := range due[:n] {
			s.readState(r)
			if err != nil {
				r.addObstacle("%v", err)
			} else if err := s.findWaits(ctx, r); err != nil {
				r.Warnings = append(r.Warnings, fmt.Sprintf("it is not known whether clients must wait: %v", err))
			}
		}
		due = due[n:]
	}
	return context.Cause(ctx)
}

func (s *Session) level(ctx context.Context, reports []*Report) error {
	var ahead []*ledger.Partition
	for _, r := range without(reports, ledger.Detached) {
		ahead = append(ahead, slices.DeleteFunc(s.partitionsOf(r.Topic), func(p *ledger.Partition) bool {
			return isStopped(p) && p.Log.Lead() == 0
		})...)
	}
	s.reportProgress("letting the clients of %s wait", plural.Of(len(reports), "topic"))
	return s.withClientsPaused(ctx, reports, len(ahead) > 0, func(ctx context.Context, pause *clientPause) error {
		if err := pause.levelLogs(ctx, ahead); err != nil {
			return err
		}
		s.reportProgress("reading the groups' offsets")
		same := map[string][]int64{}
		for _, r := range reports {
			same[r.Topic] = s.sameFrom(r)
		}
		commits, err := pause.planCommits(ctx, same)
		if err != nil {
			return err
		}
		s.reportProgress("detaching")
		pause.inDoubt = true
		if err := pause.updateNotes(ctx, func(r *Report, d *ledger.Detachment) {
			if d.Step != ledger.Detached {
				starts := s.jumpStarts(r.Topic, same[r.Topic])
				d.Step = ledger.Detached
				d.SameOffsetsFrom = same[r.Topic]
				d.JumpStarts = starts
			}
		}); err != nil {
			return err
		}
		s.reportProgress("committing for %s", plural.Of(len(commits), "group"))
		if err := s.commitLevelled(ctx, reports[0].Topic, commits); err != nil {
			return err
		}
		s.reportProgress("letting the groups go on")
		if err := pause.deleteTranslations(ctx); err != nil {
			return err
		}
		pause.inDoubt = false
		return nil
	})
}

// sameFrom returns, by partition, the first offset that is the same through Lockstep and at the brokers. The caller must first have made
// clients' offsets jump forward to the brokers' offsets (see levelLogs).
func (s *Session) sameFrom(r *Report) []int64 {
	if r.State == ledger.Detached {
		return r.SameFrom
	}
	same := make([]int64, len(r.scans))
	for i, found := range r.scans {
		if found.differsBeforeJump() {
			same[i] = s.view.Partition(r.Topic, found.Partition).Log.Open().PStart
		}
	}
	return same
}

// jumpStarts returns, by partition, the offset from which the detach has made clients' offsets jump forward to the brokers' offsets. It
// must be called after levelLogs. The result is stored in ledger.Detachment.JumpStarts.
func (s *Session) jumpStarts(topic string, same []int64) []int64 {
	starts := slices.Clone(same)
	for i := range same {
		// Leave out a jump of more than MaxInt32 offsets. Earlier releases move a consumer across a jump by sending it an empty batch, and
		// such a long jump needs several batches. Between these batches, the consumer's position would lie inside the jump.
		if from := s.view.Partition(topic, int32(i)).Log.Skipped(); from < same[i] && same[i]-from <= math.MaxInt32 {
			starts[i] = from
		}
	}
	if slices.Equal(starts, same) {
		return nil
	}
	return starts
}

// differsBeforeJump reports whether any offset that clients may have stored is different at the brokers. The detach makes the offsets that
// clients see jump forward to the brokers' offsets, so only offsets from before that jump can differ.
func (s *logScan) differsBeforeJump() bool {
	if s.shifted {
		// The scan has found a record with a different offset at the brokers.
		return true
	}
	// An earlier command may have made the offsets jump, and the records from before the jump may have been deleted since. The start of the
	// newest span (range of the log) still shows the jump. Without a jump, that span begins where mirroring ended, at Left.Offset.
	failoverKnown := s.Left != nil && s.Left.Offset >= 0
	return failoverKnown && s.Left.Offset != s.Log.Open().VStart
}

// levelLogs makes the offsets that clients see in each partition jump forward to the broker's offsets, by storing the jump in the ledger.
// When every instance has acknowledged the change, levelLogs lets the producers continue.
func (h *clientPause) levelLogs(ctx context.Context, parts []*ledger.Partition) error {
	if len(parts) == 0 {
		return nil
	}
	s := h.s
	s.reportProgress("reading the ends of %s", plural.Of(len(parts), "partition"))
	logs := make([]*log, len(parts))
	next := make([]*epoch.Log, len(parts))
	err := inParallel(ctx, parts, func(ctx context.Context, i int, p *ledger.Partition) (err error) {
		logs[i], next[i], err = s.planLevel(ctx, p)
		return err
	})
	if err != nil {
		return err
	}
	s.reportProgress("levelling %s", plural.Of(len(parts), "partition"))
	byLedgerPartition := map[int32][]int{}
	for i, p := range parts {
		byLedgerPartition[p.LedgerPartition] = append(byLedgerPartition[p.LedgerPartition], i)
	}
	earlier := h.inDoubt
	h.inDoubt = true
	var g errgroup.Group
	for ledgerPartition, which := range byLedgerPartition {
		g.Go(func() error {
			return retry(ctx, func() error {
				// Acquire the ledger partition, so that this command can write to it. After a migration, it might have no owner. An
				// instance that does own it acquires it again afterwards (M19).
				if err := s.writer.Acquire(ctx, ledgerPartition); err != nil {
					return err
				}
				return inParallel(ctx, which, func(ctx context.Context, _, i int) error { return logs[i].storeLevel(ctx, next[i]) })
			})
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	s.reportProgress("waiting until every instance has the new offsets")
	if err := h.awaitInstances(ctx); err != nil {
		return err
	}
	h.inDoubt = earlier
	return h.updateNotes(ctx, func(_ *Report, d *ledger.Detachment) { d.PauseWrites = false })
}

// planLevel returns a partition's current log, and its next offset mapping. In that mapping, clients see the broker's own offsets from the
// log's current end on.
func (s *Session) planLevel(ctx context.Context, p *ledger.Partition) (l *log, next *epoch.Log, err error) {
	err = retry(ctx, func() error {
		l, err = s.open(ctx, p.Topic, p.Partition)
		if err != nil {
			return err
		}
		// Wait for the high watermark to reach the log's end. A producer with acks=1 has already received the offsets of records that the
		// followers don't have yet.
		var end int64
		if err := l.listOffset(ctx, logread.LogEnd, &end); err != nil {
			return err
		}
		if end > l.end {
			return retriableError{fmt.Errorf("the replicas of %s don't catch up, or somebody writes to it past Lockstep", l)}
		}
		chain, err := l.brokerEpochs(ctx)
		if err != nil {
			return err
		}
		next, err = l.Log.Level(l.end, chain)
		if err != nil {
			return fmt.Errorf("%s: %w", l, err)
		}
		return nil
	})
	return l, next, err
}

// brokerEpochs returns the broker's leader epochs, with their start offsets, for the newest span (range) of the log. It uses
// OffsetForLeaderEpoch requests, because the log cleaner may have removed the batches at which the epochs begin.
func (l *log) brokerEpochs(ctx context.Context) (chain epoch.Chain, _ error) {
	span := l.Log.Open()
	var found []epoch.Entry
	for at := l.leader.LeaderEpoch; ; {
		if at <= span.PEpoch {
			found = append(found, epoch.Entry{Epoch: at, Start: span.PStart})
			break
		}
		var req kadm.OffsetForLeaderEpochRequest
		req.Add(l.Topic, l.Partition, at-1)
		ends, err := l.s.adm.OffsetForLeaderEpoch(ctx, req)
		before := ends[l.Topic][l.Partition]
		if err := errors.Join(err, before.Err); err != nil {
			return nil, err
		}
		found = append(found, epoch.Entry{Epoch: at, Start: max(before.EndOffset, span.PStart)})
		at = min(before.LeaderEpoch, at-1)
		if before.EndOffset <= max(span.PStart, l.start) {
			break
		}
	}
	for _, e := range slices.Backward(found) {
		chain = chain.Assign(e.Epoch, e.Start)
	}
	return chain, nil
}

// storeLevel stores the offset mapping next in the partition's state in the ledger. The caller must have acquired the ledger partition that
// holds this state.
func (l *log) storeLevel(ctx context.Context, next *epoch.Log) error {
	s := l.s
	if err := s.checkNotTakenOver(ctx, l.Topic); err != nil {
		return err
	}
	p := s.view.Partition(l.Topic, l.Partition)
	switch {
	case isStopped(p) && slices.Equal(p.Log.Spans, next.Spans):
		return nil // the write of an earlier try has succeeded
	case !isStopped(p) || *p.Log.Open() != *l.Log.Open():
		return fmt.Errorf("the ledger's record of %s has changed: run the command again", l)
	}
	r := p.Record.Next()
	r.Log = *next
	if err := s.writer.Put(ctx, r); err != nil {
		return retriableError{err}
	}
	return nil
}

// unlevel undoes a detach with the same offsets. That detach has made clients' offsets jump forward, and the skipped offsets remain as a
// hole. So the undo changes the meaning only of the offsets from before the jump.
func (s *Session) unlevel(ctx context.Context, r *Report) error {
	return s.withClientsPaused(ctx, []*Report{r}, false, func(ctx context.Context, pause *clientPause) error {
		groups, err := s.groups(ctx, []string{r.Topic})
		if err != nil {
			return err
		}
		r.groups = groups[r.Topic]
		s.checkUnlevel(r)
		if len(r.Obstacles) > 0 {
			return nil
		}
		// Consumers at the brokers have committed the brokers' leader epochs. Through Lockstep, these epochs would look like a log
		// truncation, so commit the offsets again without an epoch.
		var commits []pendingCommit
		for _, g := range r.groups {
			c := pendingCommit{group: g}
			for _, o := range g.offsets {
				if o.LeaderEpoch >= 0 && r.State == ledger.Detached {
					o.LeaderEpoch = -1
					c.offsets.Add(o)
				}
			}
			if len(c.offsets) > 0 {
				commits = append(commits, c)
			}
		}
		if err := errors.Join(s.commitLevelled(ctx, r.Topic, commits), pause.deleteTranslations(ctx)); err != nil {
			return err
		}
		pause.inDoubt = true
		return pause.putNotes(ctx, []*ledger.Note{ledger.DetachedNote.Tombstone(r.Topic)})
	})
}
