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

// Before a switch moves the clients, each partition must be complete, which means fully copied. The partition need not be STOPPED yet. So
// an instance halts each partition that has reached the source's end, syncs the groups and the configs, and stores the changed positions.
// Then it reports all this in one ledger entry. If there is any doubt about a partition, that partition fails over before the clients move.

// SwitchProgress says whether a partition is fully copied during a switch, and whether its position is stored in the ledger. If both are
// true, the switch may move the clients first, and fail the partition over afterwards.
type SwitchProgress uint8

// These are the values of SwitchProgress.
const (
	NotComplete SwitchProgress = iota
	StartMoved                 // fully copied, but only a failover would store the partition's new log start offset
	Unstored                   // fully copied, but the position in the ledger is behind
	// Stored means that the partition is fully copied, and its position is in the ledger.
	Stored
)

const (
	// completeWait is how long the partitions get to copy their last records. A partition that needs longer fails over before the clients
	// move, and reports its progress meanwhile.
	completeWait = 500 * time.Millisecond
	// checkpointPace is the time between two tries to write a partition's missing position to the ledger.
	checkpointPace = 50 * time.Millisecond
)

// awaitDrained waits until the ledger shows that a switch's fronts have no more requests in flight to the source. It returns false if this
// attempt of the switch ends first. at is the time of the attempt's failover commands, and switchSeq is the sequence number of the
// attempt's FENCED state.
func (s *Mirror) awaitDrained(ctx context.Context, at time.Time, switchSeq int64) (drained bool) {
	view := s.co.View
	view.Until(ctx, func() bool {
		d := completenote.Of(view, s.Name, at)
		drained = d != nil && s.switchUndecided(d)
		role := view.ClientLocation(s.Name).RoleForSeq(switchSeq)
		if drained {
			return true
		}
		// The switch attempt has ended if it no longer waits for the partitions to be fully copied. But this instance may have read the
		// failover commands before the matching state of the switch. The role is then Unknown, and the wait continues.
		return role.Role() != sites.Unknown && !role.Completing()
	})
	return drained
}

func (s *Mirror) switchUndecided(d *completenote.SourceEnds) bool {
	return s.co.View.ClientLocation(s.Name).RoleForSeq(d.Seq).Completing()
}

// completePartitions halts the fully copied partitions, and removes them from pending. These partitions may fail over after the clients
// have moved. It then starts reportComplete for them in the background.
func (c *catchUp) completePartitions(ctx context.Context, pending map[Partition]int64, v Permit) {
	// Wait for an earlier reportComplete, so that its ledger entry doesn't cover the partitions that are halted now.
	c.reporting.Wait()
	var waiting, done []Partition
	affectsRecords := c.s.cachedAffectsRecords()
	trimmed := c.s.Host.Trimmed()
	for p := range pending {
		if !affectsRecords(p.Key().Topic) {
			waiting = append(waiting, p)
		}
	}
	for limit := time.Now().Add(completeWait); ; {
		waiting = slices.DeleteFunc(waiting, func(p Partition) bool {
			v.Seq = pending[p]
			v.Trimmed = trimmed[p.Key().Topic]
			ok, soon := p.HaltIfCaughtUp(c.drained, v)
			if ok {
				done = append(done, p)
				delete(pending, p)
			} else if soon {
				p.SuspendRateLimit()
			}
			return !soon
		})
		if len(waiting) == 0 || time.Now().After(limit) || !backoff.Sleep(ctx, fencedPoll) {
			break
		}
	}
	if len(done)+len(c.idle.snapshot()) > 0 {
		c.reported = true
		c.reporting.Go(func() { c.reportComplete(ctx, done) })
	}
}

// cachedAffectsRecords returns a function that calls [confignote.AffectsStoredRecords] once for each topic, and caches the result.
func (s *Mirror) cachedAffectsRecords() func(topic string) bool {
	known := map[string]bool{}
	return func(topic string) bool {
		affects, ok := known[topic]
		if !ok {
			affects = confignote.AffectsStoredRecords(s.co.View, topic)
			known[topic] = affects
		}
		return affects
	}
}

// reportComplete stores the positions of fully copied partitions, and syncs the groups and the configs. It then writes the ledger note that
// reports the partitions as complete to the switch. The note also covers the idle topics, which were fully copied before the clients had to
// wait.
func (c *catchUp) reportComplete(ctx context.Context, parts []Partition) {
	var parallel sync.WaitGroup
	parallel.Go(func() { c.storeCheckpoints(ctx, slices.Clone(parts)) })
	synced, err := c.s.Host.CompleteGroups(ctx, parts, c.idle.snapshot())
	parallel.Wait()
	if !c.drained.Lost() {
		c.syncConfigs(ctx)
	}

	affectsRecords := c.s.cachedAffectsRecords()
	for _, p := range parts {
		switch {
		case p.SwitchProgress() != Stored:
			// The partition is no longer fully copied, or its position or log start offset is missing from the ledger.
			c.failOverNow(p)
		case err != nil, synced != nil && synced.Behind[p.Key()]:
			c.failOverNow(p) // A group's offset may differ from the source's, and only a failover stores a report that lists the group.
		case affectsRecords(p.Key().Topic):
			// The source's timestamp type or compression must apply before clients write, but is set only once the topic is STOPPED.
			c.failOverNow(p)
		}
	}
	// A topic no longer counts as idle if its groups' offsets are in doubt, or if its timestamp type or compression must change. Its
	// partitions then fail over before the clients move, too.
	c.pruneIdle(func(topic string) bool {
		groupsInDoubt := err != nil || (synced != nil && !synced.IdleTopics[topic])
		return groupsInDoubt || affectsRecords(topic)
	})

	note := c.completeNote(synced)
	if note == nil {
		c.pruneIdle(func(string) bool { return true })
		for _, p := range parts {
			c.failOverNow(p)
		}
		return
	}
	for pauses := backoff.New(gatherPause, fault.PauseMax); c.s.switchUndecided(c.drained); {
		if err := c.s.co.Writer.PutNotes(ctx, note); err == nil || !pauses.Sleep(ctx) {
			break
		}
	}
	c.haltIdle()
}

// failOverNow fails a partition over before the switch moves the clients. It does nothing if the switch no longer waits for the partitions
// to be copied. So an abandoned switch causes no needless failover and failback.
func (c *catchUp) failOverNow(p Partition) {
	if c.s.switchUndecided(c.drained) {
		p.Stop()
	}
}

// storeCheckpoints writes the partitions' mirroring positions to the ledger. It returns when they are all stored, or when the switch
// attempt is over.
func (c *catchUp) storeCheckpoints(ctx context.Context, parts []Partition) {
	var begun time.Time
	for c.s.switchUndecided(c.drained) {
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

// completeNote builds the ledger entry that reports to the switch which of this instance's partitions are fully copied. It returns nil if
// the entry would cover no ledger partition, or would be too large. synced is nil if no groups were synced.
func (c *catchUp) completeNote(synced *groups.SwitchSyncResult) *ledger.Note {
	out := completenote.Complete{At: c.at, Except: map[string][]int32{}}
	mine := c.s.co.Owned.Mine()
	if synced != nil && !synced.Report.ReadUntil.IsZero() {
		out.Groups = &synced.Report
	}
	scanned := mine
	if len(c.idle.snapshot()) > 0 {
		scanned = c.idle.mine
	}
	for n, owned := range mine {
		if owned && scanned[n] {
			out.LedgerPartitions = append(out.LedgerPartitions, int32(n))
		}
	}
	c.eachBusy(func(e *ledger.Partition) {
		if e.Record == nil || e.Record.Mirror != c.s.Name || !mine[e.LedgerPartition] {
			return
		}
		if p := c.s.Host.Partition(e.Topic, e.Partition); p == nil || !c.includes(e) || p.SwitchProgress() != Stored {
			if p != nil {
				c.failOverNow(p)
			}
			out.Except[e.Topic] = append(out.Except[e.Topic], e.Partition)
		}
	})
	for _, numbers := range out.Except {
		slices.Sort(numbers)
	}
	if len(out.LedgerPartitions) == 0 {
		return nil
	}
	if n := out.Note(c.s.Name); len(n.Value) <= ledger.MaxNoteBytes {
		return n
	}
	return nil
}
