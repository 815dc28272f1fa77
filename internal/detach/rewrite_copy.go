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

// errDisturbed means that a copy can't be used. It is hidden, and the next one replaces it along with the old log.
var errDisturbed = errors.New("the copy was disturbed")

// copier appends a log's committed, live records to its end.
type copier struct {
	*log
	recoder *protocol.Recoder
	span    epoch.Span // the copy; PEnd grows with it
	chain   epoch.Chain
	v       int64 // the virtual end of the copy
	read    tally // of the records that were read

	limit     int              // max.message.bytes
	compacted bool             // before and after the rewrite
	gathered  []protocol.Batch // neighbours that become one batch
	size      int              // of those
	stamp     protocol.Stamp   // of those, without their offsets

	first    *firstTry
	earlier  []int64 // the earlier copies that are read too
	expected tally   // of the records below first.End
}

func (l *log) copier(job rewriting) (c *copier, err error) {
	c = &copier{log: l, recoder: protocol.NewRecoder(protocol.DefaultMaxOut), chain: l.Log.Chain}
	_, c.compacted = job.original["cleanup.policy"]
	c.limit, err = strconv.Atoi(job.conf.get("max.message.bytes"))
	if err != nil {
		return nil, fmt.Errorf("max.message.bytes of topic %s: %w", c.Topic, err)
	}
	// The generation stays, because the notes about producers refer to it. Its late writes can't become live, as each
	// batch must land exactly where it is expected.
	c.span = epoch.Span{Kind: epoch.Mirrored, Gen: l.Log.LastGen, VStart: -1, PStart: l.end, PEnd: l.end, PEpoch: l.leader.LeaderEpoch}
	if first := l.Log.Spans[0]; l.start <= first.PStart {
		c.begin(first.VStart)
	}
	return c, nil
}

// smallSegment is the least segment.bytes that Kafka 4 accepts.
const smallSegment = 1 << 20

// pad writes hidden records with ancient timestamps until the brokers must have begun a new segment.
//
// A segment keeps the highest timestamp of its deleted records. If the copy began in the old log's last segment, a
// look-up by time would search only that one and find nothing (UnifiedLog.searchOffsetInLocalLog), and retention would
// stop at it.
func (c *copier) pad(ctx context.Context) error {
	noise := make([]byte, min(c.limit, smallSegment)*2/3+1)
	_, _ = rand.Read(noise) // a broker that compresses must not shrink it
	err := c.appending(ctx, func(a *appender) error {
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
	r.Length = int32(len(r.AppendTo(nil)) - 1) // without the length itself, which is one byte while it is 0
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
		c.begin(from)
		if b.Epoch > c.chain.Newest() { // the ledger lacks the later epochs of the open span
			c.chain = c.chain.Assign(b.Epoch, b.V)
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

// begin keeps the start that clients were shown, so that no group's offset falls out of range.
func (c *copier) begin(v int64) {
	if c.span.VStart < 0 {
		c.v = max(v, c.Log.Start)
		c.span.VStart = c.v
	}
}

// firstKept returns a live batch's first virtual offset that neither the source nor the brokers have deleted.
func (l *log) firstKept(b batch, recoder *protocol.Recoder) (int64, error) {
	from := max(b.V+max(l.start-b.P, 0), l.Log.Start)
	if b.P >= l.start || b.flags&epoch.FlagRenumbered == 0 {
		return from, nil
	}
	t := &tabulator{log: l, recoder: recoder, row: Row{To: -1}, emit: func(r Row) error {
		if r.From == 0 { // the offsets before the first record
			from = r.To + 1
		}
		return nil
	}}
	_, err := t.take(b)
	return from, err
}

// mergedBytes is how large neighbours grow together.
const mergedBytes = 128 << 10

// gather takes a batch without holes, and writes what it can't be merged with.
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

// canMerge reports whether b can become one batch with those that are gathered, of which there must be at least one.
func (c *copier) canMerge(b protocol.Batch, leaderEpoch int32) bool {
	switch {
	case c.stamp.Epoch != leaderEpoch:
		// Each copied batch has a stamp in its header, with the leader epoch that clients are shown for all its records. Merging
		// would give some of them a wrong epoch.
		return false
	case c.size+len(b) > min(mergedBytes, c.limit/2):
		// The merged batch would grow beyond mergedBytes, or come too near max.message.bytes, above which the broker refuses it.
		return false
	}
	// Among other things, b must begin where the last batch ends, and use the same codec.
	return c.gathered[len(c.gathered)-1].MergesWith(b)
}

// flush writes the gathered batches, as one if that fits.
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

// write stamps a batch and appends it to the copy.
func (c *copier) write(ctx context.Context, a *appender, b protocol.Batch, stamp protocol.Stamp) error {
	if err := b.WriteStamp(stamp); err != nil {
		return err
	}
	b.SetBase(0, -1)
	at := c.span.PEnd
	c.span.PEnd += int64(b.NumRecords())
	return a.add(ctx, b, at)
}

// verified returns the virtual log that consists of the copy, after reading the copy through it.
func (c *copier) verified(ctx context.Context) (*epoch.Log, error) {
	end := c.Log.NativeEnd(c.end)
	c.begin(end)
	only := c.Log
	only.Spans = []epoch.Span{c.span}
	only.Chain = c.chain
	only.MaxEpoch = max(only.MaxEpoch, c.chain.Newest())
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
