package detach

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// errDisturbed means that one try of `detach --rewrite` has failed to append a partition's visible records to the partition again. The
// appended records stay hidden, and the next try deletes them together with the original records.
var errDisturbed = errors.New("the copy was disturbed")

// copier rewrites one partition for a detach. It appends a copy of the log's visible, committed records to the end of the same log, so that
// the old log with its hidden records can be deleted.
type copier struct {
	*log
	recoder *protocol.Recoder
	span    epoch.Span // the range of the log that holds the copy; PEnd grows with each batch
	epochs  epoch.Chain
	v       int64        // the end of the copy, as an offset that clients see
	read    recordDigest // digest of the records that were read

	limit     int              // max.message.bytes
	compacted bool             // the topic is compacted before and after the rewrite
	gathered  []protocol.Batch // consecutive batches that will be merged into one
	size      int              // total size of the gathered batches
	// stamp holds the fields that will be encoded in the headers of the gathered batches, except for the offsets.
	stamp protocol.Stamp

	first *firstTry
	// earlier holds the broker's offsets at which failed tries of the rewrite began to append their duplicates. If retention or compaction
	// has removed original records since, these duplicates are read instead.
	earlier []int64
	// expected is the checksum of the records below first.End, computed before this try begins to copy. If the copying reads different
	// records, the brokers have removed some meanwhile.
	expected recordDigest
}

func (l *log) newCopier(job rewriteJob) (c *copier, err error) {
	c = &copier{log: l, recoder: protocol.NewRecoder(protocol.DefaultMaxOut), epochs: l.Log.Chain}
	_, c.compacted = job.original["cleanup.policy"]
	c.limit, err = strconv.Atoi(job.conf.get("max.message.bytes"))
	if err != nil {
		return nil, fmt.Errorf("max.message.bytes of topic %s: %w", c.Topic, err)
	}
	// Each batch that the copier appends carries a number, its generation, which the ledger uses to select the visible batches. Reuse the
	// log's current number, because the ledger's notes on producer state refer to it. That is safe even if an older write with this number
	// arrives late. Each appended batch must land exactly at the expected offset, so such a write can't become visible.
	c.span = epoch.Span{Kind: epoch.Mirrored, Gen: l.Log.LastGen, VStart: -1, PStart: l.end, PEnd: l.end, PEpoch: l.leader.LeaderEpoch}
	if first := l.Log.Spans[0]; l.start <= first.PStart {
		c.setStart(first.VStart)
	}
	return c, nil
}

// smallSegment is the least segment.bytes that Kafka 4 accepts.
const smallSegment = 1 << 20

// pad writes hidden records with very old timestamps, until the brokers must have begun a new segment. A rewrite then appends the
// partition's visible records again, and deletes the originals. The padding keeps the originals and their duplicates in different segments.
//
// A segment keeps its highest timestamp even after its records are deleted. A look-up by time searches only the first segment whose highest
// timestamp is late enough (UnifiedLog.searchOffsetInLocalLog). So it could choose a shared segment because of a deleted original, and find
// nothing there. Retention would also stop at that segment.
func (c *copier) pad(ctx context.Context) error {
	noise := make([]byte, min(c.limit, smallSegment)*2/3+1)
	_, _ = rand.Read(noise) // random bytes, so that compression at the broker can't shrink the padding
	err := c.withAppender(ctx, func(a *appender) error {
		for size := 0; size <= smallSegment; size += len(noise) {
			if err := c.write(ctx, a, paddingBatch(noise), protocol.Stamp{Flags: epoch.FlagHidden, Gen: c.span.Gen}); err != nil {
				return err
			}
		}
		return nil
	})
	c.span.PStart = c.span.PEnd
	return err
}

func paddingBatch(value []byte) protocol.Batch {
	r := kmsg.Record{Key: []byte("lockstep.padding"), Value: value}
	r.Length = int32(len(r.AppendTo(nil)) - 1) // subtract the length field itself, which takes one byte while its value is 0
	b := kmsg.RecordBatch{Magic: 2, FirstTimestamp: 1, MaxTimestamp: 1, NumRecords: 1, Records: r.AppendTo(nil)}
	const afterLength, afterCRC = 12, 21
	raw := b.AppendTo(nil)
	b.Length = int32(len(raw) - afterLength)
	b.CRC = int32(crc32.Checksum(raw[afterCRC:], crc32.MakeTable(crc32.Castagnoli)))
	return b.AppendTo(raw[:0])
}

func (c *copier) copy(ctx context.Context, a *appender) error {
	splitter := protocol.NewRecoder(protocol.DefaultMaxOut)
	early, all, err := c.digest(ctx, c.earlier, c.first.End, func(b batch, shown protocol.Batch, from int64) error {
		c.setStart(from)
		if b.Epoch > c.epochs.Newest() { // the ledger doesn't list the leader epochs that began while clients were writing
			c.epochs = c.epochs.Assign(b.Epoch, b.V)
		}
		if shown == nil {
			return nil
		}
		return splitter.Runs(shown, from, func(run protocol.Batch) error { return c.gather(ctx, a, run, b.Epoch) })
	})
	c.read = all
	switch {
	case err != nil:
		return err
	case early != c.expected:
		return fmt.Errorf("%w: the brokers have removed records of %s while they were copied", errDisturbed, c)
	}
	return c.flush(ctx, a)
}

// setStart sets the copy's start offset, unless it is already set. The copy keeps the log start offset that clients have seen, so that no
// group's offset falls out of range.
func (c *copier) setStart(v int64) {
	if c.span.VStart < 0 {
		c.v = max(v, c.Log.Start)
		c.span.VStart = c.v
	}
}

// firstKept returns the offset, as clients see it, from which the records of the visible batch b still exist. A record no longer exists if
// the source or the destination's brokers have deleted it.
func (l *log) firstKept(b batch, recoder *protocol.Recoder) (int64, error) {
	from := max(b.V+max(l.start-b.P, 0), l.Log.Start)
	if b.P >= l.start || b.flags&epoch.FlagRenumbered == 0 {
		return from, nil
	}
	t := &tableBuilder{log: l, recoder: recoder, row: Row{To: -1}, emit: func(r Row) error {
		if r.From == 0 { // this row covers the offsets before the first record
			from = r.To + 1
		}
		return nil
	}}
	_, err := t.addBatch(b)
	return from, err
}

// maxMergedBytes limits the size of a batch that is merged from consecutive batches.
const maxMergedBytes = 128 << 10

// gather queues a batch without holes for merging. If the batch can't be merged with the queued batches, gather writes those first.
func (c *copier) gather(ctx context.Context, a *appender, b protocol.Batch, leaderEpoch int32) error {
	if len(c.gathered) > 0 && !c.canMerge(b, leaderEpoch) {
		if err := c.flush(ctx, a); err != nil {
			return err
		}
	}
	c.gathered = append(c.gathered, slices.Clone(b))
	c.size += len(b)
	c.stamp = protocol.Stamp{Gen: c.span.Gen, Epoch: leaderEpoch}
	return nil
}

// canMerge reports whether b can be merged with the gathered batches. At least one batch must be gathered.
func (c *copier) canMerge(b protocol.Batch, leaderEpoch int32) bool {
	switch {
	case c.stamp.Epoch != leaderEpoch:
		// A copied batch stores one leader epoch in its header, which clients see for all its records. Merging would give some records a
		// wrong epoch.
		return false
	case c.size+len(b) > min(maxMergedBytes, c.limit/2):
		// The merged batch would exceed maxMergedBytes, or come too near the broker's max.message.bytes.
		return false
	}
	// Among other things, b must begin where the last batch ends, and use the same codec.
	return c.gathered[len(c.gathered)-1].MergesWith(b)
}

// flush writes the gathered batches. It merges them into one batch if the result is not too large.
func (c *copier) flush(ctx context.Context, a *appender) (err error) {
	list := c.gathered
	c.gathered = nil
	c.size = 0
	if len(list) > 1 {
		switch merged, err := c.recoder.Merge(list); {
		case err == nil && len(merged) <= c.limit:
			list = []protocol.Batch{slices.Clone(merged)}
		case err != nil && !errors.Is(err, protocol.ErrTooLarge):
			return err
		}
	}
	for _, b := range list {
		stamp := c.stamp
		stamp.V = b.BaseOffset()
		stamp.Hole = uint8(min(stamp.V-c.v, int64(epoch.HoleMore)))
		c.v = stamp.V + int64(b.NumRecords())
		if b.LogAppendTime() {
			stamp.Flags = epoch.FlagLogAppend
			b, err = c.recoder.Densify(b, true)
			if err != nil {
				return err
			}
			b = slices.Clone(b)
		}
		if err := c.write(ctx, a, b, stamp); err != nil {
			return err
		}
	}
	return nil
}

// write encodes stamp (the offset and leader epoch that clients will see) in the batch's header, and appends the batch to the copy.
func (c *copier) write(ctx context.Context, a *appender, b protocol.Batch, stamp protocol.Stamp) error {
	if err := b.WriteStamp(stamp); err != nil {
		return err
	}
	b.SetBase(0, -1)
	at := c.span.PEnd
	c.span.PEnd += int64(b.NumRecords())
	return a.add(ctx, b, at)
}

// verify checks the duplicates that the rewrite has appended to the partition. It builds a new offset mapping, in which clients see the
// duplicates instead of the original records. It reads the partition through that mapping, and fails if the records differ from the
// originals. Otherwise it returns the mapping.
func (c *copier) verify(ctx context.Context) (*epoch.Log, error) {
	end := c.Log.NativeEnd(c.end)
	c.setStart(end)
	only := c.Log
	only.Spans = []epoch.Span{c.span}
	only.Chain = c.epochs
	only.MaxEpoch = max(only.MaxEpoch, c.epochs.Newest())
	if c.span.PEnd == c.span.PStart {
		only.Spans = nil
	}
	at := epoch.End{V: end, P: c.span.PEnd, LivePEnd: c.span.PEnd, Leader: c.span.PEpoch, Last: c.span.PEpoch, Compacted: c.compacted}
	next, err := only.OpenAtEnd(at, 1)
	if err != nil {
		return nil, err
	}
	copied := &log{s: c.s, PartitionState: c.Next(), leader: c.leader, start: c.span.PStart, end: c.span.PEnd}
	copied.Log = *next
	_, all, err := copied.digest(ctx, nil, 0, nil)
	if err == nil && all != c.read {
		err = fmt.Errorf("%w: the copy of %s differs from the log, as it does after a change of leader", errDisturbed, c)
	}
	return next, err
}
