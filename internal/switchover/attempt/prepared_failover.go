package attempt

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completenote"
	"github.com/lockstep-kafka/lockstep/internal/switchover/ends"
	"github.com/lockstep-kafka/lockstep/internal/topics/confignote"
)

// To move the clients, a switch needs a complete copy, but the copy need not be failed over yet. So the switch stores "prepared" failover
// commands before the state FENCED, and the instances that mirror the partitions don't carry them out yet.
//
// In the state FENCED, the switch stores the source's log ends in the ledger for those instances. It then waits until each partition is
// either complete (copied up to that end) or STOPPED. The complete partitions fail over after the clients have moved.

// prepareFailovers stores a failover command in advance for each partition that is being copied. st is the state ARMED. The commands carry
// the sequence number of the next state, FENCED.
func (s *switchLeader) prepareFailovers(ctx context.Context, m *switchover.Mirror, st ledger.Switch, w skippedPartitions) error {
	now := time.Now()
	if !ledger.AllSupportPrepared(s.View.Instances(), now) {
		return nil
	}
	var failovers []ledger.Command
	for _, p := range s.Partitions(m.Mirror) {
		if preparable(p) && !w.has(keyOf(p)) {
			c := failoverCommand(p, 0, now)
			c.By = ledger.PreparedOrigin(st.Seq+1, false)
			c.CatchUp = true
			failovers = append(failovers, c)
		}
	}
	err := s.Writer.PutCommands(ctx, failovers...)
	if err == nil {
		// Wait until this instance has read the commands back. Otherwise it would store them again while the clients wait.
		_, err = s.View.Sync(ctx, time.Now())
	}
	if err != nil {
		return fmt.Errorf("store the failover in the ledger: %w", err)
	}
	return nil
}

func preparable(p *ledger.Partition) bool {
	return p.Flows() && p.Log.Open() != nil && p.Desired() == epoch.StateMirroring
}

// preparedFor reports whether a partition has a pending failover command that a switch has stored in advance. seq is the sequence number of
// that switch's state FENCED.
func preparedFor(p *ledger.Partition, seq int64) bool {
	return p.Prepared() && p.Mark() == seq && p.Pending()
}

// trackPrepared makes the switch wait for the partition p, whose failover command was stored before the state FENCED.
func (a *switchFailover) trackPrepared(p *ledger.Partition) {
	a.commands = append(a.commands, *p.Command)
	a.commandTopicIDs[keyOf(p)] = p.Record.TopicID
}

// activatePrepared puts into effect the failover commands that the switch stored before the state FENCED. It adds their partitions to those
// that the switch waits for. It also stores the ledger note that lets the instances carry the commands out. It returns the timestamp that
// all failover commands of this switch share.
func (a *switchFailover) activatePrepared(ctx context.Context) (at time.Time, _ error) {
	at = time.Now()
	d := &completenote.SourceEnds{Seq: a.st.Seq, At: at.UTC()}
	served := ledger.AllSupportPrepared(a.s.View.Instances(), at)
	if a.st.Lost {
		if !served || len(a.s.Siblings(a.m.Mirror)) > 0 {
			// Normally, the failovers are postponed until the clients have moved. That is impossible if an instance runs an earlier
			// release. It is also impossible with waves, because each wave's switch waits for the other waves' failovers before it moves
			// its clients.
			return at, nil
		}
		return at, a.storeCatchUpNote(ctx, d)
	}

	for name, t := range a.idle {
		d.At = t.parts[0].Command.At
		if !served {
			a.markBusy(name)
		}
	}

	d.Read = a.finalEnds.At.UTC()
	d.ReadBeforeFence = len(a.idle) > 0
	for _, p := range a.busyPartitions() {
		if d.ReadBeforeFence && (len(d.Busy) == 0 || d.Busy[len(d.Busy)-1] != p.Topic) {
			d.Busy = append(d.Busy, p.Topic)
		}
		switch early := p.Record.State == epoch.StateStopping || p.Record.State == epoch.StateStopped; {
		case p.Command == nil || !p.Command.By.Prepared || p.Mark() != a.st.Seq:
			// This attempt has stored no failover command in advance for the partition, so [switchFailover.putFailoverCommands] handles the
			// partition.
		case early || !served:
			// The partition is already failing over, or an instance with an earlier release has started. Such a release can't postpone a
			// failover command, and carries it out at once. The copy may then end before the source's log does.
			return at, errors.New("an instance of an earlier release has started meanwhile: switch again")
		case preparedFor(p, a.st.Seq) && !a.skipped.has(keyOf(p)) && p.Log.Open() != nil:
			d.At = p.Command.At
			a.trackPrepared(p)
			switch end := a.finalEnds.Of[keyOf(p)]; {
			case !mayFailOverLater(p, a.finalEnds, a.destTopics):
				d.SetEnd(p.Topic, p.Partition, completenote.FailsOverFirst)
			case !caughtUp(p, end.Log):
				d.SetEnd(p.Topic, p.Partition, end.Log) // The mirror must copy the partition up to this offset.
			}
		}
	}

	slices.Sort(d.Busy)
	if len(a.commands)+len(a.idle) == 0 {
		return at, nil
	}
	return d.At, a.storeCatchUpNote(ctx, d)
}

// mayFailOverLater reports whether a partition's failover can be postponed until the clients have moved. The second parameter has the
// source's log ends, and the third has the destination's topics.
//
// The source's log must be stable. The destination must still have the partition, under the leader that acknowledged the copied records.
// The mirror may notice a deletion or an election only seconds later, so without this check the clients could move to a copy that lacks
// records.
func mayFailOverLater(p *ledger.Partition, there ends.Snapshot, here *ask.Snapshot) bool {
	end := there.Of[keyOf(p)]
	id := ledger.ID(there.Topics.Topics[p.Topic].ID)
	switch {
	case here == nil || end == nil:
		return false // The destination has not listed its topics, or the source's end was not read.
	case end.Stable != end.Log:
		return false // The source has an open transaction, or records that are not replicated.
	case !id.IsZero() && id != p.Record.SourceTopicID:
		return false // The source's topic has been created again.
	}

	t := here.Topics[p.Topic]
	is, listed := t.Partitions[p.Partition]
	switch {
	case !listed || is.Err != nil || is.Leader < 0:
		return false // The destination lacks the partition, or has no leader for it.
	case ledger.ID(t.ID) != p.Record.TopicID:
		return false // The destination's topic has been created again.
	}

	// The destination must have had no leader election since the mirror began to write under the leader epoch PEpoch. An election may have
	// lost copied records, so Lockstep hides the batches that were written under a later epoch (F4a).
	return is.LeaderEpoch == p.Log.Open().PEpoch
}

func (a *switchFailover) storeCatchUpNote(ctx context.Context, d *completenote.SourceEnds) error {
	if err := a.s.Writer.PutNotes(ctx, d.Note(a.m.Mirror)); err != nil {
		return fmt.Errorf("store the failover in the ledger: %w", err)
	}
	a.catchUpNote = d
	return nil
}

// readOwnerReports reads from the ledger which partitions the mirroring instances have reported as completely copied so far.
func (a *switchFailover) readOwnerReports() {
	if a.catchUpNote != nil {
		a.ownerReports = a.catchUpNote.Reports(a.s.View, a.m.Mirror)
	}
}

// isComplete reports whether a partition is copied up to the source's log end, so that its failover can be postponed until the clients have
// moved.
//
// The instance that mirrors the partition reports this in the ledger. But a report may come from an instance that has since lost the
// partition. So isComplete also checks the partition's position in the ledger, which only the current instance can store (W34).
func (a *switchFailover) isComplete(p *ledger.Partition) bool {
	if !preparedFor(p, a.st.Seq) || !a.ownerReports.IsComplete(p) {
		return false
	}
	end := a.finalEnds.Of[keyOf(p)]
	if a.st.Lost {
		return true // A lost source has no end to compare the copy with.
	}
	return end != nil && p.Position() >= end.Log
}

// failoverWait limits the wait for the failovers that a switch has postponed until the clients have moved. The switch stops waiting, and
// writes its report, if no further partition has failed over for this long.
const failoverWait = 20 * time.Second

// awaitPending waits for the failovers that a switch has postponed until after the clients' move. It gives up if no partition has failed
// over for the duration failoverWait. It returns the partitions that have not failed over yet.
func (s *switchLeader) awaitPending(ctx context.Context, parts []*ledger.Partition) []*ledger.Partition {
	parts = slices.Clone(parts)
	for moved := time.Now(); ; {
		before := len(parts)
		parts = s.stillPending(parts)
		if len(parts) < before {
			moved = time.Now()
		}
		if len(parts) == 0 || time.Since(moved) > failoverWait {
			return parts
		}

		pause := switchover.QuickPause + min(time.Duration(len(parts))*200*time.Microsecond, 2*time.Second)
		if !backoff.Sleep(ctx, pause) {
			return parts
		}
	}
}

// conclude runs after the clients have moved. It waits for the remaining partitions to fail over. Then it adds the outcome of those
// failovers, and of a last comparison with the source, to the result.
func (a *switchFailover) conclude(ctx context.Context) {
	var last sourceReading
	var reading sync.WaitGroup
	if !a.st.Lost {
		reading.Go(func() { last = a.readAfterDecision(ctx) })
	}

	// Wait in the order in which the partitions fail over: first those that clients were writing to, and then the topics without writes
	// (a.idle).
	began := time.Now()
	due := a.s.awaitPending(ctx, a.complete)
	a.writableAfter = time.Since(began)
	var idle []*ledger.Partition
	for _, t := range a.idle {
		idle = append(idle, t.parts...)
	}
	if len(due) == 0 {
		due = a.s.awaitPending(ctx, idle)
	} else { // the failovers make no progress, so don't wait a second time
		due = a.s.stillPending(slices.Concat(due, idle))
	}
	reading.Wait()
	if len(due) > 0 {
		a.writableAfter = 0
		a.Warnings = append(a.Warnings, a.Commands.Sprintf("%s take no writes yet, such as %v: %s shows why",
			plural.Of(len(due), "partition"), keyOf(due[0]), problem.Run("describe --topic", due[0].Topic)))
	}

	// Before the clients moved, each of these partitions was copied up to the source's log end. If a partition has then failed over at a
	// lower offset, the destination has lost records.
	parts := slices.Concat(a.complete, idle)
	var short []string
	for _, was := range parts {
		if a.afterFailover(was).Position() < was.Position() {
			short = append(short, keyOf(was).String())
		}
	}
	slices.Sort(short)
	if len(short) > 0 {
		a.Warnings = append(a.Warnings,
			a.Commands.Sprintf("the destination has lost records of partition %s just after the switch: %s shows where each ends",
				switchover.FirstFew(short), problem.Run("describe")))
	}

	a.Warnings = append(a.Warnings, confignote.Await(ctx, a.s.View, parts)...)
	a.concluded = true
	if a.st.Lost {
		a.describeLoss()
	} else {
		a.judgeCompleteness(ctx, last)
	}
}

// stillPending returns parts without the partitions that have failed over.
func (s *switchLeader) stillPending(parts []*ledger.Partition) []*ledger.Partition {
	return slices.DeleteFunc(parts, func(p *ledger.Partition) bool { return !s.View.FailoverDue(s.View.Partition(p.Topic, p.Partition)) })
}

// concludeForPeer produces the final result of a failover that a switch on the other cluster's ledger has requested. It waits until the
// partitions have failed over, and compares the clusters a last time.
//
// Only the instance that completed the copy has the data for that comparison. Any other instance just waits, and returns a result with
// nothing but its id.
func (s *switchLeader) concludeForPeer(ctx context.Context, m *switchover.Mirror, st ledger.Switch) failoverResult {
	a := s.peerFailover.Load()

	// s.peerFailover holds the data for the last comparison. Only the call that removes the data from there makes the comparison, so that
	// the comparison runs once. Every other call, including one about a different switch, just waits for the partitions to fail over.
	seenHere := a != nil && a.m.Mirror == m.Mirror && a.st.Attempt == st.Attempt
	if !seenHere || !s.peerFailover.CompareAndSwap(a, nil) {
		s.awaitPending(ctx, s.Partitions(m.Mirror))
		return failoverResult{Instance: s.ID}
	}
	a.conclude(ctx)
	return a.result(nil)
}

// expediteFailovers runs on every instance, and speeds up the failovers that its clients are waiting for. After a switch, partitions fail
// over a few at a time. When a client waits for a partition, expediteFailovers stores the failover command again with CatchUp cleared. Such
// a command is carried out at once.
func (s *switchLeader) expediteFailovers(ctx context.Context) {
	for ctx.Err() == nil {
		var failovers []ledger.Command
		for _, p := range s.View.NextAwaited(ctx) {
			// Skip a topic that clients were writing to during the switch. The instances begin their failovers with such topics anyway, and
			// more ledger writes would only delay them.
			if d := completenote.Of(s.View, p.Record.Mirror, p.Command.At); d == nil || d.Ends[p.Topic] == nil {
				c := *p.Command
				c.CatchUp = false
				failovers = append(failovers, c)
			}
		}
		try, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
		_ = s.Writer.PutCommands(try, failovers...) // after an error, the waiting client's next check requests the failover again
		cancel()
	}
}
