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

// This file detaches a topic while its clients keep running. That needs a topic that was filled, because the brokers' offsets are then at
// least as high as the offsets that clients see. The detach moves clients' offsets forward until they equal the brokers' offsets. The code
// calls this levelling. All its steps happen during one short pause of the clients:
//
//  1. Producers and groups wait. The ledger stores that, from each partition's current end on, clients see the broker's own offsets.
//  2. Producers continue. Each group's committed offsets are read, and converted to the brokers' offsets. Both forms are stored in the
//     ledger.
//  3. One ledger write marks the topic as detached. From then on, groups' commits are stored as the brokers' offsets.
//  4. The converted offsets are committed. Until then, the proxies use the ledger entries of step 2 to recognise unconverted commits.
//
// If the command is killed before step 3, the topic is an ordinary topic with a hole in its offsets. If it is killed after step 3, the next
// command repeats step 4.

// maxPausedPartitions limits how many partitions are detached in one pause of the clients. A single topic with more partitions gets a pause
// of its own.
const maxPausedPartitions = 200

// levelAll detaches topics while their clients keep running, and skips the topics whose detach is finished. Clients must wait briefly
// during a detach, so levelAll handles several topics together. An error is added to the report of every topic that was handled together.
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

// sameFrom returns, by partition, the offset from which each record has the same offset through Lockstep as at the brokers. The caller must
// first have called levelLogs, which makes the two numberings equal for new records.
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

// jumpStarts returns the value for ledger.Detachment.JumpStarts. A detach skips a range of clients' offsets, called the jump, so that they
// catch up with the brokers' offsets. The result has the offset at which each partition's jump begins. jumpStarts must be called after
// levelLogs.
func (s *Session) jumpStarts(topic string, same []int64) []int64 {
	starts := slices.Clone(same)
	for i := range same {
		// Don't list a jump of more than MaxInt32 offsets, because an offset inside a listed jump is treated as the brokers' offset.
		// Earlier releases moved a consumer across a jump with empty batches, and such a long jump needed several. So a consumer may have a
		// position inside that jump which is not the brokers' offset.
		if from := s.view.Partition(topic, int32(i)).Log.Skipped(); from < same[i] && same[i]-from <= math.MaxInt32 {
			starts[i] = from
		}
	}
	if slices.Equal(starts, same) {
		return nil
	}
	return starts
}

// differsBeforeJump reports whether clients may have stored an offset that means a different position at the brokers than through Lockstep.
// That can happen only to older offsets. A detach makes the two numberings equal for new records, by letting clients' offsets jump forward.
func (s *logScan) differsBeforeJump() bool {
	if s.shifted {
		// The scan has found a record with a different offset at the brokers.
		return true
	}
	// An interrupted detach may already have moved clients' offsets forward, and the older records may have been deleted since. The ledger
	// still shows such a jump. Without a jump, the ledger's newest range of clients' writes begins at the offset where mirroring ended
	// (Left.Offset).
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
				// Acquire the ledger partition, so that this command can write to it. The write can't be left to an instance, because the
				// ledger partition might have no owner once the clients have migrated. If an instance owns it, that instance acquires it
				// again afterwards (M19).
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

// planLevel prepares one partition for a detach. It returns the partition's current state, and a new mapping from the broker's offsets to
// the offsets that clients see. In the new mapping, the two offsets are equal for all records that are written from now on.
func (s *Session) planLevel(ctx context.Context, p *ledger.Partition) (l *log, next *epoch.Log, err error) {
	err = retry(ctx, func() error {
		l, err = s.open(ctx, p.Topic, p.Partition)
		if err != nil {
			return err
		}
		// The new mapping begins at the high watermark, so wait until the high watermark reaches the log's end. Otherwise the records above
		// it would be renumbered, although a producer with acks=1 has already received their offsets.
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

// brokerEpochs returns the broker's leader epochs, with their start offsets, for the range of the log to which clients now write. It uses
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

// unlevel undoes a detach that was made while the clients kept running. That detach has moved clients' offsets forward to equal the
// brokers' offsets. The undo doesn't move them back, so the skipped offsets remain as a hole. Only the offsets below the hole are affected:
// they count as Lockstep's offsets again, not as the brokers'.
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
		// Consumers that bypassed Lockstep have committed the brokers' leader epochs. Lockstep shows different epochs, so these consumers
		// would conclude that the log was truncated. To prevent that, commit the offsets again without an epoch.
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
