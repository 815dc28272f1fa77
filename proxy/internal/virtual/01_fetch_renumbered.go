package virtual

import (
	"bytes"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// fit cuts a pick down to the room in the answer. The size of a renumbered batch is known only once it is restored, which a
// worker does. That works on copies, because the answer's buffer may be gone before it is done.
func (f *fetch) fit(p *fetchPart, out *pick, done func()) {
	room := f.roomFor(p)
	slow := false
	for i := range out.batches {
		if s := &out.batches[i]; s.head.Flags&epoch.FlagRenumbered != 0 && s.head.Stamped && !p.inJump {
			s.slow = bytes.Clone(s.batch)
			slow = true
		}
	}
	if !slow {
		_ = p.fill(nil, out, room) // only restoring can fail
		done()
		return
	}
	var err error
	f.h.work.offload(f.x, func() { err = p.fill(protocol.NewRecoder(protocol.DefaultMaxOut), out, room) }, func() {
		if err != nil { // the client gets only the batches before the one that failed
			f.x.Log().Error("a renumbered batch can't be put back", "topic", p.partKey.Topic, "partition", p.partKey.Partition, "err", err)
			out.chain = -1
			out.held = true
		}
		done()
	})
}

// fill counts the picked batches, and restores those that fit has copied, until the room is used up.
func (p *fetchPart) fill(r *protocol.Recoder, out *pick, room room) (err error) {
	for i := range out.batches {
		s := &out.batches[i]
		var whole bool
		if s.slow == nil {
			whole = room.take(s.to - s.from)
		} else {
			whole, err = p.restore(r, s, &room)
			if err != nil {
				s.slow = nil
			}
		}
		if !whole {
			out.stopAt(i, s.slow != nil)
			return err
		}
	}
	return nil
}

// restore replaces the copy of a renumbered batch by what the client gets of it, and reports whether the rest of it had room.
func (p *fetchPart) restore(r *protocol.Recoder, s *shown, room *room) (whole bool, _ error) {
	stored := s.slow
	s.slow = nil
	if !room.fits(protocol.BatchHeaderSize) {
		return false, nil
	}
	b, merged, err := logread.Restore(r, stored, s.at.V, s.at.Epoch)
	if err != nil {
		return false, err
	}
	b = p.stretched(b, s.at)
	s.at.VEnd = b.NextOffset()
	if s.at.VEnd <= p.offset {
		return true, nil
	}
	add := func(one protocol.Batch) bool {
		whole = room.take(len(one))
		if whole {
			s.slow = append(s.slow, one...)
			s.at.VEnd = one.NextOffset()
		}
		return whole
	}
	if !merged {
		return add(b), nil
	}
	err = r.EachAppendTime(b, p.offset, add)
	return whole && err == nil, err
}

// stretched returns b, unless the cleaner has emptied it and it is the last live
// batch. Such a batch has lost its true end with its records, while the ledger
// still names that end as the log's. Readers must be able to get there.
func (p *fetchPart) stretched(b protocol.Batch, at epoch.Placed) protocol.Batch {
	if b.NumRecords() > 0 {
		return b
	}
	if known := endBelow(p.log, maxOffset); known.ok && known.p == at.PEnd && known.v > b.NextOffset() {
		return protocol.HoleBatch(at.V, known.v, at.Epoch)
	}
	return b
}
