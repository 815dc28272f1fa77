package groups

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// This file implements the commit barrier, at which the source's group offsets wait before they are copied. An application writes its
// output and then commits its input offsets. If the commit were mirrored and the output were not, a failover would lose that output for
// good. Lockstep can't know which topics hold the output. So it first reads the group offsets, and then the source's high watermarks. The
// offsets wait until every partition of the mirror is copied up to its high watermark (R9).
//
// But one partition must not block all groups for hours, so some partitions are exempt: offsets don't wait for them. A partition is exempt
// at once while it is copied for the first time, or while its compacted copy is written anew. A stuck partition becomes exempt after a time
// limit. `lockstep status` shows a warning until an exempt partition has caught up. A paused partition is never exempt, because the
// operator can resume it at any time and has not agreed to a loss.

// CopyState is a coarse state of a partition's mirroring, such as copying, stalled or failed over. It shows whether group offsets that wait
// for the partition can expect it to catch up with the source.
type CopyState uint8

// These are the values of CopyState.
const (
	Copying     CopyState = iota
	Stalled               // the partition should be MIRRORING but is not, for example because it is FAILED or in LOG_ALIGNMENT
	Rebuilding            // the partition's copy is being rebuilt
	Paused                // the partition is PAUSING or PAUSED
	FailingOver           // the partition is STOPPING
	FailedOver            // the partition is STOPPED
)

// CopyProgress describes up to which source offset a partition is mirrored, and the state of its mirroring. It is used to decide when group
// offsets may be copied. A group's commit is copied only after every partition's copy has the records that the source had at that commit.
type CopyProgress struct {
	// Copied is the source offset below which all committed records are written to the copy or to the spool. If another instance mirrors
	// the partition, Copied is at first equal to Stored. withPeers raises it to the value that the other instance has published.
	Copied int64
	Stored int64 // the next offset to mirror according to the ledger, or -1
	State  CopyState
	// FailoverID is the same for all partitions of one failover command, and 0 if the partition has no such command.
	FailoverID int64
	// Switched is set if the partition takes part in a switch. Such a partition is not exempt from the wait just because it is new to the
	// mirror or is STOPPED. The destination already has the partition's records, and all of the switch's partitions resume mirroring
	// together.
	Switched bool
	// Idle is set if a switch has found the partition fully copied. While the switch made producers wait, the position stored in the ledger
	// was equal to the source's end.
	Idle       bool
	Owned      bool
	StateEpoch int64 // the version number (state epoch) of the partition's state in the ledger
}

const (
	// stallLimit is how long a partition that has failed or has no leader may delay the copying of group offsets. Afterwards, the offsets
	// are copied although the partition lags. The limit is longer than a leader election and the first retries after a failure.
	stallLimit = 30 * time.Second
	// StuckLimit is how long a partition may delay the copying of group offsets if it makes no progress but reports no failure. Afterwards,
	// the offsets are copied although the partition lags.
	StuckLimit = 5 * time.Minute
	// markerWait is the pause between reading group offsets and requesting the source's high watermarks. A transaction's markers reach the
	// offsets topic and the output topics at about the same time, but in no fixed order.
	markerWait = 50 * time.Millisecond
	// barrierWait is how long one sync cycle waits for the partitions to reach the source's high watermarks.
	barrierWait = 100 * time.Millisecond
	// maxRounds limits how many batches of offsets (rounds) wait for the mirror to catch up, and so limits their memory. Beyond the limit,
	// newly read offsets join the newest round. The older rounds are unaffected, so they are still released one after another if the mirror
	// lags steadily.
	maxRounds = 4
	// unknownEnd is the placeholder for a high watermark that the source did not return.
	unknownEnd = math.MaxInt64
)

// barrierRound is a set of group offsets and log start offsets that were read from the source, and may not be copied yet. The groups'
// applications may have written output before committing, and that output must be mirrored first. So Lockstep reads the source's high
// watermarks next, and releases the whole set when all partitions are mirrored that far.
type barrierRound struct {
	offsets    map[*groupState][]blockedOffset
	since      time.Time
	endsReadAt time.Time // zero until the source has returned its high watermarks for this round
	required   requiredEnds
	// committedAfter is a time before all commits in this round. It is nil until the sync loop has finished the iteration that created the
	// round.
	committedAfter *time.Time

	starts map[*Partition]int64
	// uncheckedAt is when a log start offset was last added to the round. releaseUnreadStarts sets it to zero after it has looked for log
	// starts that need not wait, because no group reads their partition.
	uncheckedAt time.Time
}

func (r *barrierRound) nonEmpty() bool { return len(r.offsets)+len(r.starts) > 0 }

// blockedOffset is a group's commit for one partition, read from the source and not yet allowed to be copied. The group may have produced
// records before the commit, and the commit waits until those records are mirrored.
type blockedOffset struct {
	part *Partition
	sourceCommit
}

// requiredEnds maps partitions to the source's high watermarks that their copies have not reached yet. Group offsets are copied only once
// all of these are reached, so that a commit is never copied before the output that its application wrote.
type requiredEnds map[partkey.Key]int64

// dropReached removes each partition whose copy has reached its high watermark in n. It returns the worst state among the remaining
// partitions. The values of CopyState are ordered from best (Copying) to worst (FailedOver).
func (n requiredEnds) dropReached(progress map[partkey.Key]CopyProgress) (worst CopyState) {
	for k, end := range n {
		if r, ok := progress[k]; ok && r.Copied >= end {
			delete(n, k)
		} else {
			worst = max(worst, r.State)
		}
	}
	return worst
}

// lagState tracks whether one partition's copy lags behind the source, and for how long it has been stuck. A lagging partition normally
// delays the copying of all group offsets. lagState says whether the partition is exempt, so that offsets are copied without waiting for
// it. That happens during a first copy, for example, or when the partition is stuck for too long.
type lagState struct {
	paused bool
	exempt bool
	// givenUp is set if the partition was stuck for too long, and has made no progress since. Group offsets don't wait for such a partition
	// even while it fails over. They do wait for any other exempt partition that is failing over.
	givenUp     bool
	exemptUntil int64 // the offset at which the exemption ends, or unknownEnd

	appearedAt time.Time // when the partition was first observed, if it was created while the mirror ran

	copied     int64
	stuckSince time.Time // since when the partition has lagged without progress, or zero
	failed     bool      // the partition was stalled or had no leader at some time since stuckSince
}

// stuckTooLong reports whether the partition has been stuck for so long that offsets should no longer wait for it.
func (st *lagState) stuckTooLong(now time.Time) bool {
	switch {
	case st.stuckSince.IsZero():
		return false // The partition has caught up, or makes progress.
	case now.Sub(st.stuckSince) >= StuckLimit:
		return true
	}
	// A partition that has failed or has no leader is given up sooner.
	return st.failed && now.Sub(st.stuckSince) >= stallLimit
}

// track updates a partition's progress towards end, the source's high watermark, and decides whether group offsets wait for the partition.
// A retry that fails again doesn't count as progress.
func (st *lagState) track(r CopyProgress, end int64, now time.Time) {
	if r.State == Paused && end != unknownEnd {
		// Group offsets keep waiting for a paused partition, without a time limit. This applies only if the source has returned the
		// partition's high watermark, because otherwise the topic may have been deleted.
		*st = lagState{paused: true, exemptUntil: unknownEnd, copied: r.Copied}
		return
	}

	progressed := r.Copied != st.copied && r.State == Copying
	if r.Copied >= end || progressed {
		// The partition has caught up or is being copied again, so it no longer counts as stuck for good.
		st.givenUp = false
	}
	if r.Copied != st.copied || r.Copied >= end || r.State >= FailingOver {
		// A partition that has made progress, has caught up or is being failed over is not stuck.
		st.copied = r.Copied
		st.stuckSince = time.Time{}
		st.failed = false
	}
	if r.Copied < end && r.State < FailingOver {
		st.stuckSince = cmp.Or(st.stuckSince, now)
		st.failed = st.failed || r.State == Stalled || end == unknownEnd
	}

	if st.stuckTooLong(now) {
		st.exempt = true
		st.givenUp = true
		st.exemptUntil = unknownEnd
	} else if st.exempt && r.State == Copying {
		// The partition is being copied, but group offsets don't wait for it yet. They wait again once it reaches the high watermark that
		// the source had when the copying began. The current high watermark would be a bad target, because a partition that always lags a
		// little never reaches it.
		st.exemptUntil = min(st.exemptUntil, end)
		st.exempt = r.Copied < st.exemptUntil
	}
}

// commitBarrier is the queue in which group offsets from the source wait before they are committed on the destination. A group may have
// produced records before its commit. The queue releases the commit only when those records are mirrored, so that a failover can't lose
// them.
type commitBarrier struct {
	rounds    []*barrierRound // oldest first
	lagStates map[partkey.Key]*lagState
	observed  time.Time
	skip      skipPeriod // the period in which Sync.observe need not check the partitions again
	// needsEnds is set if the source's high watermarks could change which partitions the offsets wait for. That is the case while a
	// partition is stalled, or while a partition that offsets don't wait for (exempt) is catching up.
	needsEnds bool
	running   bool                      // at least one partition of the mirror is not STOPPED
	ends      map[partkey.Key]sourceEnd // the high watermarks in the source's newest response
	// clampedRound is the oldest set of group offsets that left the queue with an offset beyond the known end of the copy. That end is
	// committed instead, and only the next sync cycle commits the real offset; see Sync.releaseRounds.
	clampedRound *barrierRound
	exemptBehind []partkey.Key // the partitions that are behind the high watermarks in ends, but that offsets don't wait for

	sourceStarts map[partkey.Key]sourceEnd // the source's log start offsets, as readSourceStarts has read them
}

// add queues a group's newly read offsets, which may be copied only after the mirror has caught up with the source. The offsets join the
// newest set in the queue (a round). Offsets that may already be copied are skipped.
func (b *commitBarrier) add(g *groupState, x syncPass, now time.Time) {
	var blocked []blockedOffset
	for i := range g.entries {
		if e := &g.entries[i]; e.blocked && x.acceptsCommits(e.part) {
			blocked = append(blocked, blockedOffset{e.part, e.read})
		}
	}
	if len(blocked) > 0 {
		b.openRound(now).offsets[g] = blocked
	}
}

// openRound returns the newest round in the queue, and first appends a new round if needed. A round is a set of group offsets that wait
// until the mirror reaches the source's high watermarks. Those high watermarks must be read after the offsets. The caller is about to add
// offsets, so openRound marks the high watermarks as not read.
func (b *commitBarrier) openRound(now time.Time) *barrierRound {
	if b.needsNewRound() {
		b.rounds = append(b.rounds, &barrierRound{offsets: map[*groupState][]blockedOffset{}, starts: map[*Partition]int64{}, since: now})
	}
	r := b.rounds[len(b.rounds)-1]
	r.endsReadAt = time.Time{}
	return r
}

// needsNewRound reports whether newly read group offsets get a round of their own, instead of joining the newest round. A round is a set of
// offsets that are copied together, once the mirror has reached the source's high watermarks.
func (b *commitBarrier) needsNewRound() bool {
	n := len(b.rounds)
	switch {
	case n == 0:
		return true
	case b.rounds[n-1].endsReadAt.IsZero():
		// The newest round has no high watermarks to wait for yet. So adding more offsets to it delays nothing.
		return false
	case n >= maxRounds:
		return false // Another round would take too much memory.
	}
	// Adding offsets to a round makes the round wait for newer high watermarks. That would delay the offsets that are in the round already.
	return b.rounds[n-1].nonEmpty()
}

// observe updates which partitions may delay the copying of group offsets. Offsets normally wait until every partition has caught up with
// the source. But they don't wait for a partition that will take long, such as one in its first copy. progress must contain all partitions
// of the mirror.
func (b *commitBarrier) observe(progress map[partkey.Key]CopyProgress, now time.Time) {
	maps.DeleteFunc(b.lagStates, func(k partkey.Key, _ *lagState) bool {
		_, ok := progress[k]
		return !ok
	})
	b.observed = now
	b.skip = skipPeriod{}
	b.running = false
	b.needsEnds = false
	b.observeSome(progress)
}

// observeSome updates which of the given partitions may delay the copying of group offsets. Unlike observe, it accepts a map with only some
// of the mirror's partitions.
func (b *commitBarrier) observeSome(progress map[partkey.Key]CopyProgress) {
	first := b.lagStates == nil
	if first {
		b.lagStates = map[partkey.Key]*lagState{}
	}
	for k, r := range progress {
		st := b.lagStates[k]
		if st == nil {
			// Copying a partition for the first time may take hours, so it must not delay the copying of group offsets. A partition counts
			// as new if it has no position in the ledger, or if it has appeared since the mirror's partitions were first observed. A
			// partition that takes part in a switch is never new, because the destination already has its records.
			firstCopy := !r.Switched && (!first || r.Stored < 0)
			st = &lagState{exempt: firstCopy, exemptUntil: unknownEnd}
			if firstCopy && !first {
				st.appearedAt = b.observed
			}
			b.lagStates[k] = st
		}
		st.paused = r.State == Paused
		failedOver := r.State == FailedOver && !r.Switched
		if r.State == Rebuilding || failedOver {
			// A partition that is being rebuilt, or was failed over without a switch, won't catch up soon. It must not hold groups back.
			st.exempt = true
			st.exemptUntil = unknownEnd
		}

		// In two cases, the source's high watermarks must be read even while no group offset is queued. An exempt partition may have caught
		// up, and then future offsets must wait for it like for any other partition. Or a stalled partition may have lagged for so long
		// that it becomes exempt.
		catchingUp := st.exempt && r.State == Copying
		stalled := !st.givenUp && r.State == Stalled
		b.needsEnds = b.needsEnds || catchingUp || stalled
		b.running = b.running || r.State != FailedOver
	}
}

// readEnds reads the source's high watermarks, and makes them the target for the most recently read group offsets. Those offsets are copied
// once all partitions are mirrored up to the target, so that the applications' output is copied first. x selects the partitions whose
// offsets the caller is about to write.
func (s *Sync) readEnds(ctx context.Context, progress map[partkey.Key]CopyProgress, x syncPass) {
	b := &s.barrier
	// A STOPPED partition normally doesn't delay the copying of group offsets. It does if its failover is still under way, or includes a
	// partition whose offsets the caller is about to write. failovers collects the ids of those failovers.
	failovers := map[int64]bool{}
	for k, r := range progress {
		p := s.find(k.Topic, k.Partition)
		switch {
		case r.FailoverID == 0:
			// No failover command concerns the partition.
		case r.State != FailedOver:
			failovers[r.FailoverID] = true // The failover is still under way.
		case p != nil && x.scope(p):
			failovers[r.FailoverID] = true // The partition is STOPPED, but the caller is about to write its offsets.
		}
	}
	keys := slices.DeleteFunc(slices.Collect(maps.Keys(progress)), func(k partkey.Key) (leftOut bool) {
		if progress[k].Idle {
			// The partition's high watermark is not needed. A switch has found the partition fully copied, and makes its producers wait.
			return true
		}
		// A partition of an earlier failover is left out, because it will never reach the source's end.
		return progress[k].State == FailedOver && !failovers[progress[k].FailoverID]
	})

	ends := s.src.listOffsets(ctx, keys, latest)
	if ctx.Err() != nil {
		return
	}
	if len(ends) == 0 && len(keys) > 0 {
		return // The source has returned no high watermark at all. The group offsets go on waiting, and a later call tries again.
	}

	s.dropTruncatedEnds(ctx, ends, x)
	b.ends = ends
	b.exemptBehind = nil
	if x.fenced {
		b.observeSome(progress)
	} else {
		b.observe(progress, s.now())
	}

	need := requiredEnds{}
	for _, k := range keys {
		r := progress[k]
		st := b.lagStates[k]
		end := int64(unknownEnd)
		if e, known := ends[k]; known {
			end = e.offset
		}
		st.track(r, end, s.now())
		switch {
		case r.Copied >= end:
			// The copy has all records that the source has.
		case st.exempt && (r.FailoverID == 0 || st.givenUp):
			// Group offsets are copied without waiting for this partition, for example because it is in its first copy. But a partition
			// that is failing over gets this exemption only if it has been stuck for too long (givenUp).
			b.exemptBehind = append(b.exemptBehind, k)
		default:
			need[k] = end
		}
	}

	s.readSourceStarts(ctx, need)
	if n := len(b.rounds); n > 0 && b.rounds[n-1].endsReadAt.IsZero() {
		newest := b.rounds[n-1]
		newest.endsReadAt = s.now()
		newest.required = need
	}
}

// release allows queued group offsets to be copied if the mirror has caught up. Caught up means that all partitions have reached the high
// watermarks that the source had after the offsets were read. If release has just read those high watermarks, it gives the mirror up to the
// duration wait to reach them. It sends requests to the source only if sourceUp is set.
func (s *Sync) release(ctx context.Context, x syncPass, sourceUp bool, wait time.Duration) {
	b := &s.barrier
	now := s.now()
	if !sourceUp {
		// A partition that is stuck for too long stops delaying group offsets. But an outage of the source must not count as being stuck.
		// Otherwise, after the outage, group offsets would be copied before the records that were written ahead of them.
		for _, st := range b.lagStates {
			st.stuckSince = time.Time{}
			st.failed = false
		}
	}
	if len(b.rounds) == 0 {
		if progress := s.observe(); progress != nil && sourceUp && s.hasGroups.Load() {
			s.readEnds(ctx, progress, x)
		}
		return
	}

	// The high watermarks are read again even if no new offsets were queued. A high watermark can fall, and a stuck partition can stop
	// delaying the offsets. The new target applies to the newest set of offsets (round). Releasing that round releases all older rounds
	// too.
	if last := b.rounds[len(b.rounds)-1]; sourceUp && now.Sub(last.endsReadAt) >= retryPause {
		b.openRound(now)
		backoff.Sleep(ctx, markerWait)
		s.readEnds(ctx, s.copyProgress(), x)
	} else {
		wait = 0
	}

	for until := time.Now().Add(wait); ; backoff.Sleep(ctx, barrierWait/4) {
		worst := s.releaseReadyRounds(s.copyProgress(), x)
		switch {
		case len(b.rounds) == 0:
			return // All rounds have been released.
		case worst >= FailingOver:
			// The newest round waits for a partition that is STOPPING or STOPPED. Such a partition mirrors nothing more, so waiting is
			// useless.
			return
		case ctx.Err() != nil, !time.Now().Before(until):
			return
		}
	}
}

// releaseReadyRounds allows queued group offsets to be copied. The offsets are queued in sets (rounds), and a round is ready when all
// partitions are mirrored up to the high watermarks that were read for it. The result is the worst state among the partitions that the
// newest round still waits for.
func (s *Sync) releaseReadyRounds(progress map[partkey.Key]CopyProgress, x syncPass) (worst CopyState) {
	passed, jumps := 0, 0
	for i, r := range s.barrier.rounds {
		worst = r.required.dropReached(progress)
		switch {
		case r.endsReadAt.IsZero():
			// The source's high watermarks have not been read, so the round's required ends are not known yet.
		case len(r.required) == 0:
			passed = i + 1
		case s.barrier.onlyOvertaken(r.required, progress):
			jumps = i + 1
		}
	}
	for i, r := range s.barrier.rounds {
		// A round also holds the source's new log start offsets. Like the group offsets, they are applied to the copy only when the round's
		// wait is over.
		s.releaseStarts(r, func(p *Partition, start int64) (passes bool) {
			if i < passed {
				return true // The whole round is released.
			}
			// If the source's new log start lies beyond the end of the copy, the partition's mirroring halts until that log start is
			// applied. A round that waits only for halted partitions would be deadlocked, because the round itself holds their log starts
			// back. So in that round and all older rounds (i < jumps), such log starts are applied early, while the group offsets go on
			// waiting. This is needless for a failed-over partition, which mirrors nothing more.
			jumpsAhead := i < jumps && overtakes(p, start)
			return jumpsAhead && !p.lastSyncDone
		})
	}
	s.releaseRounds(passed, x)
	return worst
}

// releaseRounds removes the n oldest sets of group offsets (rounds) from the queue, so that the offsets can be committed on the
// destination.
//
// A sync cycle reads the end of each copy only at its start, so a released offset can lie beyond the known end. That end is then committed
// instead, and the next cycle commits the real offset. The oldest round with such an offset is remembered for [Sync.updateSafeTime].
func (s *Sync) releaseRounds(n int, x syncPass) {
	s.mu.Lock()
	defer s.mu.Unlock()
	rounds := s.barrier.rounds
	for _, r := range rounds[:n] {
		for g, offsets := range r.offsets {
			for _, h := range offsets {
				if e := g.entry(h.part); e != nil && e.blocked && x.acceptsCommits(h.part) {
					e.release(h.sourceCommit)
				}
				if s.barrier.clampedRound == nil && h.At > h.part.bounds.Position {
					s.barrier.clampedRound = r
				}
			}
			s.queueCompare(g)
		}
	}
	s.barrier.rounds = slices.Delete(rounds, 0, n)
}
