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

// ErrBareMirror means that the source's batches carry Lockstep's stamps: the
// source is a mirror itself, and its proxy was bypassed (hazard H18).
var ErrBareMirror = errors.New("the source is itself a Lockstep mirror and is read without its proxy: " +
	"set source.bootstrap to the addresses of that proxy")

// Chunk is one source batch to write, or a range of source offsets to skip.
type Chunk struct {
	Batch protocol.Batch // as the source sent it; nil: only the position moves
	Base  int64          // source offsets [base, next)
	Next  int64
	Count int64 // offsets it takes on the destination (dense)
	Epoch int32
	Stamp protocol.Stamp // all but the generation
	Slow  bool           // it has holes or LogAppendTime, and needs Densify
	Open  bool           // for a skipped range: a source transaction is open at next
	MaxTS int64          // ms
}

// Cursor is the state that [Walk] carries from one answer to the next.
type Cursor struct {
	Position int64 // next source offset wanted
	// Floor is the end of the mirrored and queued batches, and at least the open span's virtual start. A batch that
	// begins below the position is appended whole, unless it also begins below Floor.
	Floor    int64
	ChainEnd int64 // from where the next hole counts
	Epoch    int32 // of the last batch seen, -1: none
	Open     OpenTxns
	// Producers is shown every batch before it is stamped; it may be nil.
	Producers *producers.Table
}

// StopKind says why a walk ended before the end of the records.
type StopKind uint8

// These are the reasons.
const (
	StopNone        StopKind = iota
	StopRebase               // the batch at Base overlaps the log and can only be appended whole, so the log must be cut to Base first (F8, M9)
	StopNewerEpoch           // a batch's leader epoch is newer than the request's (UL-03), so it is fetched again with newer metadata
	StopEpochFell            // leader epochs fall: not a Kafka log
	StopBareMirror           // a batch has a stamp, so the source is a mirror whose proxy was bypassed (H18)
	StopOldFormat            // magic 0 or 1
	StopCorrupt              // not a batch
	StopOffsetRange          // beyond what a stamp can hold
)

// Stop says where and why a walk ended. Its zero value means the end of the records.
type Stop struct {
	Kind StopKind
	Base int64
	Err  error
}

// Walk reads the batch headers of one partition's READ_COMMITTED answer, and calls emit for each batch in order.
// It doesn't change records. known is the request's leader epoch, or -1 for no check.
//
// It skips aborted and control batches, as a read_committed consumer does (Kafka's CompletedFetch), and empty ones.
// Adjacent skipped batches of one epoch are emitted as one chunk without a batch.
func Walk(st *Cursor, known int32, records []byte, aborted []kmsg.FetchResponseTopicPartitionAbortedTransaction, emit func(Chunk)) Stop {
	ab := protocol.NewAbortedTxns(aborted)
	answer := len(records)
	var skip Chunk // the range not yet emitted, unless its base is negative
	skip.Base = -1
	flush := func() {
		if skip.Base >= 0 {
			skip.Open = st.Open.Any(skip.Next)
			emit(skip)
			skip.Base = -1
		}
	}
	for {
		b, rest, err := protocol.NextBatch(records)
		if err != nil {
			flush()
			switch {
			case errors.Is(err, io.EOF), errors.Is(err, protocol.ErrPartialBatch) && len(records) < answer:
				return Stop{}
			case errors.Is(err, protocol.ErrPartialBatch): // brokers send the first one whole (KIP-74)
				err = fmt.Errorf("%w, first in an answer of %d bytes", err, answer)
			case errors.Is(err, protocol.ErrMagic) && isOldMessage(records, st.Position):
				return Stop{Kind: StopOldFormat, Base: st.Position, Err: err}
			}
			return Stop{Kind: StopCorrupt, Base: st.Position, Err: err}
		}

		records = rest
		base := b.BaseOffset()
		next := b.NextOffset()
		e := b.PartitionLeaderEpoch()
		if e < 0 {
			e = max(st.Epoch, 0) // written before brokers knew leader epochs
		}
		stop := Stop{Base: base}
		switch {
		case next <= st.Position:
			// The batch lies below the position, but may begin or end an aborted transaction.
			ab.Pass(b)
			continue
		case known >= 0 && e > known:
			stop.Kind = StopNewerEpoch
		case b.ProducerID() < -1:
			// Only a stamp makes such a producer id. The batch's offsets are then physical ones, and must not be mirrored (H18).
			stop.Kind = StopBareMirror
			stop.Err = ErrBareMirror
		case e < st.Epoch:
			stop.Kind = StopEpochFell
			stop.Err = fmt.Errorf("batch at offset %d has leader epoch %d, the one before it %d", base, e, st.Epoch)
		case base < 0 || next > epoch.MaxVirtualOffset:
			stop.Kind = StopOffsetRange
			stop.Err = fmt.Errorf("batch at offset %d is beyond the %d that Lockstep can mirror", base, epoch.MaxVirtualOffset)
		}
		if stop.Kind != StopNone {
			flush()
			return stop
		}

		if st.Producers != nil {
			st.Producers.Observe(b)
		}
		if drop := ab.Pass(b); drop || b.IsControl() || b.NumRecords() == 0 {
			// An aborted batch, a marker or an empty batch is not copied, and only moves the position.
			if b.IsControl() {
				st.Open.ended(b.ProducerID())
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
			return Stop{Kind: StopRebase, Base: base}
		}

		flush()
		c := Chunk{
			Batch: b, Base: base, Next: next, Epoch: e, MaxTS: b.MaxTimestamp(),
			Count: int64(b.LastOffsetDelta()) + 1,
			Stamp: protocol.Stamp{V: base, Epoch: e, Hole: hole(base - st.ChainEnd)},
		}
		if b.HasHoles() {
			c.Count = int64(b.NumRecords())
			c.Slow = true
			c.Stamp.Flags |= epoch.FlagRenumbered
		}
		if b.LogAppendTime() {
			c.Slow = true
			c.Stamp.Flags |= epoch.FlagLogAppend
		}
		if b.IsTransactional() {
			st.Open.begun(b.ProducerID())
		}
		if st.Open.Any(next) {
			c.Stamp.Flags |= epoch.FlagOpen
		}

		st.Position = next
		st.Floor = next
		st.Epoch = e
		st.ChainEnd = base + c.Count
		emit(c)
	}
}

// isOldMessage reports whether b is plausibly a message of format v0 or v1 at position, and not garbage with that magic
// byte. A compressed message carries the offset of its last inner message.
func isOldMessage(b []byte, position int64) bool {
	base := int64(binary.BigEndian.Uint64(b))
	return b[16] <= 1 && base >= position && base-position <= math.MaxInt32
}

// hole is a stamp's hole field for n skipped offsets.
func hole(n int64) uint8 {
	if n >= int64(epoch.HoleMore) {
		return epoch.HoleMore
	}
	return uint8(max(n, 0))
}

// OpenTxns tracks whether a source transaction is open at an offset, for the stamp's flag. A stop learns from that
// flag whether the log ends inside a transaction (M11). After a restart
// earlier transactions are unknown, so one is assumed to be open up to Until.
type OpenTxns struct {
	pids  map[int64]struct{}
	Until int64 // a batch that ends below it may be inside an unknown transaction
}

func (o *OpenTxns) begun(pid int64) {
	if o.pids == nil {
		o.pids = map[int64]struct{}{}
	}
	o.pids[pid] = struct{}{}
}

func (o *OpenTxns) ended(pid int64) { delete(o.pids, pid) }

// Clear forgets the transactions that were seen to begin, and reports whether there were any.
func (o *OpenTxns) Clear() bool {
	had := len(o.pids) > 0
	clear(o.pids)
	return had
}

// Any reports whether a transaction may be open at the offset next.
func (o *OpenTxns) Any(next int64) bool { return len(o.pids) > 0 || next < o.Until }
