package verdict

import (
	"math"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// This file has the rule for advising the operator to wait. Waiting is advised if the work has made progress within [StallAfter], or if the
// advice can say when the work will end. In all other cases, the advice says what to mend.

// StallAfter is how long work may show no progress before it counts as stalled.
const StallAfter = 30 * time.Second

// StallText returns the phrase "nothing has moved for …". It returns "" if the time is below [StallAfter], because waiting may then still
// help.
func StallText(stalledFor time.Duration) string {
	if stalledFor < StallAfter {
		return ""
	}
	return "nothing has moved for " + Duration(stalledFor.Round(time.Second).Seconds())
}

// markIfStalled changes the problem t if the work that t describes has stalled. It adds the stall's duration to the cause. It also replaces
// the remedy, because the original remedy assumes progress.
func markIfStalled(t *problem.Problem, stalledFor time.Duration) {
	if stall := StallText(stalledFor); stall != "" {
		t.Cause += "; " + stall
		t.Advise("Test connections and rights with %s, and look at the last error.", problem.Run("check"))
	}
}

const (
	// assumedRate is the rate, in bytes per second, that is assumed for a backlog whose real rate can't be measured. It is the speed of a
	// modest network link.
	assumedRate = 20e6
	// oneFetch is the number of bytes that even a throttled mirror gets in a single fetch.
	oneFetch = 1 << 20
)

// Backlog is an estimate of how much data a mirror still has to copy, and how long the copying would take if the source received no more
// writes.
type Backlog struct {
	Bytes int64 `json:"bytes,omitempty"` // the missing bytes, as far as they are known
	// Rate is the measured bytes per second of the partitions that are lagging, or 0.
	Rate float64 `json:"rate,omitempty"`
	// Seconds is the time needed to catch up, or -1 if part of the backlog has stalled.
	Seconds float64 `json:"seconds,omitempty"`
	// Limited is set if the mirror's own rate limit slows the copy. A failover ignores that limit, so Seconds is then based on an assumed
	// rate.
	Limited bool `json:"limited,omitempty"`
	// Why is the problem of a stalled partition, or else of the partition that lacks the most bytes. Why.Kind is empty if no partition is
	// behind.
	Why problem.Problem `json:"why,omitzero"`
}

// join adds another instance's backlog to b. The bytes and rates are summed. The time to catch up is that of the slower instance, because
// the instances copy in parallel.
func (b *Backlog) join(o Backlog) {
	bytes := b.Bytes + o.Bytes
	rate := b.Rate + o.Rate
	limited := b.Limited || o.Limited
	if b.Seconds >= 0 && (o.Seconds < 0 || o.Seconds > b.Seconds) {
		b.Seconds = o.Seconds
		b.Why = o.Why
	}
	if b.Why.Kind == "" {
		b.Why = o.Why
	}
	b.Bytes = bytes
	b.Rate = rate
	b.Limited = limited
}

// backlogPart is an amount of data that remains to be copied, in bytes, with the rate at which it is being copied. The two give an estimate
// of the time to catch up.
type backlogPart struct{ bytes, rate float64 }

// backlogSum accumulates the uncopied bytes and the copy rates of one instance's partitions, to estimate the time to catch up. The
// partitions share links and quotas, so a partition that finishes frees bandwidth for the others. Therefore the estimate divides the total
// bytes by the total rate.
type backlogSum struct {
	Backlog
	slow, quick backlogPart
	// worst is the most bytes that any one partition has left to copy, or infinity if a partition has stalled. Backlog.Why describes that
	// partition's problem.
	worst float64
}

// add adds a partition's uncopied bytes to one of two sums, from which the time to catch up is estimated:
//   - b.slow is for partitions that are really lagging. They are expected to keep their measured rate.
//   - b.quick is for partitions that nothing slows down in a failover. They are expected to reach at least assumedRate.
//
// A stalled partition goes into neither sum. t is the partition's problem, and may be empty.
func (b *backlogSum) add(s *Sample, r *Reading, t problem.Problem, now time.Time) {
	if r.Records <= 0 || !isCopying(r.Entry.Record.State) {
		return
	}
	bytes := float64(max(r.Bytes, 0))
	throttled := s.SourceQuota || s.DestinationQuota
	loss := now.Sub(r.Safe)
	weight := bytes
	b.Bytes += int64(bytes)
	// r.Safe is when the copy last had all of the source's records, and s.Quiet is the longest normal wait for the source. A partition
	// counts as lagging if it has been behind for longer than s.Quiet, or if a quota spreads its backlog over many fetches.
	lagging := loss > s.Quiet || (throttled && bytes > oneFetch)
	clusterTrouble := t.Kind == KindDestination || t.Kind == KindSource
	// A partition is unhindered if no quota slows it down, and if records have arrived within the normal wait for the source (s.Quiet).
	unhindered := r.Still < s.Quiet && !throttled
	switch {
	case r.Limited && !clusterTrouble && !throttled:
		// Only the mirror's own rate limit slows the partition, and a failover ignores that limit.
		b.Limited = true
		b.quick.bytes += bytes
	case !lagging || r.Held != nil:
		// The partition is not lagging, or its records only wait behind an open transaction (r.Held). A switch deals with open transactions
		// first, so these records can be expected to arrive at full speed.
		b.quick = backlogPart{b.quick.bytes + bytes, b.quick.rate + max(r.Rate, 0)}
	case r.Still >= StallAfter, r.Still >= s.Quiet && t.Kind != KindBehind:
		weight = math.Inf(1)
	case r.Pace == 0 && unhindered:
		// The partition has only just begun to catch up, so it has no measured rate yet.
		b.quick.bytes += bytes
	case r.Safe.IsZero() && bytes <= oneFetch && unhindered:
		// The copy has not reached the source's end yet, but one more fetch will get it there. The rate measured so far is only the rate at
		// which producers write. Using that rate would overstate the time to catch up.
		b.quick.bytes += bytes
	default:
		b.slow = backlogPart{b.slow.bytes + max(bytes, 1), b.slow.rate + r.Pace}
	}
	if b.Why.Kind == "" || weight > b.worst {
		if t.Kind == "" {
			t = s.lagTrouble(r, loss)
		}
		b.worst = weight
		b.Why = t
		b.Why.Cause = shortenCause(t.Cause)
		b.Why.Where = []string{nameOf(r.Entry)}
	}
}

func (b *backlogSum) total() Backlog {
	b.Rate = b.slow.rate
	b.Seconds = b.quick.bytes / max(b.quick.rate, assumedRate)
	switch {
	case math.IsInf(b.worst, 1), b.slow.bytes > 0 && b.slow.rate == 0:
		b.Seconds = -1
	case b.slow.bytes > 0:
		b.Seconds += b.slow.bytes / b.slow.rate
	}
	return b.Backlog
}

// Amount formats the size of a backlog and the time needed to copy it. The result is empty for a stalled backlog, because the size can be
// estimated only while records arrive.
func (b *Backlog) Amount() string {
	switch {
	case b.Bytes <= 0 || b.Seconds < 0:
		return ""
	case b.Rate > 0:
		return formatBytes(b.Bytes) + ", or about " + Duration(b.Seconds) + " at " + formatBytes(int64(b.Rate)) + "/s"
	case b.Seconds < 0.1:
		return formatBytes(b.Bytes)
	}
	return formatBytes(b.Bytes) + ", or about " + Duration(b.Seconds) + " at an assumed rate"
}

// Progress describes how a mirror is advancing on all instances: its backlog, its stalled partitions and its problems. A switch uses it to
// estimate how long catching up will take, and to explain delays.
type Progress struct {
	Backlog Backlog
	// StalledFor says how long each partition with unfinished work, such as a failover or a fill, has made no progress. The key is the
	// partition's name.
	StalledFor map[string]time.Duration
	// Troubles lists the mirror's troubles, the most urgent first.
	Troubles []problem.Problem
}

// StallText returns the phrase "nothing has moved for …" if all of the given partitions have stalled. If any of them makes progress, the
// result is empty. Lockstep may work on only a few partitions at a time, so the others may just be waiting.
func (p *Progress) StallText(partitions []string) string {
	least := time.Duration(0)
	for i, name := range partitions {
		if stalledFor := p.StalledFor[name]; i == 0 || stalledFor < least {
			least = stalledFor
		}
	}
	return StallText(least)
}

// Obstacle returns the problem that delays a partition, or nil if there is none. It prefers the partition's own problem, then the problem
// of the slowest partition, then any blocking problem. The partitions of a failover wait for each other, so Obstacle also returns the name
// of the partition that is really behind.
func (p *Progress) Obstacle(partition string) (behind string, _ *problem.Problem) {
	find := func(f func(problem.Problem) bool) *problem.Problem {
		if i := slices.IndexFunc(p.Troubles, f); i >= 0 {
			return &p.Troubles[i]
		}
		return nil
	}
	if own := find(func(t problem.Problem) bool {
		return slices.Contains(t.Where, partition) && (t.Blocks || t.Kind == KindBehind)
	}); own != nil {
		return partition, own
	}
	if why := &p.Backlog.Why; len(why.Where) > 0 {
		return why.Where[0], why
	}
	return partition, find(func(t problem.Problem) bool { return t.Blocks })
}
