package groups

import (
	"github.com/lockstep-kafka/lockstep/epoch"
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

// Part is a partition over the cycles: its bounds, looked up once in each,
// and where its log was cut between them.
type Part struct {
	Key
	id     int32 // the order of a group's entries
	gone   bool  // not this instance's any more
	bounds Bounds
	reason Reason     // why it has no bounds now; 0: it has
	cycle  int32      // of bounds and reason
	seen   *epoch.Log // of the newest look that had bounds
	end    int64      // and its position
	cuts   []groupCut
}

// Look takes in a partition's bounds.
func (p *Part) Look(b Bounds, why Reason, cycle int32) {
	p.reason, p.cycle = why, cycle
	if why != 0 {
		return
	}
	p.bounds = b
	at, upTo := cutSince(p.seen, b.Log, p.end, b.Rebuild), int64(-1)
	if p.seen == nil {
		at, upTo = nativeCutOf(b.Log)
	}
	if at >= 0 {
		p.cuts = append(p.cuts, groupCut{at, upTo, cycle})
		if len(p.cuts) > cutsKept {
			p.cuts[1].at, p.cuts[1].upTo = min(p.cuts[0].at, p.cuts[1].at), -1
			p.cuts = p.cuts[1:]
		}
	}
	p.seen, p.end = b.Log, b.Position
}

// Cut is the lowest cut that a group has not been looked at since, -1: none.
func (p *Part) Cut(looked int32, dst Offset) int64 {
	cut := int64(-1)
	for _, c := range p.cuts {
		if c.cycle > looked && (cut < 0 || c.at < cut) && (c.upTo < 0 || dst.At <= c.upTo) {
			cut = c.at
		}
	}
	return cut
}

// Final are those of a partition that is about to be STOPPED with this
// log.
func Final(l *epoch.Log) Bounds {
	end := max(l.Open().VStart, l.Start)
	return Bounds{Log: l, Start: l.Start, End: end, Position: end, Verified: -1, Exact: true}
}

// cutNow tells whether this cycle found a cut.
func (p *Part) cutNow() bool {
	return len(p.cuts) > 0 && p.cuts[len(p.cuts)-1].cycle == p.cycle
}

// Key names a partition.
type Key struct {
	Topic     string
	Partition int32
}
