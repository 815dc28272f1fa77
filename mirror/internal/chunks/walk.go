package chunks

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// ErrBareMirror means that the source is itself the destination of a Lockstep mirror, and is being read without its proxy (H18). This shows
// in the batch headers, which contain the offsets and epochs that a mirror stores in them.
var ErrBareMirror = errors.New("the source is itself a Lockstep mirror and is read without its proxy: " +
	"set source.bootstrap to the addresses of that proxy")

// Chunk is one piece of a Fetch response from the source, as the mirror processes it: either a batch to write to the destination, or a
// range of offsets to skip.
type Chunk struct {
	Batch protocol.Batch // the batch as the source sent it, or nil for a range to skip
	Base  int64          // the chunk covers the source offsets [Base, Next)
	Next  int64
	// Count is the number of offsets that the batch occupies in the destination broker's log. If the batch has holes, its records are
	// renumbered without them, so Count is less than Next-Base.
	Count int64
	Epoch int32
	// Stamp holds the source offset and epoch for the mirrored batch's header. Walk leaves Stamp.Gen unset, and the code that writes the
	// batch fills it in.
	Stamp       protocol.Stamp
	NeedsRecode bool  // the batch has holes or LogAppendTime, and needs Densify
	TxnOpen     bool  // for a skipped range: a source transaction is open at Next
	MaxTS       int64 // the batch's maximum timestamp, in milliseconds

	plain int // the size of Batch without compression, or 0 if no Merger has measured it
}

// Cursor is the mirror's read position in a source partition, with the leader epoch and the open transactions at that position. [Walk]
// carries it from one Fetch response to the next.
type Cursor struct {
	Position int64 // the next source offset to copy
	// Floor is the lowest source offset at which the next batch to append may begin. It is the end of the last batch that was mirrored or
	// queued, or the offset at which mirroring last began anew, if that is higher. Position can be above Floor, because it also advances
	// past skipped offsets.
	//
	// A batch that begins below Position is appended whole if it begins at or above Floor. Otherwise [Walk] ends with EndOverlap.
	Floor int64
	// HoleBase is the previous copied batch's base offset plus its number of records. The next batch's header stores its distance from
	// HoleBase, so that readers can detect a missing batch. Unlike Position, HoleBase doesn't advance past skipped offsets.
	HoleBase int64
	Epoch    int32 // the leader epoch of the last batch that was read, or -1
	Open     OpenTxns
	// Producers observes every batch before the mirror overwrites the producer fields in the batch's header. It may be nil.
	Producers *producers.Table
}

// EndReason is the reason why [Walk] stopped reading the batches of a Fetch response, such as a corrupt batch.
type EndReason uint8

// These are the values of EndReason. EndOfRecords means that Walk has read all complete batches.
const (
	EndOfRecords EndReason = iota
	// EndOverlap means that the batch at Base overlaps the mirrored log. A batch can only be appended whole, so the log must first be
	// truncated to Base (F8, M9).
	EndOverlap
	// EndNewerEpoch means that a batch's leader epoch is newer than the request's (UL-03). The batch is fetched again with newer metadata.
	EndNewerEpoch
	EndEpochFell // a batch's leader epoch is below the previous batch's, which no Kafka log allows
	// EndBareMirror means that the source is itself a Lockstep copy, and is being read directly from its brokers (H18). A batch still has
	// the header that a mirror wrote, whereas Lockstep's proxy would have restored the original offsets.
	EndBareMirror
	EndOldFormat   // the messages have format v0 or v1
	EndCorrupt     // the bytes are not a valid batch
	EndOffsetRange // an offset doesn't fit into the header of a mirrored batch
)

// WalkEnd is the result of [Walk]: at which offset, and why, it stopped reading the batches of a Fetch response. The zero value means that
// all complete batches were read.
type WalkEnd struct {
	Kind EndReason
	Base int64
	Err  error
}

// Walk reads the batch headers in one partition's READ_COMMITTED Fetch response, and calls emit for each batch in order. It doesn't change
// records. requestEpoch is the leader epoch in the Fetch request, or -1 to skip the check for newer epochs.
//
// Walk skips aborted batches and control batches, as a read_committed consumer does (Kafka's CompletedFetch). It also skips empty batches.
// Adjacent skipped batches with the same leader epoch are emitted as one chunk without a batch.
func Walk(
	st *Cursor,
	requestEpoch int32,
	records []byte,
	aborted []kmsg.FetchResponseTopicPartitionAbortedTransaction,
	emit func(Chunk),
) WalkEnd {
	ab := protocol.NewAbortedTxns(aborted)
	responseSize := len(records)
	var skip Chunk // the skipped range that is not yet emitted; Base is negative if there is none
	skip.Base = -1
	flush := func() {
		if skip.Base >= 0 {
			skip.TxnOpen = st.Open.MayBeOpen(skip.Next)
			emit(skip)
			skip.Base = -1
		}
	}
	for {
		b, rest, err := protocol.NextBatch(records)
		if err != nil {
			flush()
			switch {
			case errors.Is(err, io.EOF), errors.Is(err, protocol.ErrPartialBatch) && len(records) < responseSize:
				return WalkEnd{}
			case errors.Is(err, protocol.ErrPartialBatch): // Brokers always send the first batch whole (KIP-74).
				err = fmt.Errorf("%w, first in an answer of %d bytes", err, responseSize)
			case errors.Is(err, protocol.ErrMagic) && isOldMessage(records, st.Position):
				return WalkEnd{Kind: EndOldFormat, Base: st.Position, Err: err}
			}
			return WalkEnd{Kind: EndCorrupt, Base: st.Position, Err: err}
		}

		records = rest
		base := b.BaseOffset()
		next := b.NextOffset()
		e := b.PartitionLeaderEpoch()
		if e < 0 {
			e = max(st.Epoch, 0) // The batch was written before Kafka had leader epochs.
		}
		end := WalkEnd{Base: base}
		switch {
		case next <= st.Position:
			// The batch lies below the position, but may begin or end an aborted transaction.
			ab.Pass(b)
			continue
		case requestEpoch >= 0 && e > requestEpoch:
			end.Kind = EndNewerEpoch
		case b.ProducerID() < -1:
			// Only a Lockstep mirror writes such a producer id, and Lockstep's proxy never shows it. So the source is itself a copy, and is
			// being read directly from its brokers. Their offsets differ from those that clients see, and must not be mirrored (H18).
			end.Kind = EndBareMirror
			end.Err = ErrBareMirror
		case e < st.Epoch:
			end.Kind = EndEpochFell
			end.Err = fmt.Errorf("batch at offset %d has leader epoch %d, the one before it %d", base, e, st.Epoch)
		case base < 0 || next > epoch.MaxVirtualOffset:
			end.Kind = EndOffsetRange
			end.Err = fmt.Errorf("batch at offset %d is beyond the %d that Lockstep can mirror", base, epoch.MaxVirtualOffset)
		}
		if end.Kind != EndOfRecords {
			flush()
			return end
		}

		if st.Producers != nil {
			st.Producers.Observe(b)
		}
		if drop := ab.Pass(b); drop || b.IsControl() || b.NumRecords() == 0 {
			// An aborted batch, a marker or an empty batch is not copied, and only moves the position.
			if b.IsControl() {
				st.Open.end(b.ProducerID())
			}
			from := max(base, st.Position)
			if skip.Base >= 0 && skip.Epoch != e {
				flush()
			}
			if skip.Base < 0 {
				skip = Chunk{Base: from, Epoch: e}
			}
			skip.Next = next
			st.Position = next
			st.Epoch = e
			continue
		}

		if base < st.Position && base < st.Floor {
			// A batch can only be appended whole, and this one would repeat offsets that the log has already (F8).
			flush()
			return WalkEnd{Kind: EndOverlap, Base: base}
		}

		flush()
		c := Chunk{
			Batch: b, Base: base, Next: next, Epoch: e, MaxTS: b.MaxTimestamp(),
			Count: int64(b.LastOffsetDelta()) + 1,
			Stamp: protocol.Stamp{V: base, Epoch: e, Hole: holeField(base - st.HoleBase)},
		}
		if b.HasHoles() {
			c.Count = int64(b.NumRecords())
			c.NeedsRecode = true
			c.Stamp.Flags |= epoch.FlagRenumbered
		}
		if b.LogAppendTime() {
			c.NeedsRecode = true
			c.Stamp.Flags |= epoch.FlagLogAppend
		}
		if b.IsTransactional() {
			st.Open.begin(b.ProducerID())
		}
		if st.Open.MayBeOpen(next) {
			c.Stamp.Flags |= epoch.FlagOpen
		}

		st.Position = next
		st.Floor = next
		st.Epoch = e
		st.HoleBase = base + c.Count
		emit(c)
	}
}

// isOldMessage reports whether b is probably a message of format v0 or v1 at position, rather than garbage with such a magic byte. The
// message's offset may be above position, because a compressed message has the offset of its last inner message.
func isOldMessage(b []byte, position int64) bool {
	base := int64(binary.BigEndian.Uint64(b))
	return b[16] <= 1 && base >= position && base-position <= math.MaxInt32
}

// holeField encodes a hole of n offsets for the header of the mirrored batch that follows the hole.
func holeField(n int64) uint8 {
	if n >= int64(epoch.HoleMore) {
		return epoch.HoleMore
	}
	return uint8(max(n, 0))
}

// OpenTxns tracks whether any transaction of the source is open at the offset that the mirror has reached. Each mirrored batch stores this
// as a flag in its header, so a failover can find out whether the log ends inside a transaction (M11).
//
// When the mirror resumes, it may not know which transactions began below its position. It then sets Until to the source's high watermark,
// and assumes that a transaction is open up to that offset.
type OpenTxns struct {
	pids  map[int64]struct{}
	Until int64 // a batch that ends below this offset may be inside an unknown transaction
}

func (o *OpenTxns) begin(pid int64) {
	if o.pids == nil {
		o.pids = map[int64]struct{}{}
	}
	o.pids[pid] = struct{}{}
}

func (o *OpenTxns) end(pid int64) { delete(o.pids, pid) }

// Clear forgets the tracked open transactions, and reports whether there were any.
func (o *OpenTxns) Clear() bool {
	had := len(o.pids) > 0
	clear(o.pids)
	return had
}

// MayBeOpen reports whether a transaction may be open at the offset next.
func (o *OpenTxns) MayBeOpen(next int64) bool { return len(o.pids) > 0 || next < o.Until }
