package virtual

import (
	"bytes"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// fitToBudget drops the batches that don't fit into the client's response.
//
// If a source batch has gaps between its offsets, the mirror stores it with consecutive offsets (renumbered). Such a batch must be decoded
// back to the original before its size is known. So must a batch that is too large for the client ([fetchPart.mustSplit]). A worker
// goroutine does that. It gets copies of the batches, because the response's buffer may be released before it finishes.
func (f *fetch) fitToBudget(p *fetchPart, out *batchSelection, done func()) {
	room := f.budgetFor(p)
	p.batchLimit = f.batchLimit()
	slow := false
	for i := range out.batches {
		if s := &out.batches[i]; p.mustDecode(s) {
			s.recoded = bytes.Clone(s.batch)
			slow = true
		}
	}
	if !slow {
		_ = p.takeBatches(nil, out, room) // takeBatches can fail only when it restores a re-encoded batch, and there is none.
		done()
		return
	}
	var err error
	f.h.work.offload(f.x, func() { err = p.takeBatches(protocol.NewRecoder(protocol.DefaultMaxOut), out, room) }, func() {
		if err != nil { // the client gets only the batches before the one that failed
			f.x.Log().Error("a renumbered batch can't be put back", "topic", p.partKey.Topic, "partition", p.partKey.Partition, "err", err)
			out.prevEnd = -1
			out.blocked = true
		}
		done()
	})
}

func (p *fetchPart) mustDecode(s *selectedBatch) bool {
	if !s.head.Stamped || p.inJump {
		return false // The client gets the batch as the broker has it.
	}
	return s.head.Flags&epoch.FlagRenumbered != 0 || p.mustSplit(s.batch)
}

// takeBatches keeps as many of the batches in out as fit into room, the bytes left in the response. If the mirror has re-encoded a batch,
// takeBatches first decodes it back to the batch that the source has.
func (p *fetchPart) takeBatches(r *protocol.Recoder, out *batchSelection, room byteBudget) (err error) {
	for i := range out.batches {
		s := &out.batches[i]
		var whole bool
		if s.recoded == nil {
			whole = room.take(s.to - s.from)
		} else {
			whole, err = p.restore(r, s, &room)
			if err != nil {
				s.recoded = nil
			}
		}
		if !whole {
			out.stopAt(i, s.recoded != nil)
			return err
		}
	}
	return nil
}

// restore decodes a batch that the mirror has re-encoded, and so recovers the source's original batch or batches. It keeps as many of them
// as fit into room, the bytes left in the response. It reports whether all records from the client's offset onwards did fit.
func (p *fetchPart) restore(r *protocol.Recoder, s *selectedBatch, room *byteBudget) (whole bool, _ error) {
	stored := s.recoded
	s.recoded = nil
	if !room.fits(protocol.BatchHeaderSize) {
		return false, nil
	}
	b, merged, err := logread.Restore(r, stored, s.at.V, s.at.Epoch)
	if err != nil {
		return false, err
	}
	b = p.extendEmptied(b, s.at)
	s.at.VEnd = b.NextOffset()
	if s.at.VEnd <= p.offset {
		return true, nil
	}
	add := func(one protocol.Batch) bool {
		whole = room.take(len(one))
		if whole {
			s.recoded = append(s.recoded, one...)
			s.at.VEnd = one.NextOffset()
		}
		return whole
	}
	switch {
	case merged:
		err = r.EachAppendTime(b, p.offset, add)
	case p.mustSplit(b):
		err = r.Parts(b, p.offset, p.batchLimit, add)
	default:
		add(b)
	}
	return whole && err == nil, err
}

// extendEmptied repairs the end offset of the log's last visible batch. A batch that the mirror has re-encoded keeps its source offsets in
// its records. So if the log cleaner removes all its records, the batch's true end is lost. extendEmptied then returns an empty batch that
// extends to the log's end in the ledger, so that consumers can reach that end. It returns any other batch unchanged.
func (p *fetchPart) extendEmptied(b protocol.Batch, at epoch.Placed) protocol.Batch {
	if b.NumRecords() > 0 {
		return b
	}
	if known := endBelow(p.log, maxOffset); known.ok && known.p == at.PEnd && known.v > b.NextOffset() {
		return protocol.HoleBatch(at.V, known.v, at.Epoch)
	}
	return b
}
