package verdict

import (
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/tcpwindow"
)

// NeedsMeasuring reports whether Lockstep has to measure how much of a partition a failover would lose. The instance that mirrors the
// partition takes that measurement.
func NeedsMeasuring(p *ledger.Partition) bool {
	r := p.Record
	switch {
	case r == nil:
		// The partition's ledger entry can't be read.
		return false
	case r.State == epoch.StateStopped || r.State == epoch.StateStopping:
		// The partition's failover is done or under way, so there is no future loss to measure.
		return false
	}
	// A drill's stand-in topic is no part of the verdict.
	return !ledger.IsDrillTopic(p.Topic)
}

// Reading holds the measurements of one partition for the verdict, such as its lag, throughput and errors. The instance that mirrors the
// partition takes the measurements. Unknown times are zero, and unknown numbers are -1.
type Reading struct {
	Entry      *ledger.Partition
	Unselected bool
	Unlisted   bool // the source no longer lists the partition's topic
	// Safe is a point in time: a failover would lose no record that the source acknowledged before Safe. Stored is the same kind of time,
	// but treats the records that are only in this process's memory as lost too.
	Safe, Stored time.Time
	// Heard is when the source last reported the partition's end offset. Fetched is when the source last reported it in a Fetch response.
	Heard, Fetched time.Time
	Records, Bytes int64 // the amount that the destination lacks
	Rate           float64
	// Pace is the bytes per second copied since the partition fell behind. Gain is the offsets per second by which the lag shrinks. Both
	// are 0 while unknown. Still is how long the partition has been behind without receiving any record.
	Pace, Gain float64
	Still      time.Duration
	// These errors are current, but may be transient.
	SourceError, DestinationError string
	// the kind of problem that DestinationError describes; set only if the error's text includes a remedy
	DestinationKind string
	Queued          bool // set if fetched records are waiting to be written to the destination
	Limited         bool // the mirror's limit in bytes per second slows the copy
	// set if the copy is limited by the round-trip time to the destination, rather than by the brokers
	Distant bool
	// Singly says why small batches are not merged. It is set only if one round trip per batch slows the copy.
	Singly    string
	TCPWindow tcpwindow.Window // the source broker's TCP window, if that limits the copy
	Held      *ledger.TxnStall
	// Direct is when the mirror last found records that a producer had written directly to the destination's brokers. Removed is when the
	// mirror last found that the source had deleted unmirrored records.
	Direct, Removed time.Time
	// Taken is when this process began to mirror the partition, or the current time if the process has not begun yet. Aligned is when this
	// process began a new copy of the partition, or truncated the copy for a failback.
	//
	// Created is a lower bound on when the source created the partition. No group can have committed an offset for the partition before
	// that time.
	Taken, Aligned, Created time.Time
}

// AwaitsGroups reports whether the groups' offsets may not have been copied for this partition yet. g.Safe is the time up to which this
// process has copied committed offsets, but only for the partitions that it mirrored at that time. So the result is true if, after g.Safe,
// the process has taken the partition over, or has begun or truncated the partition's log.
func (r *Reading) AwaitsGroups(g GroupSync) bool {
	return !g.Off && latest(r.Taken, r.Aligned).After(g.Safe)
}

// GroupSync says up to what time a mirror has copied the consumer groups' offsets to the destination. The verdict uses it to say how far
// groups would go back after a failover.
type GroupSync struct {
	Off  bool      `json:"off,omitempty"`
	Safe time.Time `json:"safe,omitzero"` // all commits before this time are on the destination
	Why  string    `json:"why,omitempty"` // the reason why Safe is not advancing
}

// Group sums up how well one consumer group's offsets are copied to the destination, for the status page's table of groups. Unknown numbers
// are -1.
type Group struct {
	Name       string `json:"name"`
	State      string `json:"state"` // "synced", or the reason why one of the group's offsets is not synced
	Partitions int    `json:"partitions"`
	Again      int64  `json:"again"` // how many offsets the group would read again after a failover
	Lag        int64  `json:"lag"`   // how many offsets the group has yet to read on the destination
}

// Sample holds one instance's measurements of one mirror at one moment: the lag and errors of each partition, the state of the source, and
// how far group offsets are copied. It is the instance's input for the verdict.
type Sample struct {
	Mirror string
	// Quiet is the longest time without a response from the source that is still normal.
	Quiet time.Duration
	// Away is the error with which requests to the source fail, or "" if they succeed. Alive is set if that error shows that the source is
	// still running, as a rejected login does.
	Away                          string
	Alive                         bool
	SourceQuota, DestinationQuota bool // set if that cluster throttles the mirror
	Groups                        GroupSync
	Partitions                    []Reading
	Vouched                       IdlePartitions // the idle partitions, which are not in Partitions
	Findings                      Findings       // problems of whole topics and of the mirror
	Empty                         bool           // the source has listed its topics, and none of them can be mirrored
	HidesDeleted                  bool           // topics.undo_for is set
	Coverage                      Coverage
	// the number of partitions on the source, for each selected topic that is not fully mirrored yet
	Uncopied map[string]int32

	// gain is the offsets per second by which the total lag of all partitions shrinks. The partitions are fetched in turns, so a single
	// partition's lag can grow for a while although the mirror is catching up.
	gain float64
}

// IdlePartitions summarises the partitions of a mirror that are fully copied, and have neither errors nor traffic. The summary saves
// measuring each of these partitions for every verdict.
type IdlePartitions struct {
	Partitions int
	Homes      [ledger.Partitions]int // the number of idle partitions for each ledger partition
	// Safe is a point in time: a failover would lose no record of the idle partitions that the source acknowledged before Safe. Heard is
	// when the source last reported the end offset of any idle partition. No idle partition has a response overdue.
	Safe, Heard time.Time
}

// Plain reports whether the partition has no lag, no traffic and no problem. While such a partition stays idle, Lockstep only counts it in
// [IdlePartitions], instead of measuring it for every verdict. All other partitions must be measured, or the verdict would miss their lag
// or problem.
func (r *Reading) Plain(now time.Time) bool {
	switch {
	case !isCopying(r.Entry.Record.State) || r.Unselected || r.Unlisted:
		// The partition is not being copied. It is not in a mirroring state, the configuration no longer selects it, or the source no
		// longer lists it.
		return false
	case r.Safe.IsZero() || r.Records != 0:
		// The copy is not known to have all of the source's records.
		return false
	case r.Rate != 0 || r.Queued:
		// The partition has traffic.
		return false
	case r.Held != nil:
		// An open transaction on the source holds records back.
		return false
	case r.SourceError != "" || r.DestinationError != "":
		return false
	}
	// A producer may have written directly to the destination's brokers (Direct), or the source may have deleted records before they were
	// mirrored (Removed). The verdict warns of either incident until the duration IncidentLife has passed.
	return now.Sub(latest(r.Direct, r.Removed)) >= IncidentLife
}

// Share is one instance's contribution to a mirror's verdict: the totals of the instance's measurements over the partitions that it
// mirrors. Instances exchange shares through the ledger. To keep that cheap, a share's size doesn't depend on the number of partitions.
type Share struct {
	// Homes has an element for each partition of the ledger topic. The element counts the mirrored partitions whose state is stored in that
	// ledger partition. Work is assigned to instances by ledger partition.
	Homes [ledger.Partitions]int `json:"homes"`
	// Mirrored counts the partitions that the configuration selects. The next two fields count subsets of them. Unheard counts those for
	// which the source has not reported an end offset recently. Uncounted counts those whose number of missing records is unknown. Every
	// partition in Unheard is also in Uncounted.
	Mirrored  int `json:"mirrored"`
	Unheard   int `json:"unheard,omitempty"`
	Uncounted int `json:"uncounted,omitempty"`

	Safe     time.Time `json:"safe,omitzero"`   // the earliest of the partitions' Safe times
	Stored   time.Time `json:"stored,omitzero"` // the earliest of the partitions' Stored times
	Heard    time.Time `json:"heard,omitzero"`  // the latest of the partitions' Heard times
	Records  int64     `json:"records"`
	Bytes    int64     `json:"bytes"`
	Rate     float64   `json:"rate"`
	Away     string    `json:"away,omitempty"`
	Alive    bool      `json:"alive,omitempty"`
	Groups   GroupSync `json:"groups"`
	Findings Findings  `json:"findings,omitempty"`
	Backlog  Backlog   `json:"backlog,omitzero"`
	Empty    bool      `json:"empty,omitempty"`
	Coverage Coverage  `json:"coverage,omitzero"` // absent in the reports of earlier releases
}

// Report holds one instance's summed measurements for each mirror, and the instance's own problems. Instances exchange reports through the
// ledger, so that each instance can compute the verdict for the whole installation.
type Report struct {
	Instance string           `json:"instance"`
	At       time.Time        `json:"at"`
	Shares   map[string]Share `json:"shares"`
	Findings Findings         `json:"findings,omitempty"` // problems of the instance itself
}

// Arrived corrects the times in a report that has just arrived, if the sending instance's clock is ahead. The report says up to what time
// the copy is complete. A fast clock makes that time too recent, so the verdict would understate what a failover loses.
func (r *Report) Arrived(now time.Time) {
	ahead := r.At.Sub(now)
	if ahead <= 0 {
		return
	}
	r.At = now
	for name, s := range r.Shares {
		for _, t := range []*time.Time{&s.Safe, &s.Stored, &s.Heard, &s.Groups.Safe, &s.Coverage.Listed, &s.Coverage.Since} {
			if !t.IsZero() {
				*t = t.Add(-ahead)
			}
		}
		r.Shares[name] = s
	}
}

// Sum adds up this instance's measurements of a mirror's partitions, such as their lag and throughput. If this process has not measured a
// partition yet, Sum takes the figures from the earlier status reports, such as that of the partition's former instance. So the verdict can
// say what a failover would lose, even if that instance has died together with the source.
func (s *Sample) Sum(instance string, earlier []*Report, now time.Time) Share {
	sh := Share{
		Safe:     now,
		Stored:   now,
		Away:     s.Away,
		Alive:    s.Alive,
		Groups:   s.Groups,
		Findings: s.Findings,
		Empty:    s.Empty,
		Coverage: s.Coverage,
	}
	if sh.Coverage.Listed.IsZero() {
		sh.Coverage = newestCoverage(earlier, s.Mirror)
	}
	if v := &s.Vouched; v.Partitions > 0 {
		sh.Homes = v.Homes
		sh.Mirrored = v.Partitions
		sh.Safe = v.Safe
		sh.Stored = v.Safe
		sh.Heard = v.Heard
	}
	var backlog backlogSum
	s.gain = 0
	for i := range s.Partitions {
		s.gain += s.Partitions[i].Gain
		sh.Homes[s.Partitions[i].Entry.LedgerPartition]++
	}
	if sh.Groups == (GroupSync{}) {
		sh.Groups.Safe = now
		for ledgerPartition, n := range sh.Homes {
			if n > 0 {
				sh.Groups.Safe = earliest(sh.Groups.Safe, bestShare(earlier, s.Mirror, int32(ledgerPartition), n).Groups.Safe)
			}
		}
	}
	groups := sh.Groups
	for i := range s.Partitions {
		r := &s.Partitions[i]
		if r.Unselected {
			continue
		}
		if r.Safe.IsZero() && caughtUpBefore(r.Entry) {
			before := bestShare(earlier, s.Mirror, r.Entry.LedgerPartition, sh.Homes[r.Entry.LedgerPartition])
			r.Safe = before.Stored
			r.Stored = before.Stored
			sh.Heard = latest(sh.Heard, before.Heard)
			sh.Groups.Safe = earliest(sh.Groups.Safe, before.Groups.Safe)
		}
		switch {
		case !r.AwaitsGroups(groups):
		case r.Aligned.After(groups.Safe):
			// The partition's copy was begun anew after the groups' offsets were last copied. Copying a topic anew deletes the topic on the
			// destination, together with its committed offsets. So what earlier reports say about those offsets is no longer true.
			sh.Groups.Safe = earliest(sh.Groups.Safe, r.Created)
		default:
			sh.Groups.Safe = earliest(sh.Groups.Safe,
				bestShare(earlier, s.Mirror, r.Entry.LedgerPartition, sh.Homes[r.Entry.LedgerPartition]).Groups.Safe)
		}
		sh.Mirrored++
		sh.Safe = earliest(sh.Safe, r.Safe)
		sh.Stored = earliest(sh.Stored, r.Stored)
		sh.Heard = latest(sh.Heard, r.Heard)
		silent := now.Sub(r.Heard) > s.Quiet
		if silent {
			sh.Unheard++
		}
		if silent || r.Records < 0 {
			sh.Uncounted++
		}
		if r.Records > 0 {
			sh.Records += r.Records
			sh.Bytes = AddKnown(sh.Bytes, r.Bytes)
		} else if silent {
			r.Records = -1
		}
		sh.Rate = AddKnown(sh.Rate, r.Rate)
		t := s.diagnose(r, instance, now)
		if t.Kind != "" {
			sh.Findings.Add("partition", nameOf(r.Entry), t)
		}
		backlog.add(s, r, t, now)
		sh.Findings.addIncidents(r, now)
	}
	sh.Backlog = backlog.total()
	return sh
}

// caughtUpBefore reports whether any instance has already copied the partition's current log up to the source's end. It looks at the
// partition's checkpoint in the ledger, which stores the copy's progress.
//
// If the result is false, the lag in older status reports must not be used for this partition. It would understate what a failover loses.
func caughtUpBefore(p *ledger.Partition) bool {
	c, r := p.Checkpoint, p.Record
	switch {
	case c == nil || c.CaughtUp.IsZero():
		// No checkpoint says that the copy has reached the source's end.
		return false
	case c.Lineage != r.Lineage:
		// The checkpoint is about an earlier history of the log, which had a different id (Lineage).
		return false
	case c.StateEpoch < r.CutAt:
		// The log was truncated after the checkpoint was written, so the checkpoint's offsets may be gone. StateEpoch and CutAt are both
		// version numbers of the partition's ledger entry.
		return false
	}
	// In LOG_ALIGNMENT, the log may be about to be truncated.
	return r.State != epoch.StateLogAlignment
}

// bestShare returns the most favourable earlier measurement of a mirror, for an instance that has no measurement of its own yet. It picks
// the status report that shows the copy to be complete up to the latest time (Share.Stored).
//
// Mirrored partitions are assigned to instances in sets, one set for each partition of the ledger topic. A report is considered only if it
// covers at least n partitions of the set for ledgerPartition.
func bestShare(reports []*Report, mirror string, ledgerPartition int32, n int) (best Share) {
	for _, r := range reports {
		if s := r.Shares[mirror]; s.Homes[ledgerPartition] >= n && s.Mirrored > 0 && s.Stored.After(best.Stored) {
			best = s
		}
	}
	return best
}

func nameOf(p *ledger.Partition) string { return partkey.Of(p.Topic, p.Partition).String() }

// AddKnown returns a + b, or -1 (unknown) if either figure is unknown.
func AddKnown[N int64 | float64](a, b N) N {
	if a < 0 || b < 0 {
		return -1
	}
	return a + b
}

// maxKnown returns the greater of two figures, or -1 (unknown) if either figure is unknown.
func maxKnown(a, b float64) float64 {
	if a < 0 || b < 0 {
		return -1
	}
	return max(a, b)
}

// earliest returns the earlier of two times. If either time is unknown (zero), the result is zero too.
func earliest(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

func latest(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
