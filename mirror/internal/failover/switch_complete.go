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
	// StartMoved means that the partition is fully copied, but its log start offset has risen in memory only. A failover stores that offset
	// in the ledger, so the partition fails over before the clients move.
	StartMoved
	Unstored // fully copied, but the position in the ledger is behind
	// Stored means that the partition is fully copied, and its position is in the ledger.
	Stored
)

const (
	// completeWait is how long the partitions get to copy their last records during a switch. A partition that finishes in time may fail
	// over after the clients have moved. A slower partition must fail over before they move, and reports its progress meanwhile.
	completeWait = 500 * time.Millisecond
	// checkpointPace is the time between two tries to write a partition's missing position to the ledger.
	checkpointPace = 50 * time.Millisecond
)

// awaitDrained waits until the ledger shows that a switch's fronts have no more requests in flight to the source. It returns false if the
// switch ends first.
//
// A switch may take several attempts, and the parameters identify one of them. The parameter at is the timestamp of its failover commands,
// and switchSeq is the sequence number of its FENCED state.
func (s *Mirror) awaitDrained(ctx context.Context, at time.Time, switchSeq int64) (drained bool) {
	view := s.co.View
	view.Until(ctx, func() bool {
		d := completenote.Of(view, s.Name, at)
		drained = d != nil && s.switchUndecided(d)
		role := view.ClientLocation(s.Name).RoleForSeq(switchSeq)
		if drained {
			return true
		}
		// The switch attempt has ended if it no longer waits for the partitions to be fully copied. But this instance may not have read the
		// switch's state with the number switchSeq yet. RoleForSeq then returns Unknown, and the wait continues.
		return role.Role() != sites.Unknown && !role.Completing()
	})
	return drained
}

func (s *Mirror) switchUndecided(d *completenote.SourceEnds) bool {
	return s.co.View.ClientLocation(s.Name).RoleForSeq(d.Seq).Completing()
}

// completePartitions halts the fully copied partitions, and removes them from pending. The switch need not wait for these partitions to
// fail over before it moves the clients. A background goroutine (reportComplete) then reports them to the switch as fully copied.
func (c *catchUp) completePartitions(ctx context.Context, pending map[Partition]int64, v Permit) {
	// A running reportComplete would report the partitions that are halted below as complete too, without having synced their groups. So it
	// must finish first.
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

// cachedAffectsRecords returns a function that reports whether a topic's timestamp type or compression will change at its failover
// ([confignote.AffectsStoredRecords]). The function caches the result for each topic.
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
// reports the partitions as complete to the switch. The note also covers the topics in c.idle, which had nothing left to copy when the
// switch began.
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
			// A group's offset may differ from the source's. The operator learns of that only from the failover's report, so the partition
			// fails over now, and not after the clients have moved.
			c.failOverNow(p)
		case affectsRecords(p.Key().Topic):
			// The source's timestamp type or compression must apply before clients write, but is set only once the topic is STOPPED.
			c.failOverNow(p)
		}
	}
	// The topics in c.idle have nothing to copy, and normally fail over after the clients have moved. A topic must fail over earlier if its
	// groups' offsets may differ from the source's, or if its timestamp type or compression must change. So such topics are removed from
	// c.idle.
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

// failOverNow fails a partition over at once, instead of after the switch has moved the clients. It does nothing unless the switch is still
// waiting for the copy. The switch may have been abandoned, and a failover would then have to be undone by a failback.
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

// completeNote builds the ledger entry that reports to the switch which of this instance's partitions are fully copied. The entry lists
// partitions of the ledger topic. It thereby covers all mirrored partitions whose states are stored there, apart from listed exceptions.
//
// completeNote returns nil if the list would be empty, or the entry too large. synced is nil if no groups were synced.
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
