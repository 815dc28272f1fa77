package virtual

import (
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// A mirrored partition ends where its source does, although the markers and aborted records there are not copied (H11).

// sourceEnd returns the end of a mirrored log's last record, and the end offset that the mirror has reached on the source. Both are -1
// if that is not known. It goes by the checkpoint, the ledger entry with the mirror's progress, even on the instance that mirrors the
// partition, because all instances and any later failover know that. hw is the broker's high watermark, and reached an offset up to
// which the caller has seen the log's records.
func sourceEnd(p *ledger.Partition, hw, reached int64) (lastRecord, end int64) {
	switch cp := p.Checkpoint; {
	case cp == nil || p.Record == nil:
		// No checkpoint tells how far the mirror has come.
	case cp.P > hw:
		// The checkpoint's end at the broker (P) is above the high watermark. A reader that was sent to the end would skip records.
	case p.Record.Shadow != nil || p.Log.Open().Kind != epoch.Mirrored:
		// The log that clients see doesn't follow the source now. A new copy (Shadow) is being built to replace it, or it has failed
		// over.
	case cp.V <= reached && cp.Stands(p.Record): // a new generation must not lower the end until its first checkpoint (H31)
		return cp.V, cp.Position
	case checkpointOf(p) != nil:
		return cp.V, positionOf(p.Log, cp)
	}
	return -1, -1
}

// behindLastRecord returns the end that lies ahead of a reader which has had all records, or -1.
func (p *fetchPart) behindLastRecord(hw int64) int64 {
	if last, end := sourceEnd(p.log, hw, p.offset); last <= p.offset && p.offset < end && p.offset >= p.log.Log.Open().VStart {
		return end
	}
	return -1
}

// overMarkers returns the batch that takes such a reader to the end. It is a marker, as on the source.
func (p *fetchPart) overMarkers(c *cursor, out pick, end int64) protocol.Batch {
	p.outcome = outAnswer
	c.advance(mark{p.offset, p.p, p.chain})
	c.advance(mark{end, out.next, out.chain})
	return protocol.MarkerBatch(end-1, p.log.Log.Chain.At(end-1))
}

// told returns the ends that the source may have told a wave's clients before their switch.
func (h *Handlers) told(x Exchange, p *ledger.Partition) wavenote.End {
	if f, ok := x.(Fronter); ok {
		return wavenote.Told(h.notes, f.Front(), p)
	}
	return wavenote.End{}
}
