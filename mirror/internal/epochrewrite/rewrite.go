package epochrewrite

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/produce"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// LogState is the state of a destination partition's log, as read from the broker while no write is in flight. [Rewriter.Rewrite] uses it
// to find batches that a leader election has left hidden from clients, and that must be appended again to become visible.
type LogState struct {
	Log        *epoch.Log
	Leader     conns.Leader
	Ends       destlog.Ends
	Recovered  epoch.Recovered
	Checkpoint *ledger.Checkpoint // may be nil
	Written    destlog.WriteHistory
}

// Deps holds the dependencies and settings of a [Rewriter] for one destination partition. A Rewriter appends mirrored batches again if a
// leader election has left them hidden from clients, so that their records are not lost. The instance that mirrors the partition provides
// the Deps.
type Deps struct {
	Dest     *destlog.Reader
	Logger   *slog.Logger
	MayMerge bool // small batches may be merged
	Timeout  time.Duration
	// Reserve stores in the ledger that the generation number gen is in use. This number goes into each batch's header, and identifies the
	// attempt that wrote the batch. A later attempt then gets a different number, and can't mistake this attempt's batches for its own.
	Reserve func(ctx context.Context, gen int16) error
}

// Result describes a destination partition's log after [Rewriter.Rewrite] has appended again the batches that a leader election had left
// hidden from clients. It has the log's new layout and new end. Clients see the appended batches once the caller has stored Log in the
// ledger.
type Result struct {
	Log  *epoch.Log
	Tail destlog.Tail
}

// Rewriter rescues mirrored batches that a leader election on the destination has left hidden from clients. Lockstep hides the batches that
// are appended under an unexpected leader epoch, because the election may have lost earlier batches. If none was lost, the Rewriter appends
// the hidden batches again, so that they become visible.
//
// A Rewriter keeps state across its retries, while a partition resumes mirroring or fails over. The zero value is ready for use.
type Rewriter struct {
	mergeRejected bool // the destination has rejected a merged batch
	givenUp       bool // the destination has also rejected a batch that was not merged
	// unusedGen lets a retry reuse the last attempt's generation number. Each attempt puts such a number into its batches' headers, to
	// distinguish them from those of other attempts. unusedGen is nil unless the destination refused the last attempt's only batch, so that
	// no batch has the number. Without the reuse, the retries would use up the 16-bit numbers while the destination refuses all writes.
	unusedGen *int16
}

// Rewrite rescues the batches that the destination has acknowledged under a leader epoch that the mirror did not expect. Lockstep hides
// such batches from clients, because the election may have lost earlier batches. Rewrite checks that none is missing, and appends the
// batches again under the current epoch, so that they can be shown. It returns nil if there are no such batches.
//
// After an error, the caller must read the log again. The caller must not hold a connection from o.Dest.Pool.
func (k *Rewriter) Rewrite(ctx context.Context, o Deps, r LogState) (*Result, error) {
	switch open := r.Log.Open(); {
	case k.givenUp:
		return nil, nil // The destination has rejected the batches for good, both merged into larger batches and one by one.
	case open.Kind != epoch.Mirrored:
		return nil, nil // Only mirrored batches are rewritten, and the log's last range is not a mirrored one.
	case open.PEpoch == r.Leader.Epoch:
		// The destination has had no leader election since the mirror began writing, so no batch is hidden because of its leader epoch.
		return nil, nil
	case r.Ends.Bound >= r.Ends.End:
		return nil, nil // No batch was written under a later leader epoch than the expected one.
	case r.Written.Known && r.Written.Tail.Under == open.Gen && r.Written.Tail.P <= r.Ends.Bound:
		// No batch was acknowledged after the leader election. Any such batches in the log were never reported as copied, so they need no
		// rescue.
		return nil, nil
	case o.Dest.Compacted && r.Recovered.Dead.Any():
		return nil, nil // A compacted log with hidden batches is rebuilt instead (H1).
	}

	first := newSequence(r.Log, &r.Recovered, r.ackedEnds())
	if first == nil {
		return nil, nil
	}
	o.MayMerge = o.MayMerge && !k.mergeRejected
	x := &copier{Deps: o, LogState: r, logEnd: r.Ends.End, unusedGen: k.unusedGen}
	found := *first
	if err := x.eachAccepted(ctx, &found, r.Ends.End, func(protocol.Batch) error { return nil }); err != nil || found.provenEnd == 0 {
		return nil, err
	}
	err := x.copy(ctx, first, found.provenEnd)
	k.unusedGen = nil
	code, ok := errors.AsType[*kerr.Error](err)
	refused := ok && produce.OutcomeOf(code.Code) == produce.Retriable
	if refused && x.batchesSent == 1 && x.logEnd == r.Ends.End {
		// The only batch that was sent was refused, and the log's end is unchanged. So no batch of this attempt can reach the log. The next
		// attempt may then reuse the generation number, which identifies an attempt's batches.
		k.unusedGen = &x.log.Open().Gen
	}
	if f, ok := errors.AsType[*fault.Error](err); ok && (f.Kind == fault.Rejected || f.Kind == fault.SourceData) {
		k.mergeRejected = true
		k.givenUp = !o.MayMerge
		if k.givenUp {
			o.Logger.Error("batches that were confirmed under a new leader epoch can't be written again, so only the source has them",
				"from", r.Recovered.Position, "err", err)
		}
	}
	if err != nil {
		return nil, fmt.Errorf("write again what was confirmed under a new leader epoch: %w", err)
	}
	o.Logger.Info("batches that were confirmed under a new leader epoch are written again",
		"from", x.log.Open().VStart, "to", x.tail.VEnd, "epoch", r.Leader.Epoch)
	for _, t := range r.ackedTails() {
		// On the source, transaction markers may follow the last rewritten batch. If the mirror's read position had already passed them, it
		// stays there, because consumers may have moved past those offsets too.
		if t.P == found.provenEnd && t.VEnd == x.tail.VEnd && t.Position > x.tail.Position {
			x.tail.Position = t.Position
			x.tail.Epoch = t.Epoch
			x.tail.OpenAt = t.OpenAt
		}
	}
	// The new log takes the source's leader epoch history from the log before the rewrite. That history covers the rewritten batches too,
	// because the mirror sends or skips a batch only after storing its epoch in the ledger.
	x.log.Chain = r.Log.ChainBelow(x.tail.Position)
	return &Result{x.log, x.tail}, nil
}

// ackedTails returns how far the destination is known to have acknowledged the mirror's batches. There are at most two results. One is from
// this instance's own writes. The other is from the checkpoint in the ledger, which an earlier instance may have stored. A result is left
// out if it predates the log's last span, which is the range that the mirror is now writing.
func (r *LogState) ackedTails() (all []destlog.Tail) {
	gen := r.Log.Open().Gen
	if t := r.Written.Tail; r.Written.Known && t.Gen == gen {
		all = append(all, t)
	}
	if cp := r.Checkpoint; cp != nil && cp.Gen == gen {
		all = append(all, destlog.Tail{
			VEnd:     cp.V,
			ChainEnd: cp.ChainEnd,
			P:        cp.P,
			Position: cp.Position,
			Epoch:    cp.LastEpoch,
			OpenAt:   cp.Open,
		})
	}
	return all
}

func (r *LogState) ackedEnds() (all []ackedEnd) {
	for _, t := range r.ackedTails() {
		all = append(all, ackedEnd{t.P, t.ChainEnd})
	}
	return all
}

// copier holds the state of one attempt to rescue mirrored batches that the destination has acknowledged, but that a leader election has
// left hidden from clients. It copies them to the end of the destination's log, where they become visible.
type copier struct {
	Deps
	LogState
	log    *epoch.Log // the log as it will be after the copy; nil before the first batch
	logEnd int64      // the end offset of the broker's log
	// Each attempt puts a generation number of its own into its batches' headers. If the destination refused the previous attempt's only
	// batch, unusedGen is that attempt's number, which this attempt may reuse. Otherwise unusedGen is nil.
	unusedGen   *int16
	batchesSent int
	tail        destlog.Tail
	merger      chunks.Merger
	sizes       chunks.Sizer
	recoder     *protocol.Recoder
}

// eachAccepted reads the broker's log below the given offset, and calls f for each hidden batch that continues the visible log without a
// gap. r makes that decision, and remembers the batches so far. eachAccepted holds no connection while f runs.
func (x *copier) eachAccepted(ctx context.Context, r *sequence, to int64, f func(protocol.Batch) error) error {
	q := logread.Query{Target: x.Leader.Target(x.Dest.Topic, x.Dest.Partition), MaxBytes: 1 << 20}
	return logread.Each(max(r.pEnd, x.Ends.Start), to, func(from int64) (chunk logread.Chunk, err error) {
		err = x.Dest.Pool.With(ctx, x.Leader.Addr, func(c *kconn.Conn) (err error) {
			chunk, err = logread.Read(ctx, c, q, from, to)
			return err
		})
		return chunk, err
	}, func(b protocol.Batch, _ bool) error {
		if !r.accept(b) {
			return nil
		}
		return f(b)
	})
}

func (x *copier) copy(ctx context.Context, r *sequence, to int64) error {
	if err := x.eachAccepted(ctx, r, to, func(b protocol.Batch) error { return x.addBatch(ctx, b) }); err != nil {
		return err
	}
	if r.pEnd != to {
		return fmt.Errorf("the batches up to offset %d have changed meanwhile", to)
	}
	return x.flush(ctx)
}

// openSpan begins a new span, which is a range of the log, for the batches that x is about to append again. For clients, the span begins
// where the visible log ends. The argument first is the source offset of the first batch to append, and the span begins there if that is
// lower.
func (x *copier) openSpan(ctx context.Context, first int64) error {
	gen, err := x.Log.NextGeneration(nil)
	reserved := x.unusedGen != nil && *x.unusedGen == x.Log.LastGen && !x.Log.HasGeneration(*x.unusedGen)
	if reserved {
		gen = *x.unusedGen
	}
	if err == nil {
		x.log, err = x.Log.DropBelow(x.Ends.Start).Cut(min(x.Recovered.Position, first), x.logEnd, x.Leader.Epoch, gen)
	}
	if err != nil {
		return fault.New(fault.Ledger, "%w", err)
	}
	x.log = x.log.WithLiveEnd(x.Recovered.LivePEnd)
	x.merger.HoleBase = x.log.Open().VStart
	x.recoder = protocol.NewRecoder(protocol.DefaultMaxOut)
	if reserved {
		return nil
	}
	return x.Reserve(ctx, gen)
}

// addBatch queues a batch for writing. It merges small batches as the pipeline would have done if it had fetched them together, because
// each written batch costs a round trip.
func (x *copier) addBatch(ctx context.Context, raw protocol.Batch) error {
	b := logread.Header(raw)
	if err := destlog.SetVirtualCount(raw, &b); err != nil {
		return err
	}
	if x.log == nil {
		if err := x.openSpan(ctx, b.V); err != nil {
			return err
		}
	}
	c := chunks.Chunk{Batch: slices.Clone(raw), Base: b.V, Next: b.V + b.VCount, Count: b.Count, Epoch: b.Epoch, MaxTS: raw.MaxTimestamp()}
	c.Stamp, _ = raw.ReadStamp()
	c.Batch.Restore(b.V, b.Epoch)
	// A batch is written by itself if merging is off, or if the batch is too large. The same holds if its flags show that the mirror
	// re-encoded its records when it first wrote them.
	alone := !x.MayMerge || b.Flags&^epoch.FlagOpen != 0 || !chunks.IsSmall(c)
	if joins, _ := x.merger.CanAdd(&c, false, &x.sizes); alone || !joins {
		if err := x.flush(ctx); err != nil {
			return err
		}
	}
	x.merger.Add(c, false)
	if alone {
		return x.flush(ctx)
	}
	return nil
}

// flush appends the queued batches to the log as one batch.
func (x *copier) flush(ctx context.Context) (err error) {
	if x.merger.Size() == 0 {
		return nil
	}
	c, parts := x.merger.Take()
	gen := x.log.Open().Gen
	c.Stamp.Gen = gen
	c.Stamp.Hole = x.merger.NextHole(c.Base, c.Count)
	if parts != nil {
		c.Batch, err = chunks.Recode(x.recoder, nil, parts, c.Stamp)
	} else {
		err = c.Batch.WriteStamp(c.Stamp)
	}
	if err != nil {
		return fault.New(fault.SourceData, "the batch at offset %d can't be prepared for the destination: %w", c.Base, err)
	}
	to := produce.Log{
		Pool:      x.Dest.Pool,
		Leader:    x.Leader,
		Topic:     x.Dest.Topic,
		Partition: x.Dest.Partition,
		Compacted: x.Dest.Compacted,
		Timeout:   x.Timeout,
	}
	x.batchesSent++
	base, err := to.Extend(ctx, x.logEnd, c.Batch)
	if err != nil {
		return err
	}
	open := c.Stamp.Flags&epoch.FlagOpen != 0
	x.logEnd = base + c.Count
	x.tail = destlog.Tail{
		VEnd:     c.Next,
		ChainEnd: x.merger.HoleBase,
		P:        x.logEnd,
		Position: c.Next,
		Epoch:    c.Epoch,
		Open:     open,
		OpenAt:   open,
		Gen:      gen,
		Under:    gen,
	}
	return nil
}
