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

// This file implements the commit barrier, at which the source's group offsets wait before they are copied. A consumer produces its output
// and then commits. If the commit were mirrored and the output were not, a failover would lose that output for good. Lockstep can't know to
// which topics a group produces. So it reads the source's high watermarks after the offsets, and the offsets wait until every partition of
// the mirror is copied that far (R9).
//
// But one partition must not block all groups for hours, so some partitions are exempt: offsets don't wait for them. A partition is exempt
// at once during its first copy or a rebuild, and after a time limit if it is stuck. It stays exempt until it has caught up, and status
// warns of it. A paused partition is never exempt, because the operator can resume it at any time and has not agreed to a loss.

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
// offsets may be copied, because they wait until all partitions have caught up.
type CopyProgress struct {
	// Copied is the source offset below which all committed records are written to the copy or to the spool. If another instance mirrors
	// the partition, Copied is at first equal to Stored. withPeers raises it to the value that the other instance has published.
	Copied int64
	Stored int64 // the next offset to mirror according to the ledger, or -1
	State  CopyState
	// FailoverID is the same for all partitions of one failover command, and 0 if the partition has no such command.
	FailoverID int64
	// Switched is set if a switch has moved the partition's clients. Such a partition is not in its first copy, and it resumes mirroring
	// together with all other partitions.
	Switched bool
	// Idle is set if a switch has found the partition fully copied. While the switch made producers wait, the position stored in the ledger
	// was equal to the source's end.
	Idle       bool
	Owned      bool
	StateEpoch int64 // the version number (state epoch) of the partition's state in the ledger
}

const (
	// stallLimit is how long offsets wait for a partition that has failed or has no leader. It is longer than a leader election and the
	// first retries after a failure.
	stallLimit = 30 * time.Second
	// StuckLimit is how long offsets wait for a partition that makes no progress but reports no failure.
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

// barrierRound is a batch of group offsets and log start offsets from the source that wait together before they are copied. After the batch
// is read, Lockstep reads the source's high watermarks. The batch is released when all partitions are mirrored up to those high watermarks.
type barrierRound struct {
	offsets    map[*groupState][]blockedOffset
	since      time.Time
	endsReadAt time.Time // zero until the source has returned its high watermarks for this round
	required   requiredEnds
	// The round's offsets were committed after this time. The field is nil until the sync cycle that began the round has ended.
	committedAfter *time.Time

	starts map[*Partition]int64
	// uncheckedAt is when a log start offset was last added to the round. It is zero if releaseUnreadStarts has checked all of the round's
	// log start offsets.
	uncheckedAt time.Time
}

func (r *barrierRound) nonEmpty() bool { return len(r.offsets)+len(r.starts) > 0 }

// blockedOffset is a group's commit for one partition, read from the source and not yet allowed to be copied. The group may have produced
// records before the commit, and the commit waits until those records are mirrored.
type blockedOffset struct {
	part *Partition
	sourceCommit
}

// requiredEnds maps partitions to the source's high watermarks that their copies have not reached yet. Waiting group offsets may be copied
// once all of these high watermarks are reached.
type requiredEnds map[partkey.Key]int64

// dropReached removes the partitions that have reached their required end. It returns the highest CopyState among the remaining partitions.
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

// lagState tracks whether one partition's copy lags behind the source, and for how long it has been stuck. Group offsets are normally
// copied only after all partitions have caught up. lagState decides whether this partition is exempt from that rule.
type lagState struct {
	paused      bool
	exempt      bool
	givenUp     bool  // The partition was stuck for too long and has made no progress since, so not even a failover waits for it.
	exemptUntil int64 // the offset at which the exemption ends, or unknownEnd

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
		// A paused partition is never exempt, unless its end is unknown. An unknown end may mean that the source has deleted the topic.
		*st = lagState{paused: true, exemptUntil: unknownEnd, copied: r.Copied}
		return
	}

	progressed := r.Copied != st.copied && r.State == Copying
	if r.Copied >= end || progressed {
		// The partition has caught up or is being copied again. So if it fails over, group offsets wait for it again.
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
		// Offsets wait for the partition again once it has reached a fixed offset. The partition can reach a fixed offset even if it always
		// lags a little.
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
	// clampedRound is the oldest released round with an offset beyond the known end of the copy. Only the next sync cycle can write such an
	// offset in full; see Sync.releaseRounds.
	clampedRound *barrierRound
	exemptBehind []partkey.Key // the partitions that are behind the high watermarks in ends, but that offsets don't wait for

	sourceStarts map[partkey.Key]sourceEnd // the source's log start offsets, as readSourceStarts has read them
}

// add puts a group's newly read offsets into the newest round, which is a batch of offsets that wait together. Offsets that were released
// already are skipped.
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

// openRound returns the round (a batch of waiting offsets) to which further offsets are added, and starts a new round if needed.
// Afterwards, the source's high watermarks must be read anew for that round.
func (b *commitBarrier) openRound(now time.Time) *barrierRound {
	if b.needsNewRound() {
		b.rounds = append(b.rounds, &barrierRound{offsets: map[*groupState][]blockedOffset{}, starts: map[*Partition]int64{}, since: now})
	}
	r := b.rounds[len(b.rounds)-1]
	r.endsReadAt = time.Time{}
	return r
}

// needsNewRound reports whether further offsets start a new batch of waiting offsets (a round), instead of joining the newest batch.
func (b *commitBarrier) needsNewRound() bool {
	n := len(b.rounds)
	switch {
	case n == 0:
		return true
	case b.rounds[n-1].endsReadAt.IsZero():
		// The source's high watermarks have not been read for the newest round yet, so they will cover these offsets too.
		return false
	case n >= maxRounds:
		return false // Another round would take too much memory.
	}
	// Adding offsets to a round makes the round wait for newer high watermarks. That would delay the offsets that are in the round already.
	return b.rounds[n-1].nonEmpty()
}

// observe updates which partitions are exempt, which means that offsets don't wait for them. The map must contain all partitions of the
// mirror.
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

// observeSome is like observe, but accepts a map with only some of the mirror's partitions.
func (b *commitBarrier) observeSome(progress map[partkey.Key]CopyProgress) {
	first := b.lagStates == nil
	if first {
		b.lagStates = map[partkey.Key]*lagState{}
	}
	for k, r := range progress {
		st := b.lagStates[k]
		if st == nil {
			// A first copy may take hours, so no offsets wait for it. A partition is in its first copy if it has appeared since the first
			// call, or has no position in the ledger. The exception is a partition whose clients a switch has moved, because it already has
			// its records.
			firstCopy := !r.Switched && (!first || r.Stored < 0)
			st = &lagState{exempt: firstCopy, exemptUntil: unknownEnd}
			b.lagStates[k] = st
		}
		st.paused = r.State == Paused
		failedOver := r.State == FailedOver && !r.Switched
		if r.State == Rebuilding || failedOver {
			// A partition that is being rebuilt, or was failed over without a switch, won't catch up soon. It must not hold groups back.
			st.exempt = true
			st.exemptUntil = unknownEnd
		}

		// needsEnds causes the source's high watermarks to be read even while no offset waits. They can show that a partition has caught
		// up, so that offsets must wait for it again. They can also show that a stalled partition has lagged for so long that offsets
		// should no longer wait for it.
		catchingUp := st.exempt && r.State == Copying
		stalled := !st.givenUp && r.State == Stalled
		b.needsEnds = b.needsEnds || catchingUp || stalled
		b.running = b.running || r.State != FailedOver
	}
}

// readEnds reads the source's high watermarks. The newest batch of waiting offsets (round) then waits until the partitions are mirrored up
// to those high watermarks. x selects the partitions whose offsets the caller is about to write.
func (s *Sync) readEnds(ctx context.Context, progress map[partkey.Key]CopyProgress, x syncPass) {
	b := &s.barrier
	// Offsets wait for a STOPPED partition only if their own partition is part of the same failover. failovers holds the ids of the
	// failovers whose partitions still count for that wait.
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
			// No offset has to wait for the partition, because a switch has found it fully copied and makes its producers wait.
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
		return // The source has returned no high watermark at all. The round stays as it is, and a later call tries again.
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
			// The partition is exempt, so offsets don't wait for it. The exemption doesn't apply during the partition's own failover,
			// unless the partition has been stuck for too long (givenUp).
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

// release releases the batches of waiting offsets (rounds) for which all partitions have caught up. After reading the source's high
// watermarks for a new round, it waits up to the given time for the partitions. It sends requests to the source only if sourceUp is set.
func (s *Sync) release(ctx context.Context, x syncPass, sourceUp bool, wait time.Duration) {
	b := &s.barrier
	now := s.now()
	if !sourceUp {
		// The partitions don't count as stuck while the source is down. Otherwise offsets would no longer wait for them, and would overtake
		// the backlog after the outage.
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

	// The high watermarks are read again for old rounds too, because a high watermark can fall and a partition can become exempt. When a
	// round is released, all older rounds are released with it.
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

// releaseReadyRounds releases each batch of waiting offsets (round) whose partitions have all reached the required high watermarks. It
// returns the highest CopyState among the partitions that the newest round still waits for.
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
		// A round also holds the source's new log start offsets. The copy's log start advances only when such an offset is released.
		s.releaseStarts(r, func(p *Partition, start int64) (passes bool) {
			if i < passed {
				return true // The whole round is released.
			}
			// If a new log start lies above all that is mirrored, the partition's mirroring halts until that log start is released. A round
			// that waits only for such halted partitions would wait for ever. jumps counts the rounds up to the newest such round. Their
			// log starts that halt a partition are released before their group offsets. A failed-over partition mirrors nothing more, so
			// its log start need not be released early.
			jumpsAhead := i < jumps && overtakes(p, start)
			return jumpsAhead && !p.lastSyncDone
		})
	}
	s.releaseRounds(passed, x)
	return worst
}

// releaseRounds releases the n oldest batches of waiting offsets (rounds), so that the offsets can be committed on the destination.
//
// A sync cycle reads the ends of the copies first, and only then reads the commits and waits for their records. So a released offset can
// lie beyond the known end of the copy. Such an offset is lowered to that end, and only the next cycle writes its full value. The oldest
// round with such an offset is remembered for [Sync.updateSafeTime].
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
