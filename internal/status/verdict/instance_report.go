package verdict

import (
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/tcpwindow"
)

// Measured reports whether the instance that mirrors a partition, its owner, has to measure what a failover would lose of it.
func Measured(p *ledger.Partition) bool {
	r := p.Record
	switch {
	case r == nil:
		// The partition's ledger entry can't be read.
		return false
	case r.State == epoch.StateStopped || r.State == epoch.StateStopping:
		// The partition has failed over or is doing so, so there is no loss of a future failover to measure.
		return false
	}
	// A drill's stand-in topic is no part of the verdict.
	return !ledger.IsDrillTopic(p.Topic)
}

// Reading is what its owner has measured of one partition. Unknown times are zero, and unknown numbers are -1.
type Reading struct {
	Entry      *ledger.Partition
	Unselected bool
	Unlisted   bool // the source no longer lists its topic
	// Safe is a time before which the source acknowledged nothing that a stop would lose. Stored is the same without
	// the records that only this process holds.
	Safe, Stored time.Time
	// Heard is when the source last told its end, and Fetched is when it last did so in the answer to a fetch.
	Heard, Fetched time.Time
	Records, Bytes int64 // that are not here
	Rate           float64
	// Pace is the bytes a second since it fell behind, and Gain the offsets a second by which its lag shrinks. Both are 0
	// while they are unknown. Still is for how long it has lacked records and got none.
	Pace, Gain float64
	Still      time.Duration
	// The errors are current ones, but may be over in a moment.
	SourceError, DestinationError string
	DestinationKind               string           // the kind of DestinationError, if that is a problem which names its own remedy
	Queued                        bool             // fetched records wait for the destination
	Limited                       bool             // the mirror's limit in bytes per second holds it back
	Distant                       bool             // the way to the destination limits it, and not the brokers
	Singly                        string           // why small batches are not merged, if their round trips hold it back
	TCPWindow                     tcpwindow.Window // of the source's broker, if that limits it
	Held                          *ledger.TxnStall
	// Direct is when records were last found that somebody had written past the proxy. Removed is when the source was
	// last found to have deleted records that were not mirrored yet.
	Direct, Removed time.Time
	// Taken is when this process took the partition on, or now if it doesn't run yet. Aligned is when this process began the copy,
	// or cut it for a failback. Created is a time at which the source did not have the partition yet.
	Taken, Aligned, Created time.Time
}

// AwaitsGroups reports whether the groups were last found in step without this partition, or with an earlier copy of it.
func (r *Reading) AwaitsGroups(g Groups) bool {
	return !g.Off && latest(r.Taken, r.Aligned).After(g.Safe)
}

// Groups says how far the offsets of a mirror's groups are carried over.
type Groups struct {
	Off  bool      `json:"off,omitempty"`
	Safe time.Time `json:"safe,omitzero"` // earlier commits are here
	Why  string    `json:"why,omitempty"` // what keeps Safe from advancing
}

// Group sums up one group's offsets. Unknown numbers are -1.
type Group struct {
	Name       string `json:"name"`
	State      string `json:"state"` // synced, or why one of its offsets is not
	Partitions int    `json:"partitions"`
	Again      int64  `json:"again"` // offsets that it would read again after a failover
	Lag        int64  `json:"lag"`   // offsets that it has yet to read here
}

// Sample is what one instance has measured of one mirror.
type Sample struct {
	Mirror string
	// Quiet is the longest time without an answer that is still normal.
	Quiet time.Duration
	// Away says why the source can't be asked. Alive reports that it is there nevertheless, as when it refuses a login.
	Away                          string
	Alive                         bool
	SourceQuota, DestinationQuota bool // that cluster throttles the mirror
	Groups                        Groups
	Partitions                    []Reading
	Vouched                       Vouched  // further partitions
	Findings                      Findings // about whole topics and the mirror
	Empty                         bool     // the source was looked at, and has no topic that can be mirrored
	Coverage                      Coverage
	Uncopied                      map[string]int32 // all topics that Coverage counts, with their partitions on the source

	gain float64 // of all partitions, which take turns
}

// Vouched stands for partitions whose readings are alike: they have all records, no trouble and no traffic.
type Vouched struct {
	Partitions int
	Homes      [ledger.Partitions]int // as in [Share]
	// Safe is the earliest of theirs, and Heard the latest. None has gone unheard for longer than is normal.
	Safe, Heard time.Time
}

// Plain reports whether a reading may be counted as [Vouched] for as long as its partition stays quiet. Such a partition is no longer
// looked at by itself, so it must have no lag or trouble that the verdict would miss.
func (r *Reading) Plain(now time.Time) bool {
	switch {
	case !flows(r.Entry.Record.State) || r.Unselected || r.Unlisted:
		// The partition is not being copied. Its state is no mirroring one (flows), or the configuration or the source has dropped it.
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
	// A write past the proxy, or records that the source deleted before they were mirrored, remain a warning for IncidentLife.
	return now.Sub(latest(r.Direct, r.Removed)) >= IncidentLife
}

// Share is the sum of a [Sample]. Its size doesn't depend on the number of partitions.
type Share struct {
	// Homes counts the partitions by their ledger partition, which is the unit of ownership.
	Homes [ledger.Partitions]int `json:"homes"`
	// Mirrored counts the selected ones. Of those, Unheard have no current end of the source, and Uncounted have that
	// or another reason why their missing records are unknown.
	Mirrored  int `json:"mirrored"`
	Unheard   int `json:"unheard,omitempty"`
	Uncounted int `json:"uncounted,omitempty"`

	Safe     time.Time `json:"safe,omitzero"`   // the earliest
	Stored   time.Time `json:"stored,omitzero"` // the earliest
	Heard    time.Time `json:"heard,omitzero"`  // the latest
	Records  int64     `json:"records"`
	Bytes    int64     `json:"bytes"`
	Rate     float64   `json:"rate"`
	Away     string    `json:"away,omitempty"`
	Alive    bool      `json:"alive,omitempty"`
	Groups   Groups    `json:"groups"`
	Findings Findings  `json:"findings,omitempty"`
	Backlog  Backlog   `json:"backlog,omitzero"`
	Empty    bool      `json:"empty,omitempty"`
	Coverage Coverage  `json:"coverage,omitzero"` // an earlier release doesn't give it
}

// Report holds an instance's shares by mirror. Instances exchange reports through the ledger.
type Report struct {
	Instance string           `json:"instance"`
	At       time.Time        `json:"at"`
	Shares   map[string]Share `json:"shares"`
	Findings Findings         `json:"findings,omitempty"` // about the instance itself
}

// Arrived corrects a report whose writer's clock is ahead. Its losses would otherwise look smaller than they are.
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

// Sum sums the sample up. What this process has not measured yet, it takes from earlier
// reports. So the loss stays known if an instance dies together with the source.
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
	if sh.Groups == (Groups{}) {
		sh.Groups.Safe = now
		for home, n := range sh.Homes {
			if n > 0 {
				sh.Groups.Safe = earliest(sh.Groups.Safe, bestOf(earlier, s.Mirror, int32(home), n).Groups.Safe)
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
			before := bestOf(earlier, s.Mirror, r.Entry.LedgerPartition, sh.Homes[r.Entry.LedgerPartition])
			r.Safe = before.Stored
			r.Stored = before.Stored
			sh.Heard = latest(sh.Heard, before.Heard)
			sh.Groups.Safe = earliest(sh.Groups.Safe, before.Groups.Safe)
		}
		switch {
		case !r.AwaitsGroups(groups):
		case r.Aligned.After(groups.Safe): // a recopy deletes the offsets with the topic, whatever was known before
			sh.Groups.Safe = earliest(sh.Groups.Safe, r.Created)
		default:
			sh.Groups.Safe = earliest(sh.Groups.Safe, bestOf(earlier, s.Mirror, r.Entry.LedgerPartition, sh.Homes[r.Entry.LedgerPartition]).Groups.Safe)
		}
		sh.Mirrored++
		sh.Safe = earliest(sh.Safe, r.Safe)
		sh.Stored = earliest(sh.Stored, r.Stored)
		sh.Heard = latest(sh.Heard, r.Heard)
		unheard := now.Sub(r.Heard) > s.Quiet
		if unheard {
			sh.Unheard++
		}
		if unheard || r.Records < 0 {
			sh.Uncounted++
		}
		if r.Records > 0 {
			sh.Records += r.Records
			sh.Bytes = Add(sh.Bytes, r.Bytes)
		} else if unheard {
			r.Records = -1
		}
		sh.Rate = Add(sh.Rate, r.Rate)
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

// caughtUpBefore reports whether an earlier owner has reached the source's end with the log as it is now. Otherwise an earlier report
// would understate the loss. It goes by the checkpoint, in which an owner stores its progress in the ledger.
func caughtUpBefore(p *ledger.Partition) bool {
	c, r := p.Checkpoint, p.Record
	switch {
	case c == nil || c.CaughtUp.IsZero():
		// No checkpoint says that the copy has reached the source's end.
		return false
	case c.Lineage != r.Lineage:
		// A lineage names one unbroken history of the log, so the checkpoint is about an earlier one.
		return false
	case c.StateEpoch < r.CutAt:
		// Both numbers count the writes of the partition's ledger entry. The log was cut after the checkpoint, so the offsets that it
		// reports may be gone.
		return false
	}
	// In LOG_ALIGNMENT, the log may be about to be cut.
	return r.State != epoch.StateLogAlignment
}

// bestOf returns the share that vouches for the most, among those that cover n partitions of a ledger partition.
func bestOf(reports []*Report, mirror string, home int32, n int) (best Share) {
	for _, r := range reports {
		if s := r.Shares[mirror]; s.Homes[home] >= n && s.Mirrored > 0 && s.Stored.After(best.Stored) {
			best = s
		}
	}
	return best
}

func nameOf(p *ledger.Partition) string { return partkey.Of(p.Topic, p.Partition).String() }

// Add adds two figures. The sum is unknown if either is.
func Add[N int64 | float64](a, b N) N {
	if a < 0 || b < 0 {
		return -1
	}
	return a + b
}

// worst returns the greater of two figures. It is unknown if either is.
func worst(a, b float64) float64 {
	if a < 0 || b < 0 {
		return -1
	}
	return max(a, b)
}

// earliest is unknown if either time is, because the zero time comes before all others.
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
