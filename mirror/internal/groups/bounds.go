package groups

import (
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
)

// groupCut is a cut of a partition's log, and the cycle that found it. One that
// is known from the ledger alone says up to where the log had reached.
type groupCut struct {
	at    int64
	upTo  int64 // -1: not known
	cycle int32
}

// cutsKept bounds what is remembered of a partition's cuts; older ones become
// one, at the lowest offset of them.
const cutsKept = 16

// Part is a partition over the cycles: its newest bounds, and where its log was
// cut between them.
type Part struct {
	partkey.Key
	member *active.Member[*Part]
	id     int32 // orders a group's entries
	gone   bool  // another instance owns it now, or has in between
	// All that is known of the partition was read in this tenure. A cycle that waits for a lost source can outlast the loss and
	// the return of a partition, and must not set its groups back behind what the other owner has carried over meanwhile.
	tenure int64
	bounds Bounds
	reason Reason // why it is not synced now, or 0
	since  int64  // when reason was set, in Unix seconds

	cycle int32 // of the newest look
	began int32 // the cycle from which the source's commits have been followed
	moved int32 // the cycle in which the bounds last changed

	seen   *epoch.Log // of the newest look while it was mirrored
	end    int64      // the position then
	cuts   []groupCut
	refill Refill // the newest one that was applied to a cut

	heldStart int64 // the newest log start that waits at the gate, or 0

	copies   *groupreport.Copies // as the ledger has it, or nil
	recalled bool                // the entries have taken that up
	inherits bool                // a note named groups then, so even an empty one has to replace it
	unsaved  bool                // they may differ from it

	stopped  bool // the last sync is done, so the source's commits no longer count
	echoes   bool // the source mirrored it from here when that was last asked: see [entry.echo]
	report   *report
	answered int64 // Seq of the newest request that was answered
}

// local reports whether the partition is STOPPED and takes local writes.
func (p *Part) local() bool { return p.stopped && p.reason == Stopped && p.bounds.Local }

// Look takes in a partition's bounds, which say where its log starts and ends, and notes any cut since the last call. why is 0 if
// its groups can be synced now. A cycle is one turn of the loop that syncs the groups.
func (p *Part) Look(b Bounds, why Reason, cycle int32) {
	p.unsettle()
	p.reason = why
	p.cycle = cycle
	if b.Local {
		p.bounds = b
		p.stopped = true
	}
	if why != 0 {
		p.heldStart = 0
		return
	}
	if b != p.bounds {
		p.bounds = b
		p.moved = cycle
	}

	at := cutSince(p.seen, b.Log, p.end, b.Rebuild)
	upTo := int64(-1)
	// Exact bounds are the final ones of a failover. Any others show that a partition which was failed over is mirrored again.
	resumed := p.stopped && !b.Exact
	if p.seen == nil || (at < 0 && resumed) {
		// This is the first call, or the log shows no cut (at < 0) since before the failover. A failback may have cut what clients
		// wrote here all the same, and groups above that cut would skip records. nativeCutOf finds it in the ledger.
		at, upTo = nativeCutOf(b.Log)
	}
	if resumed {
		p.stopped = false
		p.began = cycle
		p.recalled = false
		// The report may have responded to a `lockstep groups sync` without being stored, so that request counts as open again.
		p.report = nil
		p.answered = 0
	}

	inRefill := b.Refill.From <= at && at < b.Refill.To
	if at >= 0 && b.Refill != p.refill && inRefill {
		// Refill holds the records that a failback has cut although both clusters have them. They are mirrored again at the same
		// offsets, so only the groups beyond them are set back (R7). A Refill that was seen before (p.refill) belongs to an earlier cut.
		at = b.Refill.To
	}
	p.refill = b.Refill

	if at >= 0 {
		p.cuts = append(p.cuts, groupCut{at, upTo, cycle})
		if len(p.cuts) > cutsKept {
			p.cuts[1].at = min(p.cuts[0].at, p.cuts[1].at)
			p.cuts[1].upTo = -1
			p.cuts = p.cuts[1:]
		}
	}
	p.seen = b.Log
	p.end = b.Position
}

// Cut returns the lowest cut that can affect dst, a group's offset on the destination, or -1. looked is the cycle in which dst was last
// compared with the log.
func (p *Part) Cut(looked int32, dst Offset) int64 {
	cut := int64(-1)
	for _, c := range p.cuts {
		switch {
		case c.cycle <= looked:
			// The offset has been compared with the log since this cut.
		case cut >= 0 && c.at >= cut:
			// A cut that is at least as low has been found already.
		case c.upTo >= 0 && dst.At > c.upTo:
			// The log had not reached the offset before this cut, so the commit is not about the records that were cut.
		default:
			cut = c.at
		}
	}
	return cut
}

// Final returns the bounds of a partition that is about to be STOPPED with this
// log.
func Final(l *epoch.Log) Bounds {
	end := max(l.Open().VStart, l.Start)
	return Bounds{Log: l, Start: l.Start, End: end, Position: end, Verified: -1, Exact: true}
}

// Local returns the bounds of a partition that was STOPPED at the source offset end.
func Local(l *epoch.Log, end int64) Bounds {
	end = max(end, l.Start)
	return Bounds{Log: l, Start: l.Start, End: end, Position: end, Verified: -1, Local: true}
}

// cutNow reports whether this cycle found a cut.
func (p *Part) cutNow() bool {
	return len(p.cuts) > 0 && p.cuts[len(p.cuts)-1].cycle == p.cycle
}
