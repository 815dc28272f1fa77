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
	// upTo is where the log had ended before the truncation. It is known only for a truncation that was found from the ledger alone, and is
	// -1 otherwise.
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
	// ownershipSeq changes whenever this instance takes the partition over. All of the state in this struct was read under the same value.
	// While a sync cycle waits for an unreachable source, the partition can move to another instance and back. That cycle must not
	// overwrite the newer offsets that the other instance has copied in the meantime.
	ownershipSeq int64
	bounds       Bounds
	reason       Reason // why the partition's groups are not synced now, or 0
	since        int64  // when reason was set, in Unix seconds

	cycle        int32 // the sync cycle of the newest Update
	beganCycle   int32 // the sync cycle since which the source's commits have been read
	changedCycle int32 // the sync cycle in which bounds last changed

	lastLog      *epoch.Log // the log at the newest Update during which the partition was mirrored
	lastPosition int64      // the next offset to mirror, at the time of lastLog
	truncations  []truncation
	refill       Refill // the Refill in the newest bounds, kept so that it is not applied again to a later truncation

	// the source's newest log start offset that waits for other partitions to catch up (at the commit barrier), or 0
	blockedStart int64

	copies       *groupreport.Copies // the ledger's list of the groups whose offsets Lockstep has copied, or nil
	copiesLoaded bool                // the ledger's list has been read, and the offsets in it have been marked as copied by Lockstep
	// hadCopies is set if either cluster's ledger had a list of copied offsets when the lists were loaded. A new list must then be written
	// even if it is empty.
	hadCopies     bool
	copiesUnsaved bool // the ledger's list of copied offsets may be out of date

	lastSyncDone bool // the failover's last sync is done, so the source's commits are ignored
	mirroredBack bool // At the last check, the source was mirroring this partition from the destination. See [offsetEntry.isEcho].
	report       *report
	handledSeq   int64 // Seq of the newest operator's request that was handled
}

// failedOver reports whether the partition is STOPPED, so that clients can write to it.
func (p *Partition) failedOver() bool {
	return p.lastSyncDone && p.reason == Stopped && p.bounds.FailedOver
}

// Update stores a partition's bounds, which say where its log starts and ends, and remembers any truncation since the last call. why is 0
// if the partition's groups can be synced now. cycle is the number of the sync loop's current iteration.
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
		// This is the first call, or the log shows no truncation (at < 0) since before the failover. A failback may nevertheless have
		// truncated records that clients wrote to the destination. Groups with an offset above that truncation would skip records.
		// failbackTruncation finds such a truncation from the ledger's description of the log.
		at, upTo = failbackTruncation(b.Log)
	}
	if resumed {
		p.lastSyncDone = false
		p.beganCycle = cycle
		p.copiesLoaded = false
		// The report may contain the outcome of a `lockstep groups sync` that was never stored. So that request counts as unhandled again.
		p.report = nil
		p.handledSeq = 0
	}

	inRefill := b.Refill.From <= at && at < b.Refill.To
	if at >= 0 && b.Refill != p.refill && inRefill {
		// Refill is the range of records that a failback has truncated although both clusters have them. These records are mirrored again
		// at the same offsets, so only the groups beyond that range are rewound (R7). If the same Refill was seen before (p.refill), it
		// belongs to an earlier truncation and is ignored.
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

// LowestTruncation returns the offset of the lowest truncation that can affect dst, or -1. dst is a group's offset on the destination.
// comparedCycle is the sync cycle in which dst was last compared with the log, and only later truncations count.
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

// FailedOverBounds returns the bounds of a STOPPED partition. end is the source offset at which mirroring ended.
func FailedOverBounds(l *epoch.Log, end int64) Bounds {
	end = max(end, l.Start)
	return Bounds{Log: l, Start: l.Start, End: end, Position: end, Verified: -1, FailedOver: true}
}

// justTruncated reports whether the current sync cycle has found a truncation of the partition.
func (p *Partition) justTruncated() bool {
	return len(p.truncations) > 0 && p.truncations[len(p.truncations)-1].cycle == p.cycle
}
