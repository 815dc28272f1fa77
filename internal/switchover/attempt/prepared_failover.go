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

// The decision needs a complete copy, not a stopped one. So an attempt prepares the stops before the fence, and their owners
// hold them back. Behind the fence it tells the owners where the source's logs end, and waits until each partition is either
// complete or STOPPED. The complete ones stop after the decision.
//
// Here an attempt is one try of a switch, and its decision is the ledger write that moves the clients. The fence is the state FENCED, in
// which they wait. A stop is a partition's failover, and its owner is the instance that mirrors it.

// prepare gives a prepared stop to each partition that is being copied. st is ARMED, and the stops are marked for its fence.
func (s *leader) prepare(ctx context.Context, m *switchover.Mirror, st ledger.Switch, w without) error {
	now := time.Now()
	if !ledger.AllSupportPrepared(s.View.Instances(), now) {
		return nil
	}
	var stops []ledger.Command
	for _, p := range s.Partitions(m.Mirror) {
		if preparable(p) && !w.has(keyOf(p)) {
			c := stopCommand(p, 0, now)
			c.By = ledger.PreparedOrigin(st.Seq+1, false)
			c.CatchUp = true
			stops = append(stops, c)
		}
	}
	err := s.Writer.PutCommands(ctx, stops...)
	if err == nil {
		_, err = s.View.Sync(ctx, time.Now()) // it only waits for these stops, which would otherwise be given again behind the fence
	}
	if err != nil {
		return fmt.Errorf("store the failover in the ledger: %w", err)
	}
	return nil
}

func preparable(p *ledger.Partition) bool {
	return p.Flows() && p.Log.Open() != nil && p.Desired() == epoch.StateMirroring
}

// preparedFor reports whether a partition has yet to obey a prepared stop for the fence with a number.
func preparedFor(p *ledger.Partition, seq int64) bool {
	return p.Prepared() && p.Mark() == seq && p.Pending()
}

// adopt has the arrival wait for a partition's prepared stop.
func (a *arrival) adopt(p *ledger.Partition) {
	a.commands = append(a.commands, *p.Command)
	a.given[keyOf(p)] = p.Record.TopicID
}

// drain adopts the prepared stops, and lets their owners go on. It returns the time that all stops of the attempt share.
func (a *arrival) drain(ctx context.Context) (at time.Time, _ error) {
	at = time.Now()
	d := &completenote.Drained{Seq: a.st.Seq, At: at.UTC()}
	served := ledger.AllSupportPrepared(a.s.View.Instances(), at)
	if a.st.Lost {
		if !served || len(a.s.Siblings(a.m.Mirror)) > 0 { // the waves wait for each other's stops
			return at, nil
		}
		return at, a.tellDrained(ctx, d)
	}

	for name, t := range a.quiet {
		d.At = t.parts[0].Command.At
		if !served {
			a.rouse(name)
		}
	}

	d.Read = a.still.At.UTC()
	d.Surveyed = len(a.quiet) > 0
	for _, p := range a.partitions() {
		if d.Surveyed && (len(d.Busy) == 0 || d.Busy[len(d.Busy)-1] != p.Topic) {
			d.Busy = append(d.Busy, p.Topic)
		}
		switch early := p.Record.State == epoch.StateStopping || p.Record.State == epoch.StateStopped; {
		case p.Command == nil || !p.Command.By.Prepared || p.Mark() != a.st.Seq:
			// It has no prepared stop for this fence, so [arrival.command] decides about it.
		case early || !served:
			// An earlier release knows no prepared stops, and obeys one at once. The copy may then end before the source's log does.
			return at, errors.New("an instance of an earlier release has started meanwhile: switch again")
		case preparedFor(p, a.st.Seq) && !a.without.has(keyOf(p)) && p.Log.Open() != nil:
			d.At = p.Command.At
			a.adopt(p)
			switch end := a.still.Of[keyOf(p)]; {
			case !mayStopLater(p, a.still, a.here):
				d.List(p.Topic, p.Partition, completenote.StopsFirst)
			case !quiet(p, end.Log):
				d.List(p.Topic, p.Partition, end.Log) // Its owner must copy up to this offset.
			}
		}
	}

	slices.Sort(d.Busy)
	if len(a.commands)+len(a.quiet) == 0 {
		return at, nil
	}
	return d.At, a.tellDrained(ctx, d)
}

// mayStopLater reports whether a partition's stop may wait until after the decision. Its source (there) must be stable, and the
// destination (here) must still have its log under the leader that has confirmed its records. Otherwise the clients could move to a copy
// that lacks records, because its owner may hear of a deletion or an election only seconds later.
func mayStopLater(p *ledger.Partition, there ends.Cluster, here *ask.Picture) bool {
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

	// PEpoch is the destination's leader epoch under which the mirror began the newest stretch of the log. Batches that were written
	// under a later one are hidden from clients, because the election may have lost records before them (F4a).
	return is.LeaderEpoch == p.Log.Open().PEpoch
}

func (a *arrival) tellDrained(ctx context.Context, d *completenote.Drained) error {
	if err := a.s.Writer.PutNotes(ctx, d.Note(a.m.Mirror)); err != nil {
		return fmt.Errorf("store the failover in the ledger: %w", err)
	}
	a.drained = d
	return nil
}

// readAnswers takes in what the owners have called complete so far.
func (a *arrival) readAnswers() {
	if a.drained != nil {
		a.answers = a.drained.Answers(a.s.View, a.m.Mirror)
	}
}

// isComplete reports whether a partition may stop after the decision. Its owner's word in a.answers is not enough, because it may be a
// former owner's. The proof is the position in the ledger, which only the present owner can store (W34).
func (a *arrival) isComplete(p *ledger.Partition) bool {
	if !preparedFor(p, a.st.Seq) || !a.answers.Has(p) {
		return false
	}
	end := a.still.Of[keyOf(p)]
	if a.st.Lost {
		return true // A lost source has no end to compare the copy with.
	}
	return end != nil && p.Position() >= end.Log
}

// stopsWait is how long a report waits for the next of the stops that follow the decision.
const stopsWait = 20 * time.Second

// awaitDue waits while stops follow the decision, for as long as they get on. It returns the partitions that are still due.
func (s *leader) awaitDue(ctx context.Context, parts []*ledger.Partition) []*ledger.Partition {
	parts = slices.Clone(parts)
	for moved := time.Now(); ; {
		before := len(parts)
		parts = s.stillDue(parts)
		if len(parts) < before {
			moved = time.Now()
		}
		if len(parts) == 0 || time.Since(moved) > stopsWait {
			return parts
		}

		pause := switchover.QuickPause + min(time.Duration(len(parts))*200*time.Microsecond, 2*time.Second)
		if !backoff.Sleep(ctx, pause) {
			return parts
		}
	}
}

// conclude follows the decision. It waits for the stops of the complete partitions, and adds what they and the source tell.
func (a *arrival) conclude(ctx context.Context) {
	var last comparison
	var looking sync.WaitGroup
	if !a.st.Lost {
		looking.Go(func() { last = a.lookBack(ctx) })
	}

	// The busy partitions stop first, and then the quiet ones.
	began := time.Now()
	due := a.s.awaitDue(ctx, a.complete)
	a.opened = time.Since(began)
	var quiet []*ledger.Partition
	for _, t := range a.quiet {
		quiet = append(quiet, t.parts...)
	}
	if len(due) == 0 {
		due = a.s.awaitDue(ctx, quiet)
	} else { // the stops don't get on, and one wait for that is enough
		due = a.s.stillDue(slices.Concat(due, quiet))
	}
	looking.Wait()
	if len(due) > 0 {
		a.opened = 0
		a.Warnings = append(a.Warnings, a.Commands.Sprintf("%s take no writes yet, such as %v: %s shows why",
			plural.Of(len(due), "partition"), keyOf(due[0]), problem.Run("describe --topic", due[0].Topic)))
	}

	// A partition that has stopped below the position at which it was complete has lost records since.
	parts := slices.Concat(a.complete, quiet)
	var short []string
	for _, was := range parts {
		if a.newest(was).Position() < was.Position() {
			short = append(short, keyOf(was).String())
		}
	}
	slices.Sort(short)
	if len(short) > 0 {
		a.Warnings = append(a.Warnings,
			a.Commands.Sprintf("the destination has lost records of partition %s just after the switch: %s shows where each ends",
				switchover.Some(short), problem.Run("describe")))
	}

	a.Warnings = append(a.Warnings, confignote.Await(ctx, a.s.View, parts)...)
	a.concluded = true
	if a.st.Lost {
		a.describeLoss()
	} else {
		a.judge(ctx, last)
	}
}

// stillDue removes the partitions that have stopped.
func (s *leader) stillDue(parts []*ledger.Partition) []*ledger.Partition {
	return slices.DeleteFunc(parts, func(p *ledger.Partition) bool { return !s.View.FailoverDue(s.View.Partition(p.Topic, p.Partition)) })
}

// concludeFor concludes the arrival that a peer has ordered. An instance that has not seen it only waits, and tells its id.
func (s *leader) concludeFor(ctx context.Context, m *switchover.Mirror, st ledger.Switch) arrived {
	a := s.following.Load()

	// An arrival holds what this instance found while it prepared its cluster for the clients. Only one call takes it, so that it is
	// concluded once. Any other call, and one about another attempt, just waits for the stops.
	seenHere := a != nil && a.m.Mirror == m.Mirror && a.st.Attempt == st.Attempt
	if !seenHere || !s.following.CompareAndSwap(a, nil) {
		s.awaitDue(ctx, s.Partitions(m.Mirror))
		return arrived{Instance: s.ID}
	}
	a.conclude(ctx)
	return a.told(nil)
}

// serveWanted runs on every instance. It renews the stop of each partition that a client here waits for, which its owner then
// obeys at once.
func (s *leader) serveWanted(ctx context.Context) {
	for ctx.Err() == nil {
		var stops []ledger.Command
		for _, p := range s.View.NextAwaited(ctx) {
			// A topic that was written to lately is in the owners' first turn, which more writes would only slow down.
			if d := completenote.Of(s.View, p.Record.Mirror, p.Command.At); d == nil || d.Ends[p.Topic] == nil {
				c := *p.Command
				c.CatchUp = false
				stops = append(stops, c)
			}
		}
		try, cancel := context.WithTimeout(ctx, switchover.AskLimit)
		_ = s.Writer.PutCommands(try, stops...) // the client's next look asks again
		cancel()
	}
}
