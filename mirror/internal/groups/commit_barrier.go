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

// A consumer writes its output and then commits. If the commit arrived here and
// the output did not, a failover would lose that output for good. Nothing tells
// which topics a group writes to, so offsets wait until every partition of the
// mirror has passed the high watermark that the source had after they were read
// (R9).
//
// One partition must not freeze all groups for hours, though. One that is in its
// first copy or being rebuilt is excused at once, and a stuck one after a time. Each
// stays excused until it has caught up, and status names it. A paused one is never
// excused: an operator can end that wait at any time, and has not asked for a loss.

// Motion says whether a partition can be expected to catch up.
type Motion uint8

// The motions.
const (
	Moving  Motion = iota
	Stalled        // it has failed or is being aligned
	Resting        // it is being rebuilt
	Paused         // it is PAUSING or PAUSED
	Ending         // it is STOPPING
	Ended          // it is STOPPED
)

// Reach is how far a partition is.
type Reach struct {
	// InHand is the source offset below which all committed records are written or
	// spooled. For another instance's partition it equals Stored.
	InHand int64
	Stored int64 // the position in the ledger, or -1
	Motion Motion
	// Stop is the same for all partitions of one stop command, and 0 without one.
	Stop       int64
	Switched   bool // a switch has moved its clients, so it is not in its first copy, and mirrors again together with all others
	Quiet      bool // behind the fence of a switch, its checkpoint was found at the source's end
	Mine       bool
	StateEpoch int64 // of the partition's record
}

const (
	// stallLimit outlasts a leader election and the first retries of a failure.
	stallLimit = 30 * time.Second
	// StuckLimit applies to a partition that makes no progress and reports no failure.
	StuckLimit = 5 * time.Minute
	// markerWait separates a read from the question for the ends. A transaction's
	// markers reach the offsets topic and the output at about the same time, but in
	// no fixed order.
	markerWait = 50 * time.Millisecond
	// gateWait is how long a cycle waits for the partitions to pass.
	gateWait = 100 * time.Millisecond
	// maxRounds bounds the memory for held offsets. Further reads join the newest
	// round, and the older rounds still pass in turn under a steady lag.
	maxRounds = 4
	// unknownEnd stands for an end that the source did not tell.
	unknownEnd = math.MaxInt64
)

// round holds offsets and log starts that were read before the source told its ends.
type round struct {
	offsets map[*group][]heldOffset
	since   time.Time
	asked   time.Time // zero until the source has told its ends
	needs   needs
	after   *time.Time // its offsets were committed after this time; nil until its cycle has ended

	starts     map[*Part]int64
	unscreened time.Time // when a start was added that passUnread has not seen, or zero
}

func (r *round) holds() bool { return len(r.offsets)+len(r.starts) > 0 }

type heldOffset struct {
	part *Part
	commit
}

// needs are the ends that partitions have yet to pass.
type needs map[partkey.Key]int64

// check drops the ends that were passed, and returns the worst motion of the rest.
func (n needs) check(reach map[partkey.Key]Reach) (worst Motion) {
	for k, end := range n {
		if r, ok := reach[k]; ok && r.InHand >= end {
			delete(n, k)
		} else {
			worst = max(worst, r.Motion)
		}
	}
	return worst
}

// standing is what the gate remembers about a partition.
type standing struct {
	paused  bool
	excused bool
	lost    bool  // it was given up and has not moved since, so a stop does not wait for it either
	target  int64 // the end at which the excuse runs out, or unknownEnd

	inHand int64
	stuck  time.Time // since when it is behind without progress, or zero
	failed bool      // it was stalled or had no leader during that time
}

// givenUp reports whether the partition has been stuck for too long.
func (st *standing) givenUp(now time.Time) bool {
	switch {
	case st.stuck.IsZero():
		return false // It has caught up, or makes progress.
	case now.Sub(st.stuck) >= StuckLimit:
		return true
	}
	// A partition that has failed or has no leader is given up sooner.
	return st.failed && now.Sub(st.stuck) >= stallLimit
}

// track notes a partition's progress towards end, the source's high watermark, and so whether the groups' offsets wait for it.
// A retry that fails again is no progress.
func (st *standing) track(r Reach, end int64, now time.Time) {
	if r.Motion == Paused && end != unknownEnd { // the source may have deleted a topic whose end it doesn't tell
		*st = standing{paused: true, target: unknownEnd, inHand: r.InHand}
		return
	}

	progressed := r.InHand != st.inHand && r.Motion == Moving
	if r.InHand >= end || progressed {
		// The partition has caught up or is being copied again, so the offsets of a failover wait for it again.
		st.lost = false
	}
	if r.InHand != st.inHand || r.InHand >= end || r.Motion >= Ending {
		// A partition that has moved, has caught up or is being stopped is not stuck.
		st.inHand = r.InHand
		st.stuck = time.Time{}
		st.failed = false
	}
	if r.InHand < end && r.Motion < Ending {
		st.stuck = cmp.Or(st.stuck, now)
		st.failed = st.failed || r.Motion == Stalled || end == unknownEnd
	}

	if st.givenUp(now) {
		st.excused = true
		st.lost = true
		st.target = unknownEnd
	} else if st.excused && r.Motion == Moving {
		// The excuse runs out at a fixed end, which the partition can reach even if it always lags a little.
		st.target = min(st.target, end)
		st.excused = r.InHand < st.target
	}
}

// offsetGate holds offsets back until their output is here. Comments call it the gate.
type offsetGate struct {
	rounds     []*round // oldest first
	standings  map[partkey.Key]*standing
	observed   time.Time
	rest       rest                      // see Sync.observe
	recovering bool                      // the source's ends could change who is excused: one is moving, or another is stalled
	running    bool                      // some partition of the mirror is not stopped
	ends       map[partkey.Key]sourceEnd // from the newest answer
	early      *round                    // see Sync.letThrough
	passedOver []partkey.Key             // excused partitions that were behind then

	sourceStarts map[partkey.Key]sourceEnd // see findOvertaken
}

// hold adds a group's unreleased offsets to the newest round.
func (t *offsetGate) hold(g *group, x pass, now time.Time) {
	var held []heldOffset
	for i := range g.entries {
		if e := &g.entries[i]; e.held && x.follows(e.part) {
			held = append(held, heldOffset{e.part, e.read})
		}
	}
	if len(held) > 0 {
		t.newest(now).offsets[g] = held
	}
}

// newest returns a round whose ends have not been asked for.
func (t *offsetGate) newest(now time.Time) *round {
	if t.needsNewRound() {
		t.rounds = append(t.rounds, &round{offsets: map[*group][]heldOffset{}, starts: map[*Part]int64{}, since: now})
	}
	r := t.rounds[len(t.rounds)-1]
	r.asked = time.Time{}
	return r
}

// needsNewRound reports whether further offsets get a round of their own, instead of joining the newest one.
func (t *offsetGate) needsNewRound() bool {
	n := len(t.rounds)
	switch {
	case n == 0:
		return true
	case t.rounds[n-1].asked.IsZero():
		return false // The source has yet to tell its ends for the newest round, so they will cover these offsets too.
	case n >= maxRounds:
		return false // Another round would take too much memory.
	}
	// Offsets that join a round make it wait for newer ends, which would delay what it holds already.
	return t.rounds[n-1].holds()
}

// observe notes which partitions are excused.
func (t *offsetGate) observe(reach map[partkey.Key]Reach, now time.Time) {
	maps.DeleteFunc(t.standings, func(k partkey.Key, _ *standing) bool {
		_, ok := reach[k]
		return !ok
	})
	t.observed = now
	t.rest = rest{}
	t.running = false
	t.recovering = false
	t.observeSome(reach)
}

// observeSome is observe for a reach that may lack partitions.
func (t *offsetGate) observeSome(reach map[partkey.Key]Reach) {
	first := t.standings == nil
	if first {
		t.standings = map[partkey.Key]*standing{}
	}
	for k, r := range reach {
		st := t.standings[k]
		if st == nil {
			// A first copy may take hours, so no offsets wait for it. A partition is in it if it has appeared since the first call, or has
			// no position in the ledger. But one whose clients a switch has moved had its records before.
			firstCopy := !r.Switched && (!first || r.Stored < 0)
			st = &standing{excused: firstCopy, target: unknownEnd}
			t.standings[k] = st
		}
		st.paused = r.Motion == Paused
		failedOver := r.Motion == Ended && !r.Switched
		if r.Motion == Resting || failedOver {
			// A partition that is being rebuilt, or was failed over without a switch, won't catch up soon. It must not hold groups back.
			st.excused = true
			st.target = unknownEnd
		}

		// recovering has the source's high watermarks asked for even while no offset waits. They can show that an excused partition has
		// caught up, or that a stalled one has lagged for long enough to be excused.
		catchingUp := st.excused && r.Motion == Moving
		stalled := !st.lost && r.Motion == Stalled
		t.recovering = t.recovering || catchingUp || stalled
		t.running = t.running || r.Motion != Ended
	}
}

// askEnds asks the source for its ends, the high watermarks, and sets what the newest round needs. x says which partitions' offsets
// the caller is about to write.
func (s *Sync) askEnds(ctx context.Context, reach map[partkey.Key]Reach, x pass) {
	t := &s.gate
	// Offsets wait for a STOPPED partition only if they belong to the same failover, or stop. stops has the failovers that still count.
	stops := map[int64]bool{}
	for k, r := range reach {
		p := s.find(k.Topic, k.Partition)
		switch {
		case r.Stop == 0:
			// No stop command concerns the partition.
		case r.Motion != Ended:
			stops[r.Stop] = true // The stop is still under way.
		case p != nil && x.scope(p):
			stops[r.Stop] = true // The partition is STOPPED, but the caller is about to write its offsets.
		}
	}
	keys := slices.DeleteFunc(slices.Collect(maps.Keys(reach)), func(k partkey.Key) (leftOut bool) {
		if reach[k].Quiet {
			return true // No offset has to wait for it: a switch makes its producers wait, and has found it fully copied.
		}
		// A partition of an earlier failover is left out, because it will never reach the source's end.
		return reach[k].Motion == Ended && !stops[reach[k].Stop]
	})

	ends := s.src.listOffsets(ctx, keys, latest)
	if ctx.Err() != nil {
		return
	}
	if len(ends) == 0 && len(keys) > 0 {
		return // The source has told no end at all, so the round stays as it is and is asked for again.
	}

	s.dropCutEnds(ctx, ends, x)
	t.ends = ends
	t.passedOver = nil
	if x.fenced {
		t.observeSome(reach)
	} else {
		t.observe(reach, s.now())
	}

	need := needs{}
	for _, k := range keys {
		r := reach[k]
		st := t.standings[k]
		end := int64(unknownEnd)
		if e, told := ends[k]; told {
			end = e.offset
		}
		st.track(r, end, s.now())
		switch {
		case r.InHand >= end:
			// The partition has all that the source has.
		case st.excused && (r.Stop == 0 || st.lost):
			// An excused partition holds no offsets back. In its own failover it does all the same, unless it was given up (lost).
			t.passedOver = append(t.passedOver, k)
		default:
			need[k] = end
		}
	}

	s.findOvertaken(ctx, need)
	if n := len(t.rounds); n > 0 && t.rounds[n-1].asked.IsZero() {
		newest := t.rounds[n-1]
		newest.asked = s.now()
		newest.needs = need
	}
}

// release lets through the rounds whose partitions have passed. It waits a
// little for a new round, and asks the source nothing unless it answers.
func (s *Sync) release(ctx context.Context, x pass, answers bool, wait time.Duration) {
	t := &s.gate
	now := s.now()
	if !answers { // the backlog after an outage must hold groups, so the outage excuses nothing
		for _, st := range t.standings {
			st.stuck = time.Time{}
			st.failed = false
		}
	}
	if len(t.rounds) == 0 {
		if reach := s.observe(); reach != nil && answers && s.busy.Load() {
			s.askEnds(ctx, reach, x)
		}
		return
	}

	// Old rounds are asked for again, because an end can fall and a partition can
	// be excused. A round that passes takes all older ones along.
	if last := t.rounds[len(t.rounds)-1]; answers && now.Sub(last.asked) >= retryPause {
		t.newest(now)
		backoff.Sleep(ctx, markerWait)
		s.askEnds(ctx, s.reach(), x)
	} else {
		wait = 0
	}

	for until := time.Now().Add(wait); ; backoff.Sleep(ctx, gateWait/4) {
		worst := s.passRounds(s.reach(), x)
		switch {
		case len(t.rounds) == 0:
			return // All rounds have passed.
		case worst >= Ending:
			return // The newest round needs a partition that is STOPPING or STOPPED. That mirrors nothing more, so waiting is useless.
		case ctx.Err() != nil, !time.Now().Before(until):
			return
		}
	}
}

// passRounds releases the rounds that need nothing more. It returns the worst
// motion among the partitions that the newest round waits for.
func (s *Sync) passRounds(reach map[partkey.Key]Reach, x pass) (worst Motion) {
	passed, jumps := 0, 0
	for i, r := range s.gate.rounds {
		worst = r.needs.check(reach)
		switch {
		case r.asked.IsZero():
			// The source has not told its ends, so it is not known yet what the round needs.
		case len(r.needs) == 0:
			passed = i + 1
		case s.gate.onlyOvertaken(r.needs, reach):
			jumps = i + 1
		}
	}
	for i, r := range s.gate.rounds {
		// A round also holds the source's new log starts, and the copy's log start follows only when one passes.
		s.passStarts(r, func(p *Part, start int64) (passes bool) {
			if i < passed {
				return true // The whole round passes.
			}
			// A start overtakes a partition if it lies above all that is mirrored. Mirroring then stands still until the start passes.
			// The rounds below jumps need only such partitions, and would wait for ever. So those starts pass ahead of the offsets.
			// A partition that is failed over mirrors nothing more, so its start has no reason to pass early.
			jumpsAhead := i < jumps && overtakes(p, start)
			return jumpsAhead && !p.stopped
		})
	}
	s.letThrough(passed, x)
	return worst
}

// letThrough releases the offsets of the n oldest rounds.
//
// A cycle looks at the partitions' ends before it reads the commits and waits for their records. An offset beyond such an end
// is cut down to it, and only the next cycle writes it whole. The oldest round with such an offset is noted for [Sync.vouch].
func (s *Sync) letThrough(n int, x pass) {
	s.mu.Lock()
	defer s.mu.Unlock()
	rounds := s.gate.rounds
	for _, r := range rounds[:n] {
		for g, offsets := range r.offsets {
			for _, h := range offsets {
				if e := g.entry(h.part); e != nil && e.held && x.follows(h.part) {
					e.release(h.commit)
				}
				if s.gate.early == nil && h.At > h.part.bounds.Position {
					s.gate.early = r
				}
			}
			s.touch(g)
		}
	}
	s.gate.rounds = slices.Delete(rounds, 0, n)
}
