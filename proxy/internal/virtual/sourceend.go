package virtual

import (
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Clients see the source's end offset for a mirrored partition, even if the source's log ends in markers or aborted records, which are not
// copied (H11).

// sourceEnd returns the end of a mirrored log's last record, and the offset that the mirror has reached on the source. Both are -1 if
// unknown. hw is the broker's high watermark, and reached is an offset up to which the caller has seen the log's records.
//
// The result comes from the checkpoint, the ledger entry with the mirror's progress. The mirroring instance has newer values in memory.
// sourceEnd doesn't use those, because other instances and a later failover have only the checkpoint.
func sourceEnd(p *ledger.Partition, hw, reached int64) (lastRecord, end int64) {
	switch cp := p.Checkpoint; {
	case cp == nil || p.Record == nil:
		// The ledger has no entry with the mirror's progress.
	case cp.P > hw:
		// The end that the ledger has for the copy (P) is above the broker's high watermark. A consumer that was advanced to that end would
		// skip records.
	case p.Record.Shadow != nil || p.Log.Open().Kind != epoch.Mirrored:
		// The log that clients see doesn't follow the source now. Either the mirror is building a new copy (Shadow) to replace it, or the
		// partition has failed over.
	case cp.V <= reached && cp.Stands(p.Record):
		// The mirror may have begun a new range of the log, for which the ledger has no progress yet. The end must not fall meanwhile
		// (H31).
		return cp.V, cp.Position
	case checkpointOf(p) != nil:
		return cp.V, positionOf(p.Log, cp)
	}
	return -1, -1
}

// endAfterLastRecord returns the source's end offset if the consumer has received all records but has not reached that offset. Otherwise it
// returns -1.
func (p *fetchPart) endAfterLastRecord(hw int64) int64 {
	if last, end := sourceEnd(p.log, hw, p.offset); last <= p.offset && p.offset < end && p.offset >= p.log.Log.Open().VStart {
		return end
	}
	return -1
}

// endMarker returns a transaction marker that advances a consumer from the last record to the source's end offset. The source's log also
// ends in a marker.
func (p *fetchPart) endMarker(c *cursor, out batchSelection, end int64) protocol.Batch {
	p.outcome = outRespond
	c.advance(readPosition{p.offset, p.p, p.prevEnd})
	c.advance(readPosition{end, out.next, out.prevEnd})
	return protocol.MarkerBatch(end-1, p.log.Log.Chain.At(end-1))
}

// endsFromSource returns the end offsets that the source may have reported to a wave's clients before their switch.
func (h *Handlers) endsFromSource(x Exchange, p *ledger.Partition) wavenote.End {
	if f, ok := x.(FrontNamer); ok {
		return wavenote.EndAtSwitch(h.notes, f.Front(), p)
	}
	return wavenote.End{}
}
