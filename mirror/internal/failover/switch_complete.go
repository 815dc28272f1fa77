package failover

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completenote"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/topics/confignote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
)

// A switch's decision, the step that moves the clients to the destination, needs a complete copy, not a STOPPED one. So an instance
// halts each partition that has reached the source's end, syncs the groups and the configs, stores the positions that have changed,
// and says so in one ledger entry, its note. Any partition about which there is a doubt stops before the decision, as in a failover.

// Standing says how far a partition is on its way to a stop after the decision.
type Standing uint8

// These are the standings.
const (
	NotComplete Standing = iota
	StartMoved           // it is complete, but only its stop would store its new log start
	Unstored             // its checkpoint is behind
	Stored
)

const (
	// completeWait is how long the last records get. A partition with more to copy stops first, and tells its progress.
	completeWait = 500 * time.Millisecond
	// checkpointPace is the time between two tries to write a checkpoint that is missing.
	checkpointPace = 50 * time.Millisecond
)

// awaitDrained waits until an attempt of a switch says in the ledger that its fronts have no more requests under way to the source.
// It returns false if the attempt ends first. at is the time of its stop commands, and mark is the number of its FENCED state.
func (s *Mirror) awaitDrained(ctx context.Context, at time.Time, mark int64) (drained bool) {
	view := s.co.View
	view.Until(ctx, func() bool {
		d := completenote.Of(view, s.Name, at)
		drained = d != nil && s.undecided(d)
		role := view.ClientLocation(s.Name).RoleForSeq(mark)
		if drained {
			return true
		}
		// The attempt has ended if it is Completing no more, that is, no longer waits for the copies. But the role is Unknown if this
		// instance has read the commands and not yet that state of the switch, and then the wait goes on.
		return role.Role() != sites.Unknown && !role.Completing()
	})
	return drained
}

func (s *Mirror) undecided(d *completenote.Drained) bool {
	return s.co.View.ClientLocation(s.Name).RoleForSeq(d.Seq).Completing()
}

// complete takes the partitions out of held that may stop after the decision, and begins to vouch for them.
func (c *catchUp) complete(ctx context.Context, held map[Partition]int64, v Permit) {
	c.vouching.Wait() // an earlier note must not cover these
	var waiting, done []Partition
	shapes := c.s.shapers()
	trimmed := c.s.Host.Trimmed()
	for p := range held {
		if !shapes(p.Key().Topic) {
			waiting = append(waiting, p)
		}
	}
	for limit := time.Now().Add(completeWait); ; {
		waiting = slices.DeleteFunc(waiting, func(p Partition) bool {
			v.Seq = held[p]
			v.Trimmed = trimmed[p.Key().Topic]
			ok, soon := p.HaltIfCaughtUp(c.drained, v)
			if ok {
				done = append(done, p)
				delete(held, p)
			} else if soon {
				p.SuspendRateLimit()
			}
			return !soon
		})
		if len(waiting) == 0 || time.Now().After(limit) || !backoff.Sleep(ctx, fencedPoll) {
			break
		}
	}
	if len(done)+len(c.quiet.now()) > 0 {
		c.vouched = true
		c.vouching.Go(func() { c.vouch(ctx, done) })
	}
}

// shapers returns [confignote.AffectsStoredRecords] with a memory.
func (s *Mirror) shapers() func(topic string) bool {
	known := map[string]bool{}
	return func(topic string) bool {
		shapes, ok := known[topic]
		if !ok {
			shapes = confignote.AffectsStoredRecords(s.co.View, topic)
			known[topic] = shapes
		}
		return shapes
	}
}

// vouch stores the positions of complete partitions, syncs the groups and the configs, and writes the note. It also covers the quiet
// topics, which were found idle and fully copied before the clients had to wait. synced is nil if no groups were synced.
func (c *catchUp) vouch(ctx context.Context, parts []Partition) {
	var beside sync.WaitGroup
	beside.Go(func() { c.store(ctx, slices.Clone(parts)) })
	synced, err := c.s.Host.CompleteGroups(ctx, parts, c.quiet.now())
	beside.Wait()
	if !c.drained.Lost() {
		c.carry(ctx)
	}

	shapes := c.s.shapers()
	for _, p := range parts {
		switch {
		case p.SwitchProgress() != Stored:
			c.stopFirst(p) // It is complete no more, or the ledger lacks its position or its log start.
		case err != nil, synced != nil && synced.Behind[p.Key()]:
			c.stopFirst(p) // A group's offset may differ from the source's, and only a stop stores a report that names the group.
		case shapes(p.Key().Topic):
			c.stopFirst(p) // The source's timestamp type or compression must apply before clients write, and is set only once STOPPED.
		}
	}
	// For the last two reasons a topic also ceases to count as quiet, so that its partitions stop before the decision too.
	c.rouse(func(topic string) bool {
		groupsInDoubt := err != nil || (synced != nil && !synced.IdleTopics[topic])
		return groupsInDoubt || shapes(topic)
	})

	note := c.answer(synced)
	if note == nil {
		c.rouse(func(string) bool { return true })
		for _, p := range parts {
			c.stopFirst(p)
		}
		return
	}
	for pauses := backoff.New(gatherPause, fault.PauseMax); c.s.undecided(c.drained); {
		if err := c.s.co.Writer.PutNotes(ctx, note); err == nil || !pauses.Sleep(ctx) {
			break
		}
	}
	c.haltQuiet()
}

// stopFirst spares an attempt that was given up the stop and the start.
func (c *catchUp) stopFirst(p Partition) {
	if c.s.undecided(c.drained) {
		p.Stop()
	}
}

// store returns when the checkpoints of the partitions are in the ledger, or the attempt is over.
func (c *catchUp) store(ctx context.Context, parts []Partition) {
	var begun time.Time
	for c.s.undecided(c.drained) {
		parts = slices.DeleteFunc(parts, func(p Partition) bool { return p.SwitchProgress() != Unstored })
		if len(parts) == 0 {
			return
		}
		if time.Since(begun) >= checkpointPace {
			c.s.Host.Checkpoint(ctx)
			begun = time.Now()
		}
		if !backoff.Sleep(ctx, 2*fencedPoll) {
			return
		}
	}
}

// answer makes the note about all partitions that this instance owns, or returns nil if it can't.
func (c *catchUp) answer(synced *groups.SwitchSyncResult) *ledger.Note {
	out := completenote.Complete{At: c.at, Except: map[string][]int32{}}
	mine := c.s.co.Owned.Mine()
	if synced != nil && !synced.Report.ReadUntil.IsZero() {
		out.Groups = &synced.Report
	}
	surveyed := mine
	if len(c.quiet.now()) > 0 {
		surveyed = c.quiet.mine
	}
	for n, owned := range mine {
		if owned && surveyed[n] {
			out.Homes = append(out.Homes, int32(n))
		}
	}
	c.eachBusy(func(e *ledger.Partition) {
		if e.Record == nil || e.Record.Mirror != c.s.Name || !mine[e.LedgerPartition] {
			return
		}
		if p := c.s.Host.Partition(e.Topic, e.Partition); p == nil || !c.concerns(e) || p.SwitchProgress() != Stored {
			if p != nil {
				c.stopFirst(p)
			}
			out.Except[e.Topic] = append(out.Except[e.Topic], e.Partition)
		}
	})
	for _, numbers := range out.Except {
		slices.Sort(numbers)
	}
	if len(out.Homes) == 0 {
		return nil
	}
	if n := out.Note(c.s.Name); len(n.Value) <= ledger.MaxNoteBytes {
		return n
	}
	return nil
}
