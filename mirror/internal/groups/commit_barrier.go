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

// This file implements the commit barrier. A consumer produces its output and then commits. If the commit were mirrored and the output were
// not, a failover would lose that output for good. Lockstep can't know to which topics a group produces. So offsets wait until every
// partition of the mirror is copied up to the high watermark that the source had after the offsets were read (R9).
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
	// Copied is the source offset below which all committed records are written to the copy or to the spool. For a partition that another
	// instance mirrors, Copied equals Stored until withPeers adds the progress that the other instance has published.
	Copied int64
	Stored int64 // the next offset to mirror according to the ledger, or -1
	State  CopyState
	// FailoverID is the same for all partitions of one failover command, and 0 if the partition has no such command.
	FailoverID int64
	// Switched is set if a switch has moved the partition's clients. Such a partition is not in its first copy, and it resumes mirroring
	// together with all other partitions.
	Switched bool
	// While a switch made the producers wait, the partition's checkpoint in the ledger was found to be at the source's end.
	Idle       bool
	Owned      bool
	StateEpoch int64 // the state epoch of the partition's ledger entry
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
	// maxRounds limits the rounds of the commit barrier, and so the memory for waiting offsets. Beyond the limit, newly read offsets join
	// the newest round. The older rounds are unaffected, so they are still released one after another if the mirror lags steadily.
	maxRounds = 4
	// unknownEnd is the placeholder for a high watermark that the source did not return.
	unknownEnd = math.MaxInt64
)

// barrierRound is a batch of group offsets and log start offsets from the source that wait together before they are copied. The batch is
// released when all partitions are mirrored up to the high watermarks that the source had after the batch was read.
type barrierRound struct {
	offsets    map[*groupState][]blockedOffset
	since      time.Time
	endsReadAt time.Time // zero until the source has returned its high watermarks for this round
	required   requiredEnds
	// The round's offsets were committed after this time. The field is nil until the sync cycle that began the round has ended.
	committedAfter *time.Time

	starts      map[*Partition]int64
	uncheckedAt time.Time // when the newest log start offset was added that releaseUnreadStarts has not checked yet, or zero
}

func (r *barrierRound) nonEmpty() bool { return len(r.offsets)+len(r.starts) > 0 }

// blockedOffset is a group's commit for one partition that was read from the source and may not be copied yet. It waits until the records
// that the group may have produced before the commit are mirrored.
type blockedOffset struct {
	part *Partition
	sourceCommit
}

// requiredEnds maps partitions to the source's high watermarks that their copies have not reached yet. Waiting group offsets may be copied
// once all of these high watermarks are reached.
type requiredEnds map[partkey.Key]int64

// dropReached removes the partitions that have reached their required end. It returns the highest CopyState among the remaining partitions.
func (n requiredEnds) dropReached(reach map[partkey.Key]CopyProgress) (worst CopyState) {
	for k, end := range n {
		if r, ok := reach[k]; ok && r.Copied >= end {
			delete(n, k)
		} else {
			worst = max(worst, r.State)
		}
	}
	return worst
}

// lagState tracks whether one partition's copy lags behind the source, and for how long it has been stuck. It is used to decide whether
// group offsets must wait for the partition, or whether the partition is exempt.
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
		// If the end is unknown, the source may have deleted the topic, so a paused partition can become exempt after all.
		*st = lagState{paused: true, exemptUntil: unknownEnd, copied: r.Copied}
		return
	}

	progressed := r.Copied != st.copied && r.State == Copying
	if r.Copied >= end || progressed {
		// The partition has caught up or is being copied again, so the offsets of a failover wait for it again.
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
		// The exemption ends at a fixed offset, which the partition can reach even if it always lags a little.
		st.exemptUntil = min(st.exemptUntil, end)
		st.exempt = r.Copied < st.exemptUntil
	}
}

// commitBarrier is the queue in which group offsets from the source wait before they are committed on the destination. It releases an
// offset only when the records that the group may have produced before the commit are mirrored, so that a failover can't lose those
// records.
type commitBarrier struct {
	rounds    []*barrierRound // oldest first
	lagStates map[partkey.Key]*lagState
	observed  time.Time
	skip      skipPeriod // the period in which Sync.observe need not check the partitions again
	// The source's high watermarks could change which partitions are exempt, because an exempt partition is catching up or a partition is
	// stalled.
	needsEnds bool
	running   bool                      // at least one partition of the mirror is not STOPPED
	ends      map[partkey.Key]sourceEnd // the high watermarks in the source's newest response
	// the oldest released round with an offset beyond the known end of the copy; see Sync.releaseRounds
	clampedRound *barrierRound
	exemptBehind []partkey.Key // the exempt partitions that were behind those high watermarks

	sourceStarts map[partkey.Key]sourceEnd // the source's log start offsets, as readSourceStarts has read them
}

// add puts a group's offsets that have not been released yet into the newest round.
func (t *commitBarrier) add(g *groupState, x syncPass, now time.Time) {
	var held []blockedOffset
	for i := range g.entries {
		if e := &g.entries[i]; e.blocked && x.acceptsCommits(e.part) {
			held = append(held, blockedOffset{e.part, e.read})
		}
	}
	if len(held) > 0 {
		t.openRound(now).offsets[g] = held
	}
}

// openRound returns the round to which further offsets are added, and starts a new round if needed. The source's high watermarks must be
// read anew for the returned round.
func (t *commitBarrier) openRound(now time.Time) *barrierRound {
	if t.needsNewRound() {
		t.rounds = append(t.rounds, &barrierRound{offsets: map[*groupState][]blockedOffset{}, starts: map[*Partition]int64{}, since: now})
	}
	r := t.rounds[len(t.rounds)-1]
	r.endsReadAt = time.Time{}
	return r
}

// needsNewRound reports whether further offsets get a round of their own, instead of joining the newest one.
func (t *commitBarrier) needsNewRound() bool {
	n := len(t.rounds)
	switch {
	case n == 0:
		return true
	case t.rounds[n-1].endsReadAt.IsZero():
		// The source's high watermarks have not been read for the newest round yet, so they will cover these offsets too.
		return false
	case n >= maxRounds:
		return false // Another round would take too much memory.
	}
	// Adding offsets to a round makes the round wait for newer high watermarks. That would delay the offsets that are in the round already.
	return t.rounds[n-1].nonEmpty()
}

// observe updates which partitions are exempt, which means that offsets don't wait for them. The map must contain all partitions of the
// mirror.
func (t *commitBarrier) observe(reach map[partkey.Key]CopyProgress, now time.Time) {
	maps.DeleteFunc(t.lagStates, func(k partkey.Key, _ *lagState) bool {
		_, ok := reach[k]
		return !ok
	})
	t.observed = now
	t.skip = skipPeriod{}
	t.running = false
	t.needsEnds = false
	t.observeSome(reach)
}

// observeSome is like observe, but accepts a map with only some of the mirror's partitions.
func (t *commitBarrier) observeSome(reach map[partkey.Key]CopyProgress) {
	first := t.lagStates == nil
	if first {
		t.lagStates = map[partkey.Key]*lagState{}
	}
	for k, r := range reach {
		st := t.lagStates[k]
		if st == nil {
			// A first copy may take hours, so no offsets wait for it. A partition is in its first copy if it has appeared since the first
			// call, or has no position in the ledger. The exception is a partition whose clients a switch has moved, because it already has
			// its records.
			firstCopy := !r.Switched && (!first || r.Stored < 0)
			st = &lagState{exempt: firstCopy, exemptUntil: unknownEnd}
			t.lagStates[k] = st
		}
		st.paused = r.State == Paused
		failedOver := r.State == FailedOver && !r.Switched
		if r.State == Rebuilding || failedOver {
			// A partition that is being rebuilt, or was failed over without a switch, won't catch up soon. It must not hold groups back.
			st.exempt = true
			st.exemptUntil = unknownEnd
		}

		// needsEnds causes the source's high watermarks to be read even while no offset waits. They can show that an exempt partition has
		// caught up, or that a stalled partition has lagged for long enough to become exempt.
		catchingUp := st.exempt && r.State == Copying
		stalled := !st.givenUp && r.State == Stalled
		t.needsEnds = t.needsEnds || catchingUp || stalled
		t.running = t.running || r.State != FailedOver
	}
}

// readEnds reads the source's high watermarks, and stores them as the ends that the commit barrier's newest round waits for. x selects the
// partitions whose offsets the caller is about to write.
func (s *Sync) readEnds(ctx context.Context, reach map[partkey.Key]CopyProgress, x syncPass) {
	t := &s.barrier
	// Offsets wait for a STOPPED partition only if they belong to the same failover. failovers holds the ids of the failovers whose
	// partitions are still waited for.
	failovers := map[int64]bool{}
	for k, r := range reach {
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
	keys := slices.DeleteFunc(slices.Collect(maps.Keys(reach)), func(k partkey.Key) (leftOut bool) {
		if reach[k].Idle {
			return true // No offset has to wait for it: a switch makes its producers wait, and has found it fully copied.
		}
		// A partition of an earlier failover is left out, because it will never reach the source's end.
		return reach[k].State == FailedOver && !failovers[reach[k].FailoverID]
	})

	ends := s.src.listOffsets(ctx, keys, latest)
	if ctx.Err() != nil {
		return
	}
	if len(ends) == 0 && len(keys) > 0 {
		return // The source has returned no high watermark at all. The round stays as it is, and a later call tries again.
	}

	s.dropTruncatedEnds(ctx, ends, x)
	t.ends = ends
	t.exemptBehind = nil
	if x.fenced {
		t.observeSome(reach)
	} else {
		t.observe(reach, s.now())
	}

	need := requiredEnds{}
	for _, k := range keys {
		r := reach[k]
		st := t.lagStates[k]
		end := int64(unknownEnd)
		if e, known := ends[k]; known {
			end = e.offset
		}
		st.track(r, end, s.now())
		switch {
		case r.Copied >= end:
			// The copy has all records that the source has.
		case st.exempt && (r.FailoverID == 0 || st.givenUp):
			// Offsets don't wait for an exempt partition. While the partition is being failed over, they do wait, unless it has been stuck
			// for too long (givenUp).
			t.exemptBehind = append(t.exemptBehind, k)
		default:
			need[k] = end
		}
	}

	s.readSourceStarts(ctx, need)
	if n := len(t.rounds); n > 0 && t.rounds[n-1].endsReadAt.IsZero() {
		newest := t.rounds[n-1]
		newest.endsReadAt = s.now()
		newest.required = need
	}
}

// release releases the commit barrier's rounds whose partitions have caught up. After reading the high watermarks for a new round, it waits
// up to the given time for the partitions. It sends requests to the source only if setSourceUp is set.
func (s *Sync) release(ctx context.Context, x syncPass, sourceUp bool, wait time.Duration) {
	t := &s.barrier
	now := s.now()
	if !sourceUp {
		// An outage of the source must not make a partition exempt, because offsets have to wait for the backlog after the outage.
		for _, st := range t.lagStates {
			st.stuckSince = time.Time{}
			st.failed = false
		}
	}
	if len(t.rounds) == 0 {
		if reach := s.observe(); reach != nil && sourceUp && s.hasGroups.Load() {
			s.readEnds(ctx, reach, x)
		}
		return
	}

	// The high watermarks are read again for old rounds too, because a high watermark can fall and a partition can become exempt. When a
	// round is released, all older rounds are released with it.
	if last := t.rounds[len(t.rounds)-1]; sourceUp && now.Sub(last.endsReadAt) >= retryPause {
		t.openRound(now)
		backoff.Sleep(ctx, markerWait)
		s.readEnds(ctx, s.copyProgress(), x)
	} else {
		wait = 0
	}

	for until := time.Now().Add(wait); ; backoff.Sleep(ctx, barrierWait/4) {
		worst := s.passRounds(s.copyProgress(), x)
		switch {
		case len(t.rounds) == 0:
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

// passRounds releases the rounds whose required ends have all been reached. It returns the highest CopyState among the partitions that the
// newest round still waits for.
func (s *Sync) passRounds(reach map[partkey.Key]CopyProgress, x syncPass) (worst CopyState) {
	passed, jumps := 0, 0
	for i, r := range s.barrier.rounds {
		worst = r.required.dropReached(reach)
		switch {
		case r.endsReadAt.IsZero():
			// The source's high watermarks have not been read, so the round's required ends are not known yet.
		case len(r.required) == 0:
			passed = i + 1
		case s.barrier.onlyOvertaken(r.required, reach):
			jumps = i + 1
		}
	}
	for i, r := range s.barrier.rounds {
		// A round also holds the source's new log start offsets. The copy's log start advances only when such an offset is released.
		s.releaseStarts(r, func(p *Partition, start int64) (passes bool) {
			if i < passed {
				return true // The whole round is released.
			}
			// If a new log start lies above all that is mirrored, the partition's mirroring halts until that log start is released. The
			// rounds below the index jumps wait only for such halted partitions, and would wait for ever. So their log starts are released
			// before their group offsets. A failed-over partition mirrors nothing more, so its log start need not be released early.
			jumpsAhead := i < jumps && overtakes(p, start)
			return jumpsAhead && !p.lastSyncDone
		})
	}
	s.releaseRounds(passed, x)
	return worst
}

// releaseRounds releases the offsets of the n oldest rounds.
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
