package virtual

import (
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Clients see the source's end offset for a mirrored partition, even if the source's log ends in markers or aborted records, which are not
// copied (H11).

// sourceEnd returns two offsets of a mirrored log. lastRecord is the offset after the last record. end is the mirror's position on the
// source, which is higher if the log ends in a hole. Both are -1 if unknown. The caller passes the broker's high watermark, and the offset
// up to which it has seen the log's records.
//
// The result comes from the checkpoint, the ledger entry with the mirror's progress. The mirroring instance has newer values in memory.
// sourceEnd doesn't use those, because other instances and a later failover have only the checkpoint.
func sourceEnd(p *ledger.Partition, hw, reached int64) (lastRecord, end int64) {
	switch cp := p.Checkpoint; {
	case cp == nil || p.Record == nil:
		// The ledger has no entry with the mirror's progress.
	case cp.P > hw:
		// The mirror's progress in the ledger includes records above the high watermark, which consumers can't fetch yet. Moving a consumer
		// to that end would make it skip those records.
	case p.Record.Shadow != nil || p.Log.Open().Kind != epoch.Mirrored:
		// The log that clients see doesn't follow the source now. Either the mirror is building a new copy (Shadow) to replace it, or the
		// partition has failed over.
	case cp.V <= reached && cp.Stands(p.Record):
		// The mirror may have restarted its copying since this checkpoint, and stored no newer one yet. The checkpoint is still used, so
		// that the end offset that clients see doesn't fall (H31).
		return cp.V, cp.Position
	case checkpointOf(p) != nil:
		return cp.V, positionOf(p.Log, cp)
	}
	return -1, -1
}

// endAfterLastRecord returns the source's end offset if the source's log ends in a hole, and the consumer has received all records before
// that hole. It returns -1 otherwise, or if the consumer is already at the end.
func (p *fetchPart) endAfterLastRecord(hw int64) int64 {
	if last, end := sourceEnd(p.log, hw, p.offset); last <= p.offset && p.offset < end && p.offset >= p.log.Log.Open().VStart {
		return end
	}
	return -1
}

// endMarker makes up a transaction marker that moves a consumer past the hole at the end of the source's log. The consumer would get a
// marker at that offset on the source too, but markers are not copied.
func (p *fetchPart) endMarker(c *cursor, out batchSelection, end int64) protocol.Batch {
	p.outcome = outRespond
	c.advance(readPosition{p.offset, p.p, p.prevEnd})
	c.advance(readPosition{end, out.next, out.prevEnd})
	return protocol.MarkerBatch(end-1, p.log.Log.Chain.At(end-1))
}

// endsFromSource returns the end offsets that a partition had on the source when a wave's clients were switched. The clients may have seen
// those offsets, so the proxy must not show them a lower end. The result is zero if the ledger has no such offsets.
func (h *Handlers) endsFromSource(x Exchange, p *ledger.Partition) wavenote.End {
	if f, ok := x.(FrontNamer); ok {
		return wavenote.EndAtSwitch(h.notes, f.Front(), p)
	}
	return wavenote.End{}
}
