package verdict

import (
	"math"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// This file holds the one rule for advice to wait: it is given only for something that was seen to move within
// [StillAfter], or that ends within a time that the advice names. For anything else, the advice is what to mend.

// StillAfter is how long something may show no progress before it counts as standing still.
const StillAfter = 30 * time.Second

// StoodStill words a standstill. It is empty while waiting may help.
func StoodStill(still time.Duration) string {
	if still < StillAfter {
		return ""
	}
	return "nothing has moved for " + Duration(still.Round(time.Second).Seconds())
}

// unlessStill takes back a remedy that counts on progress, if there is none.
func unlessStill(t *Trouble, still time.Duration) {
	if stood := StoodStill(still); stood != "" {
		t.Cause += "; " + stood
		t.Advise("Test connections and rights with %s, and look at the last error.", problem.Run("check"))
	}
}

const (
	// assumedRate is the bytes a second for a backlog whose own rate can't be measured. It is that of a modest link.
	assumedRate = 20e6
	// oneFetch is a backlog in bytes that even a throttled mirror gets at once.
	oneFetch = 1 << 20
)

// Backlog says how long a mirror would need for what it lacks, if the source took no more writes.
type Backlog struct {
	Bytes int64 `json:"bytes,omitempty"` // as far as they are known
	// Rate is the bytes a second that were measured for the partitions that stay behind, or 0.
	Rate float64 `json:"rate,omitempty"`
	// Seconds is the time that it takes, or -1 if some of it does not move.
	Seconds float64 `json:"seconds,omitempty"`
	// Limited says that the mirror's own limit holds it back. A stop lifts that, so Seconds rests on an assumed rate.
	Limited bool `json:"limited,omitempty"`
	// Why is the trouble of the partition that is worst off. Its kind is empty if none is behind.
	Why Trouble `json:"why,omitzero"`
}

// join adds another instance's backlog. The instances work side by side, so the slowest one counts.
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

// load is a number of bytes with the rate at which they are being mirrored.
type load struct{ bytes, rate float64 }

// backlogSum adds up one instance's partitions. They share links and quotas, and one that is done leaves its part to
// the others, so their bytes and rates are added before they are divided.
type backlogSum struct {
	Backlog
	slow, quick load
	worst       float64 // the bytes of the partition in Why; infinite if it does not move
}

// add counts a partition with its trouble, which may be none. Its missing bytes go to b.slow if they will take as long as their measured
// pace suggests, and to b.quick if they can be expected at assumedRate at least.
func (b *backlogSum) add(s *Sample, r *Reading, t Trouble, now time.Time) {
	if r.Records <= 0 || !flows(r.Entry.Record.State) {
		return
	}
	bytes := float64(max(r.Bytes, 0))
	throttled := s.SourceQuota || s.DestinationQuota
	loss := now.Sub(r.Safe)
	weight := bytes
	b.Bytes += int64(bytes)
	// r.Safe is when the copy last had all of the source's records, and s.Quiet is the longest normal wait for the source. A partition is
	// late if it has lagged for longer than that, or if a quota spreads its backlog over many fetches.
	late := loss > s.Quiet || (throttled && bytes > oneFetch)
	clusterTrouble := t.Kind == KindDestination || t.Kind == KindSource
	// A partition is unhindered if no quota slows it down, and the time since records last arrived (r.Still) is normal.
	unhindered := r.Still < s.Quiet && !throttled
	switch {
	case r.Limited && !clusterTrouble && !throttled:
		// Only the mirror's own limit holds the partition back, and a failover lifts that.
		b.Limited = true
		b.quick.bytes += bytes
	case !late || r.Held != nil: // a switch deals with open transactions before it copies
		b.quick = load{b.quick.bytes + bytes, b.quick.rate + max(r.Rate, 0)}
	case r.Still >= StillAfter, r.Still >= s.Quiet && t.Kind != KindBehind:
		weight = math.Inf(1)
	case r.Pace == 0 && unhindered:
		// The partition has only just begun to catch up, so it has no pace yet.
		b.quick.bytes += bytes
	case r.Safe.IsZero() && bytes <= oneFetch && unhindered:
		// The copy has not been seen at the source's end yet, but lacks only one fetch. Its pace so far is only that of its producers,
		// and would overstate the time.
		b.quick.bytes += bytes
	default:
		b.slow = load{b.slow.bytes + max(bytes, 1), b.slow.rate + r.Pace}
	}
	if b.Why.Kind == "" || weight > b.worst {
		if t.Kind == "" {
			t = s.behind(r, loss)
		}
		b.worst = weight
		b.Why = t
		b.Why.Cause = bounded(t.Cause)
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

// Amount words the size of a backlog and the time that it needs. It is empty for one that does not move, because only
// the records that arrive tell their size.
func (b *Backlog) Amount() string {
	switch {
	case b.Bytes <= 0 || b.Seconds < 0:
		return ""
	case b.Rate > 0:
		return size(b.Bytes) + ", or about " + Duration(b.Seconds) + " at " + size(int64(b.Rate)) + "/s"
	case b.Seconds < 0.1:
		return size(b.Bytes)
	}
	return size(b.Bytes) + ", or about " + Duration(b.Seconds) + " at an assumed rate"
}

// Progress is what a switch needs to know about how a mirror gets on, on all instances.
type Progress struct {
	Backlog Backlog
	// Still holds, by name, for how long the partitions that are between two states have not moved on.
	Still map[string]time.Duration
	// Troubles are the mirror's, the most urgent first.
	Troubles []Trouble
}

// StoodStill words the standstill of some partitions. They may be taking turns, so it is empty if any of them moves.
func (p *Progress) StoodStill(partitions []string) string {
	least := time.Duration(0)
	for i, name := range partitions {
		if still := p.Still[name]; i == 0 || still < least {
			least = still
		}
	}
	return StoodStill(least)
}

// Holds returns what holds a partition up: its own trouble, else that of the backlog, else any serious one, else nil.
// The partitions of a stop wait for each other, so it also returns the one that is really behind.
func (p *Progress) Holds(partition string) (behind string, _ *Trouble) {
	find := func(f func(Trouble) bool) *Trouble {
		if i := slices.IndexFunc(p.Troubles, f); i >= 0 {
			return &p.Troubles[i]
		}
		return nil
	}
	if own := find(func(t Trouble) bool { return slices.Contains(t.Where, partition) && (t.Blocks || t.Kind == KindBehind) }); own != nil {
		return partition, own
	}
	if why := &p.Backlog.Why; len(why.Where) > 0 {
		return why.Where[0], why
	}
	return partition, find(func(t Trouble) bool { return t.Blocks })
}
