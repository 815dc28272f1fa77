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

// A topic that was filled is never behind at the brokers, so the log that clients see can skip forward to theirs. All
// of that happens during one hold:
//
//  1. While producers wait, each log gets a span that begins at the brokers' end E, at offset E.
//  2. While only groups wait, their offsets are read, and stored with the new ones.
//  3. One write says that the topic is detached. From then on groups store the brokers' offsets.
//  4. The new offsets are committed. Until then the proxies know the old ones by the notes of step 2.
//
// A command that is killed before step 3 leaves an ordinary topic with a hole. After it, the next one repeats step 4.

// perHold bounds the partitions of one hold, unless a single topic has more.
const perHold = 200

// levelAll detaches the topics that are not done yet. An error becomes the obstacle of the topics in its hold.
func (s *Session) levelAll(ctx context.Context, reports []*Report) error {
	due := slices.DeleteFunc(slices.Clone(reports), func(r *Report) bool { return r.State == ledger.Detached && !r.Unfinished })
	for len(due) > 0 && ctx.Err() == nil {
		n := 1
		partitions := len(s.partitionsOf(due[0].Topic))
		for ; n < len(due); n++ {
			partitions += len(s.partitionsOf(due[n].Topic))
			if partitions > perHold {
				break
			}
		}
		err := s.level(ctx, due[:n])
		for _, r := range due[:n] {
			s.look(r)
			if err != nil {
				r.object("%v", err)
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
			return stopped(p) && p.Log.Lead() == 0
		})...)
	}
	s.say("letting the clients of %s wait", plural.Of(len(reports), "topic"))
	return s.holding(ctx, reports, len(ahead) > 0, func(ctx context.Context, h *hold) error {
		if err := h.levelLogs(ctx, ahead); err != nil {
			return err
		}
		s.say("reading the groups' offsets")
		same := map[string][]int64{}
		for _, r := range reports {
			same[r.Topic] = s.sameFrom(r)
		}
		commits, err := h.planCommits(ctx, same)
		if err != nil {
			return err
		}
		s.say("detaching")
		h.doubt = true
		if err := h.change(ctx, func(r *Report, d *ledger.Detachment) {
			if d.Step != ledger.Detached {
				skipped := s.skipped(r.Topic, same[r.Topic])
				d.Step = ledger.Detached
				d.SameOffsetsFrom = same[r.Topic]
				d.JumpStarts = skipped
			}
		}); err != nil {
			return err
		}
		s.say("committing for %s", plural.Of(len(commits), "group"))
		if err := s.commitLevelled(ctx, reports[0].Topic, commits); err != nil {
			return err
		}
		s.say("letting the groups go on")
		if err := h.forgetMoves(ctx); err != nil {
			return err
		}
		h.doubt = false
		return nil
	})
}

// sameFrom returns ledger.Detachment.SameOffsetsFrom for a topic whose logs are level.
func (s *Session) sameFrom(r *Report) []int64 {
	if r.State == ledger.Detached {
		return r.SameFrom
	}
	same := make([]int64, len(r.surveys))
	for i, found := range r.surveys {
		if found.differsBelowLevel() {
			same[i] = s.view.Partition(r.Topic, found.Partition).Log.Open().PStart
		}
	}
	return same
}

// skipped returns ledger.Detachment.JumpStarts for a topic whose logs are level.
func (s *Session) skipped(topic string, same []int64) []int64 {
	skipped := slices.Clone(same)
	for i := range same {
		// Earlier releases take readers over the jump with an empty batch. A longer one needs several, and they would stand within it meanwhile.
		if from := s.view.Partition(topic, int32(i)).Log.Skipped(); from < same[i] && same[i]-from <= math.MaxInt32 {
			skipped[i] = from
		}
	}
	if slices.Equal(skipped, same) {
		return nil
	}
	return skipped
}

// differsBelowLevel reports whether any offset that clients may have stored is another one at the brokers. To level a log is to make
// the offsets that clients see jump forward to the brokers', so only offsets from before that jump can differ.
func (s *survey) differsBelowLevel() bool {
	if s.shifted {
		// The survey has found a record with another offset at the brokers.
		return true
	}
	// An earlier command may have levelled a log whose records are gone by now. The open span, the newest stretch of the log, begins
	// at the clients' offset VStart. A failover begins it where the copy ended, at Left.Offset, and levelling begins a later one.
	failoverKnown := s.Left != nil && s.Left.Offset >= 0
	return failoverKnown && s.Left.Offset != s.Log.Open().VStart
}

// levelLogs stores the level of each partition, and lets the producers go on once every instance has it.
func (h *hold) levelLogs(ctx context.Context, parts []*ledger.Partition) error {
	if len(parts) == 0 {
		return nil
	}
	s := h.s
	s.say("reading the ends of %s", plural.Of(len(parts), "partition"))
	logs := make([]*log, len(parts))
	next := make([]*epoch.Log, len(parts))
	err := inParallel(ctx, parts, func(ctx context.Context, i int, p *ledger.Partition) (err error) {
		logs[i], next[i], err = s.levelled(ctx, p)
		return err
	})
	if err != nil {
		return err
	}
	s.say("levelling %s", plural.Of(len(parts), "partition"))
	homes := map[int32][]int{}
	for i, p := range parts {
		homes[p.LedgerPartition] = append(homes[p.LedgerPartition], i)
	}
	earlier := h.doubt
	h.doubt = true
	var g errgroup.Group
	for home, which := range homes {
		g.Go(func() error {
			return retry(ctx, func() error {
				// After a migration no instance may own the partitions. One that does takes them back (M19).
				if err := s.writer.Acquire(ctx, home); err != nil {
					return err
				}
				return inParallel(ctx, which, func(ctx context.Context, _, i int) error { return logs[i].storeLevel(ctx, next[i]) })
			})
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	s.say("waiting until every instance has the new offsets")
	if err := h.awaitInstances(ctx); err != nil {
		return err
	}
	h.doubt = earlier
	return h.change(ctx, func(_ *Report, d *ledger.Detachment) { d.PauseWrites = false })
}

// levelled returns a partition's log as it is, and as it is to be.
func (s *Session) levelled(ctx context.Context, p *ledger.Partition) (l *log, next *epoch.Log, err error) {
	err = retry(ctx, func() error {
		l, err = s.open(ctx, p.Topic, p.Partition)
		if err != nil {
			return err
		}
		// A producer with acks=1 has been told the offsets of records that the followers lack yet.
		var end int64
		if err := l.listOffset(ctx, logread.LogEnd, &end); err != nil {
			return err
		}
		if end > l.end {
			return passingError{fmt.Errorf("the replicas of %s don't catch up, or somebody writes to it past Lockstep", l)}
		}
		chain, err := l.brokerChain(ctx)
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

// brokerChain returns the leader's epochs in the open span. It asks where each one's predecessor ends, because the
// cleaner may have removed the batches that would show it.
func (l *log) brokerChain(ctx context.Context) (chain epoch.Chain, _ error) {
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

// storeLevel writes a partition's record, whose part of the ledger has been acquired.
func (l *log) storeLevel(ctx context.Context, next *epoch.Log) error {
	s := l.s
	if err := s.inCharge(ctx, l.Topic); err != nil {
		return err
	}
	p := s.view.Partition(l.Topic, l.Partition)
	switch {
	case stopped(p) && slices.Equal(p.Log.Spans, next.Spans):
		return nil // an earlier try has landed
	case !stopped(p) || *p.Log.Open() != *l.Log.Open():
		return fmt.Errorf("the ledger's record of %s has changed: run the command again", l)
	}
	r := p.Record.Next()
	r.Log = *next
	if err := s.writer.Put(ctx, r); err != nil {
		return passingError{err}
	}
	return nil
}

// unlevel takes a detach back. The holes stay, so only offsets below them have changed their meaning.
func (s *Session) unlevel(ctx context.Context, r *Report) error {
	return s.holding(ctx, []*Report{r}, false, func(ctx context.Context, h *hold) error {
		groups, err := s.groups(ctx, []string{r.Topic})
		if err != nil {
			return err
		}
		r.groups = groups[r.Topic]
		s.checkUnlevel(r)
		if len(r.Obstacles) > 0 {
			return nil
		}
		// Members at the brokers have committed their leader epochs, which would look like a truncation here.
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
		if err := errors.Join(s.commitLevelled(ctx, r.Topic, commits), h.forgetMoves(ctx)); err != nil {
			return err
		}
		h.doubt = true
		return h.put(ctx, []*ledger.Note{ledger.DetachedNote.Tombstone(r.Topic)})
	})
}
