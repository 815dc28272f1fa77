package groups

import (
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
)

// truncation describes one truncation of a partition's copy: the offset from which records were hidden, and when the sync of group offsets
// noticed that. It is kept to find the groups that have committed beyond the truncation, and so would skip records.
type truncation struct {
	at int64
	// upTo is the log's end offset before the truncation. Only failbackTruncation computes it. For a truncation that was found by comparing
	// two versions of the log, upTo is -1.
	upTo  int64
	cycle int32
}

// maxTruncations is how many truncations are remembered for each partition. Older truncations are merged into one, which has the lowest of
// their offsets.
const maxTruncations = 16

// Partition is the state that the sync of group offsets keeps for one partition that this instance mirrors. It holds the newest start and
// end of the partition's copy and its recent truncations, against which committed offsets are checked.
type Partition struct {
	partkey.Key
	activeSlot *active.Entry[*Partition]
	id         int32 // the sort key of a group's entries
	dropped    bool  // another instance mirrors the partition now, or has mirrored it in the meantime
	// ownershipSeq identifies the period in which this instance mirrors the partition. Each takeover begins a new period, and this struct
	// is valid for only one period.
	//
	// The value is checked before each commit. While a sync cycle waits for an unreachable source, the partition can move to another
	// instance and back. The cycle must not then overwrite the newer offsets that the other instance has copied.
	ownershipSeq int64
	bounds       Bounds
	reason       Reason // why the partition's groups are not synced now, or 0
	since        int64  // when reason was set, in Unix seconds

	cycle        int32 // the sync cycle of the newest Update
	beganCycle   int32 // the sync cycle in which this instance began, or resumed, syncing the partition's group offsets
	changedCycle int32 // the sync cycle in which bounds last changed

	// lastLog is the description of the partition's copy, as last seen while the partition was mirrored. Comparing it with the current
	// description reveals truncations.
	lastLog      *epoch.Log
	lastPosition int64 // the next offset to mirror, at the time of lastLog
	truncations  []truncation
	// refill is the last seen range of records that a failback has truncated and will mirror again. It is kept to tell a new range from a
	// range that was handled already.
	refill Refill

	// blockedStart is the source's new log start offset while it may not be applied to the copy yet, or 0. An application may have deleted
	// its input after writing its output, so the output must be mirrored first.
	blockedStart int64

	copies       *groupreport.Copies // the ledger's list of the groups whose offsets Lockstep has copied, or nil
	copiesLoaded bool                // the ledger's list has been read, and the offsets in it have been marked as copied by Lockstep
	// hadCopies is set if either cluster's ledger already had a list of the groups whose offsets Lockstep has copied. That old list must be
	// superseded, so the new list is written even if it is empty.
	hadCopies     bool
	copiesUnsaved bool // the ledger's list of copied offsets may be out of date

	lastSyncDone bool // the failover's last sync is done, so the source's commits are ignored
	mirroredBack bool // At the last check, the source was mirroring this partition from the destination. See [offsetEntry.isEcho].
	report       *report
	handledSeq   int64 // the sequence number of the last `lockstep groups sync` request that was handled
}

// failedOver reports whether the partition is STOPPED, so that clients can write to it.
func (p *Partition) failedOver() bool {
	return p.lastSyncDone && p.reason == Stopped && p.bounds.FailedOver
}

// isReplacedBy reports whether b describes the copy of another topic with the partition's name.
func (p *Partition) isReplacedBy(b Bounds) bool {
	var unknown [16]byte
	return p.bounds.TopicID != unknown && b.TopicID != unknown && p.bounds.TopicID != b.TopicID
}

// Update sets the current start and end of the partition's copy, and remembers any truncation since the last call. The parameter why is the
// reason that the partition's groups can't be synced now, or 0 if they can. The parameter cycle is the number of the sync loop's current
// iteration.
func (p *Partition) Update(b Bounds, why Reason, cycle int32) {
	p.markActive()
	p.reason = why
	p.cycle = cycle
	if b.FailedOver {
		p.bounds = b
		p.lastSyncDone = true
	}
	if why != 0 {
		p.blockedStart = 0
		return
	}
	if b != p.bounds {
		p.bounds = b
		p.changedCycle = cycle
	}

	at := truncatedSince(p.lastLog, b.Log, p.lastPosition, b.Rebuild)
	upTo := int64(-1)
	// Only a failover passes bounds with Final set. So any other bounds show that a failed-over partition is being mirrored again.
	resumed := p.lastSyncDone && !b.Final
	if p.lastLog == nil || (at < 0 && resumed) {
		// Comparing two versions of the log can miss a failback's truncation. At the first call, there is no older version. After a
		// failover, the older version ends before the records that clients then wrote, and a failback may have truncated those. Groups with
		// an offset above the truncation would skip records, so it is looked up in the ledger's description of the log.
		at, upTo = failbackTruncation(b.Log)
	}
	if resumed {
		p.lastSyncDone = false
		p.beganCycle = cycle
		p.copiesLoaded = false
		// p.report is discarded. It may hold the result of a `lockstep groups sync` request, and that result may not be in the ledger yet.
		// So the request must be handled again.
		p.report = nil
		p.handledSeq = 0
	}

	inRefill := b.Refill.From <= at && at < b.Refill.To
	if at >= 0 && b.Refill != p.refill && inRefill {
		// To remove a whole transaction, a failback may also truncate records that both clusters have (R7). Those records, b.Refill, are
		// mirrored again at the same offsets. So only group offsets beyond that range have to be lowered. If the same range was seen before
		// (p.refill), it belongs to an earlier truncation and is ignored.
		at = b.Refill.To
	}
	p.refill = b.Refill

	if at >= 0 {
		p.truncations = append(p.truncations, truncation{at, upTo, cycle})
		if len(p.truncations) > maxTruncations {
			p.truncations[1].at = min(p.truncations[0].at, p.truncations[1].at)
			p.truncations[1].upTo = -1
			p.truncations = p.truncations[1:]
		}
	}
	p.lastLog = b.Log
	p.lastPosition = b.Position
}

// LowestTruncation returns the lowest offset at which the partition's copy was truncated since the sync cycle comparedCycle, or -1. The
// caller uses it to check whether a group's commit on the destination, dst, refers to truncated records. A truncation is ignored if the log
// is known to have ended below that commit beforehand.
func (p *Partition) LowestTruncation(comparedCycle int32, dst Offset) int64 {
	lowest := int64(-1)
	for _, c := range p.truncations {
		switch {
		case c.cycle <= comparedCycle:
			// The offset has been compared with the log since this truncation.
		case lowest >= 0 && c.at >= lowest:
			// A truncation that is at least as low has been found already.
		case c.upTo >= 0 && dst.At > c.upTo:
			// Before this truncation, the log ended below the group's offset. So the commit doesn't refer to the truncated records.
		default:
			lowest = c.at
		}
	}
	return lowest
}

// FinalBounds returns the bounds of a partition whose failover is about to complete with the log l.
func FinalBounds(l *epoch.Log) Bounds {
	end := max(l.Open().VStart, l.Start)
	return Bounds{Log: l, Start: l.Start, End: end, Position: end, Verified: -1, Final: true}
}

// FailedOverBounds returns the start and end of a STOPPED partition's copy, against which group offsets are checked. end is the source
// offset at which mirroring ended.
func FailedOverBounds(l *epoch.Log, end int64) Bounds {
	end = max(end, l.Start)
	return Bounds{Log: l, Start: l.Start, End: end, Position: end, Verified: -1, FailedOver: true}
}

// justTruncated reports whether the current sync cycle has found a truncation of the partition.
func (p *Partition) justTruncated() bool {
	return len(p.truncations) > 0 && p.truncations[len(p.truncations)-1].cycle == p.cycle
}
