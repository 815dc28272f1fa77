// Package logread reads a partition's log from its leader, as the broker stores it: its ends (offsets.go), one answer
// to a Fetch (fetch.go), and the batches between two offsets (read.go).
//
// A broker is a [kconn.Conn] or a broker of a kgo client. The caller finds the leader, and decides when to try again.
package logread

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// AnyEpoch is the leader epoch that every leader accepts.
const AnyEpoch = -1

// Target names a partition and the leader epoch that its broker must have.
type Target struct {
	Topic     string
	TopicID   [16]byte // zero if the cluster has no topic ids; only a Fetch uses it
	Partition int32
	Epoch     int32
}

// setVersion gives req the highest version from lo to hi that the broker has. A kgo client chooses by itself.
func setVersion(broker kmsg.Requestor, req kmsg.Request, lo, hi int16) error {
	b, ok := broker.(interface {
		Version(key, lo, hi int16) (int16, error)
	})
	if !ok {
		return nil
	}
	v, err := b.Version(req.Key(), lo, hi)
	req.SetVersion(v)
	return err
}

// ErrBroken means that the log holds something other than a valid batch. Reading again doesn't help.
var ErrBroken = errors.New("not a record batch")

// Chunk is one step through a log.
type Chunk struct {
	// Records may begin below the offset asked for, and may end inside a batch.
	Records []byte
	Aborted []kmsg.FetchResponseTopicPartitionAbortedTransaction
	// Next is where to read on. It is always above the offset asked for.
	Next int64
	// End is the high watermark, or the last stable offset in a read of committed records.
	End int64
}

// Read returns the beginning of [from, to), where to is an offset that the log is known to have reached.
//
// A chunk without records proves that the cleaner has removed the rest of the range. A leader whose high watermark or
// last stable offset is below to, as it may be after an election, proves nothing with its empty answer. That ends in
// the retriable [kerr.OffsetNotAvailable].
func Read(ctx context.Context, broker kmsg.Requestor, q Query, from, to int64) (Chunk, error) {
	a, err := Fetch(ctx, broker, q, from)
	if err != nil {
		return Chunk{}, err
	}
	end := q.shownEnd(a)
	if len(a.RecordBatches) == 0 {
		if end < to {
			return Chunk{}, fmt.Errorf("the leader shows the log up to offset %d, not up to %d: %w", end, to, kerr.OffsetNotAvailable)
		}
		return Chunk{Next: to, End: end}, nil
	}
	c := Chunk{Records: a.RecordBatches, Aborted: a.AbortedTransactions, Next: from, End: end}
	for rest := c.Records; ; {
		var b protocol.Batch
		b, rest, err = protocol.NextBatch(rest)
		if err != nil {
			break
		}
		c.Next = max(c.Next, b.NextOffset())
	}
	switch {
	case c.Next > from: // a broken batch further on is the first of the next chunk
		return c, nil
	case errors.Is(err, protocol.ErrPartialBatch), errors.Is(err, io.EOF):
		return Chunk{}, fmt.Errorf("%w: no whole batch came for offset %d", kconn.ErrNonsense, from)
	}
	return Chunk{}, fmt.Errorf("%w: %w", ErrBroken, err)
}

// Each calls f once for each batch in [from, to), in order, until read or f returns an error. The first batch may begin
// below from. read is [Read] with the caller's way to find the leader and to try again. Only a read of committed records
// tells which batches are aborted.
func Each(from, to int64, read func(from int64) (Chunk, error), f func(b protocol.Batch, aborted bool) error) error {
	for from < to {
		c, err := read(from)
		if err != nil {
			return err
		}
		txns := protocol.NewAbortedTxns(c.Aborted)
		for rest := c.Records; from < c.Next; {
			var b protocol.Batch
			b, rest, err = protocol.NextBatch(rest)
			if err != nil || b.BaseOffset() >= to {
				break
			}
			aborted := txns.Pass(b)
			if b.NextOffset() <= from {
				continue
			}
			from = b.NextOffset() // before f, which may change the batch's bytes
			if err := f(b, aborted); err != nil {
				return err
			}
		}
		from = c.Next
	}
	return nil
}

// Header describes a physical batch for package epoch. VCount is 0 for a renumbered batch, because only its records
// tell it ([protocol.VirtualCount]).
func Header(b protocol.Batch) epoch.Batch {
	count := int64(b.LastOffsetDelta()) + 1
	h := epoch.Batch{P: b.BaseOffset(), Count: count, PEpoch: b.PartitionLeaderEpoch(), VCount: count, Control: b.IsControl()}
	if s, ok := b.ReadStamp(); ok {
		h.Stamped = true
		h.V = s.V
		h.Hole = s.Hole
		h.Flags = s.Flags
		h.Gen = s.Gen
		h.Epoch = s.Epoch
		if s.Flags&epoch.FlagRenumbered != 0 {
			h.VCount = 0
		}
	}
	return h
}
