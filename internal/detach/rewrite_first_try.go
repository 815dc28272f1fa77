package detach

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// `lockstep detach --rewrite` appends hidden duplicates of a partition's visible records, and switches retention and compaction off
// meanwhile. But anybody may switch them on again, and topic managers such as Strimzi's do. The log cleaner then keeps the hidden
// duplicates, and removes the original records (H1). So the command can't verify its work against the partition's current records. Instead,
// it stores a checksum of the records before it first appends anything.

// firstTryNote holds a checksum of a partition's records before a rewrite. The checksum covers the records that clients saw before `detach
// --rewrite` first changed the partition.
var firstTryNote = ledger.Declare[firstTry]("rewrite-first", ledger.PerPartition, "0b84c99")

// firstTry is a ledger note with a checksum of a partition's visible records, taken before a detach first tried to rewrite the partition.
// Each later try compares the records with the checksum, to detect whether retention or compaction has removed any.
type firstTry struct {
	End    int64        `json:"end"` // the end offset that clients saw; Digest covers the records below it
	Digest recordDigest `json:"tally"`
	// Copies holds the broker's offset at which each try's copy begins, oldest first.
	Copies []int64 `json:"copies"`
	// KeepOldLog means that the operator has accepted a copy that differs from Digest. The old log must then not be deleted.
	KeepOldLog bool `json:"keep,omitempty"`
}

// recordDigest is the count and the checksum of a sequence of records, including their offsets, leader epochs and timestamps. A rewrite
// compares digests to verify that its copy has the same records as the old log.
type recordDigest struct {
	Records int64  `json:"records"` // -1 if the records are unknown
	Sum     string `json:"sum"`
}

// firstTry reads from the ledger the checksum that `detach --rewrite` took of the partition's records before it changed anything. It
// returns nil if that command has not been tried.
func (l *log) firstTry() (*firstTry, error) { return firstTryNote.Get(l.s.view, l.Key()) }

// deleteFirstTries deletes the checksums of the topic's records that an earlier `detach --rewrite` has left in the ledger.
func (s *Session) deleteFirstTries(ctx context.Context, topic string) error {
	for _, p := range s.partitionsOf(topic) {
		if p.Record != nil && firstTryNote.Find(s.view, p.Record.Key()) != nil {
			if err := s.putNote(ctx, topic, firstTryNote.Tombstone(p.Record.Key())); err != nil {
				return err
			}
		}
	}
	return nil
}

// chooseRecords decides which records a try of `detach --rewrite` will append to the partition again. Normally these are the visible
// records. If the brokers have removed some of them since the command's first try, the hidden duplicates that failed tries have appended
// are used too. overridesReverted means that somebody has undone the command's changes to the topic's configs.
func (c *copier) chooseRecords(ctx context.Context, first *firstTry, found *logScan, overridesReverted bool) (err error) {
	if first == nil {
		first = &firstTry{End: c.Log.NativeEnd(c.end)}
		if open := c.Log.Open().PStart; overridesReverted && found.differsFrom(open) {
			// an earlier release has tried a rewrite, and stored no note in the ledger
			first.Digest.Records = -1
			first.Copies = []int64{open}
		}
	}
	c.first = first
	c.expected, _, err = c.digest(ctx, nil, first.End, nil)
	if err != nil {
		return err
	}
	if len(first.Copies) == 0 {
		first.Digest = c.expected
	}
	if c.expected != first.Digest {
		c.earlier = first.Copies
		c.expected, _, err = c.digest(ctx, c.earlier, first.End, nil)
		if err != nil {
			return err
		}
	}
	first.KeepOldLog = c.expected != first.Digest
	if first.KeepOldLog && !c.s.o.AsIs {
		return c.changedError()
	}
	first.Copies = append(slices.Clone(first.Copies), c.end)
	return c.s.putNote(ctx, c.Topic, firstTryNote.New(c.Key(), *first))
}

func (c *copier) changedError() error {
	was := "an unknown number"
	if n := c.first.Digest.Records; n >= 0 {
		was = fmt.Sprint(n)
	}
	return problem.Errorf("%s no longer has the records that it had before the first try (%s now, %s then), because something has switched "+
		"its retention or compaction on again; Strimzi's Topic Operator does so unless the KafkaTopic is paused. "+
		"The rewrite has deleted nothing here. "+
		"%s goes on with the records that are left, and keeps the old log",
		c, plural.Of(int(c.expected.Records), "record"), was, problem.Run("detach --as-is --topic", c.Topic))
}

// visibleBatchFunc is the callback for reading a partition during `detach --rewrite`. It is called for each batch that Lockstep doesn't
// hide, including transaction markers and aborted batches. For these two kinds, shown is nil. Otherwise shown is the batch as clients get
// it. The last parameter is the lowest offset that the callback may use.
type visibleBatchFunc func(b batch, shown protocol.Batch, from int64) error

// digest computes two checksums of the records that a read_committed consumer gets through the proxy. The first checksum covers only the
// records whose offsets, as clients see them, are lower than split. The second covers every record. digest also passes the batches to f,
// which may be nil.
//
// A failed try of `detach --rewrite` leaves a hidden copy of the log's records, up to some offset. copies holds the broker's offsets at
// which such copies begin. digest reads the newest copy first, then the older copies, and then the log itself. Each read continues at the
// offset where the previous read ended.
func (l *log) digest(ctx context.Context, copies []int64, split int64, f visibleBatchFunc) (early, all recordDigest, err error) {
	sum := sha256.New()
	recoder := protocol.NewRecoder(protocol.DefaultMaxOut)
	var head []byte
	var next int64
	size := func(b []byte) int64 {
		if b == nil {
			return -1
		}
		return int64(len(b))
	}
	now := func() recordDigest { return recordDigest{all.Records, hex.EncodeToString(sum.Sum(nil))} }
	take := func(in *log, b batch) error {
		from, err := in.firstKept(b, recoder)
		from = max(from, next)
		var shown protocol.Batch
		if err == nil && !b.aborted && !b.IsControl() {
			shown, err = b.asClientsSee(recoder)
		}
		if err == nil && shown != nil {
			err = recoder.Records(shown, func(r protocol.RecordView) bool {
				v := b.V + int64(r.OffsetDelta)
				if v < from {
					return true
				}
				if v >= split && early.Sum == "" {
					early = now()
				}
				head = head[:0]
				for _, n := range [...]int64{v, int64(b.Epoch), shown.Timestamp(r), size(r.Key), size(r.Value), int64(len(r.Headers))} {
					head = binary.AppendVarint(head, n)
				}
				for _, part := range [...][]byte{head, r.Key, r.Value, r.Headers} {
					sum.Write(part)
				}
				all.Records++
				return true
			})
		}
		if err != nil || f == nil {
			return err
		}
		return f(b, shown, from)
	}
	end := l.end
	for _, start := range slices.Backward(copies) {
		part := *l
		part.start = max(l.start, start)
		if err := part.each(ctx, end, true, func(b batch) error {
			if b.visibility != epoch.Late || b.VEnd <= next {
				return nil
			}
			err := take(&part, b)
			next = b.VEnd
			return err
		}); err != nil {
			return early, all, err
		}
		end = start
	}
	err = l.each(ctx, l.end, true, func(b batch) error {
		if !b.visible() {
			return nil
		}
		return take(l, b)
	})
	all = now()
	if early.Sum == "" {
		early = all
	}
	return early, all, err
}
