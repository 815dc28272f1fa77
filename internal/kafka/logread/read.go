// Package logread reads a partition's log from its leader, as the broker stores it. It reads the log's start and end offsets (offsets.go),
// one Fetch response (fetch.go), or the batches between two offsets (read.go).
//
// A broker parameter is a [kconn.Conn], or a broker of a kgo client. The caller finds the leader, and decides when to retry.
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

// Target identifies the partition for a Fetch or ListOffsets request, with the leader epoch that the broker must have to accept the
// request.
type Target struct {
	Topic     string
	TopicID   [16]byte // zero if the cluster has no topic ids; used only in Fetch requests
	Partition int32
	Epoch     int32
}

// setVersion sets req to the highest version between lo and hi that the broker supports. It does nothing for a kgo client, which chooses
// the version itself.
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

// Chunk is the result of one [Read] of a partition's log: the fetched record batches, and the offset at which to continue.
type Chunk struct {
	// Records may begin below the requested offset, and may end inside a batch.
	Records []byte
	Aborted []kmsg.FetchResponseTopicPartitionAbortedTransaction
	// Next is the offset for the next read. It is always above the requested offset.
	Next int64
	// End is the high watermark, or the last stable offset in a read of committed records.
	End int64
}

// Read returns the first batches in the offset range [from, to). The caller must know that the log has reached the end of that range.
//
// If the broker sends no records, there are two cases:
//
//   - The high watermark (with READ_COMMITTED, the last stable offset) has reached the range's end. The log cleaner has then removed the
//     rest of the range, and Read returns a chunk without records.
//   - That offset is still below the range's end, as it can be after a leader election. Records may yet appear, so Read returns the
//     retriable [kerr.OffsetNotAvailable].
func Read(ctx context.Context, broker kmsg.Requestor, q Query, from, to int64) (Chunk, error) {
	a, err := Fetch(ctx, broker, q, from)
	if err != nil {
		return Chunk{}, err
	}
	end := q.readableEnd(a)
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
	case c.Next > from: // if a later batch is broken, the next Read begins with that batch
		return c, nil
	case errors.Is(err, protocol.ErrPartialBatch), errors.Is(err, io.EOF):
		return Chunk{}, fmt.Errorf("%w: no whole batch came for offset %d", kconn.ErrBadResponse, from)
	}
	return Chunk{}, fmt.Errorf("%w: %w", ErrBroken, err)
}

// Each calls f once for each batch in the offset range [from, to), in order. The first batch may begin below the range. f also gets a flag
// for batches of aborted transactions, which is meaningful only with READ_COMMITTED.
//
// Each gets the batches from the callback `read`, which should find the leader, call [Read], and retry as needed. An error from either
// callback ends the iteration.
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
			from = b.NextOffset() // read the offset before calling f, which may change the batch's bytes
			if err := f(b, aborted); err != nil {
				return err
			}
		}
		from = c.Next
	}
	return nil
}

// Header converts the header of a stored batch into an [epoch.Batch]. The result's VCount is the number of the source's offsets that the
// batch covers.
//
// If a source batch had gaps between its offsets, the mirror has renumbered its records consecutively. The header then doesn't show how
// many offsets the batch covers, so VCount is 0. [protocol.VirtualCount] computes the count from the records.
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
