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

// LogState is the state of a destination partition's log, as found by reading the log again while no write is in flight. It is the input
// for rewriting the batches that were acknowledged under a new leader epoch.
type LogState struct {
	Log        *epoch.Log
	Leader     conns.Leader
	Ends       destlog.Ends
	Recovered  epoch.Recovered
	Checkpoint *ledger.Checkpoint // may be nil
	Written    destlog.WriteHistory
}

// Deps holds the dependencies and settings of a [Rewriter], which writes hidden batches to one destination partition again. The instance
// that mirrors the partition provides them.
type Deps struct {
	Dest     *destlog.Reader
	Logger   *slog.Logger
	MayMerge bool // small batches may be merged
	Timeout  time.Duration
	// Reserve stores in the ledger that the generation number gen is in use. This number goes into each batch's header, and identifies the
	// attempt that wrote the batch. A later attempt then gets a different number, and can't mistake this attempt's batches for its own.
	Reserve func(ctx context.Context, gen int16) error
}

// Result is the outcome of writing hidden batches to the destination again: the layout of the partition's log with the new copies, and the
// log's new end. Clients see the copies once the caller has stored Log in the ledger.
type Result struct {
	Log  *epoch.Log
	Tail destlog.Tail
}

// Rewriter writes hidden batches to the destination again, if they are hidden only because they were acknowledged under an unexpected
// leader epoch. It keeps state across the attempts of one recovery or failover. The zero value is ready for use.
type Rewriter struct {
	mergeRejected bool // the destination has rejected a merged batch
	givenUp       bool // the destination has also rejected a batch that was not merged
	// unusedGen is a reserved generation number that the next attempt may reuse, because no batch with this number can reach the log. A
	// generation number is a 16-bit counter in each mirrored batch's header, which distinguishes the batches of different attempts. Without
	// the reuse, each attempt would use up a number while the destination refuses all writes.
	unusedGen *int16
}

// Rewrite copies the stranded batches to the end of the log. These batches are hidden from clients, because the destination acknowledged
// them under a leader epoch that the mirror did not expect. Rewrite returns nil if there are no such batches. After an error, the caller
// must read the log again. The caller must not hold a connection of the pool.
func (k *Rewriter) Rewrite(ctx context.Context, o Deps, r LogState) (*Result, error) {
	switch open := r.Log.Open(); {
	case k.givenUp:
		return nil, nil // An earlier attempt has failed permanently, although it merged no batches.
	case open.Kind != epoch.Mirrored:
		return nil, nil // Only mirrored batches are rewritten, and the log's last range is not a mirrored one.
	case open.PEpoch == r.Leader.Epoch:
		return nil, nil // The leader epoch has not changed since the mirror began to write the current range of the log.
	case r.Ends.Bound >= r.Ends.End:
		return nil, nil // No batch was written under a later leader epoch than the expected one.
	case r.Written.Known && r.Written.Tail.Under == open.Gen && r.Written.Tail.P <= r.Ends.Bound:
		return nil, nil // No batch under a later leader epoch was acknowledged, so no such batch has been counted as copied.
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
		// The position stays beyond any transaction markers after the last batch, because consumers may already have moved past those
		// offsets.
		if t.P == found.provenEnd && t.VEnd == x.tail.VEnd && t.Position > x.tail.Position {
			x.tail.Position = t.Position
			x.tail.Epoch = t.Epoch
			x.tail.OpenAt = t.OpenAt
		}
	}
	// The old leader epoch history is complete, because the mirror sends or skips a batch only after storing its epoch in the ledger.
	x.log.Chain = r.Log.Chain.Truncate(x.tail.Position)
	return &Result{x.log, x.tail}, nil
}

// ackedTails returns up to two positions up to which the destination has acknowledged batches, in the part of the log that is now being
// written. One position is from this instance's own writes. The other is from the checkpoint in the ledger, which an earlier instance may
// have stored.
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

// copier holds the state of one attempt to copy hidden batches to the end of the destination's log, so that they become visible.
type copier struct {
	Deps
	LogState
	log    *epoch.Log // the log as it will be after the copy; nil before the first batch
	logEnd int64      // the end offset of the broker's log
	// a reserved generation number (an attempt's id in its batches' headers) that this attempt may reuse, or nil
	unusedGen   *int16
	batchesSent int
	tail        destlog.Tail
	merger      chunks.Merger
	recoder     *protocol.Recoder
}

// eachAccepted reads the broker's log up to the offset to, and calls f for each batch that the sequence r accepts. It holds no connection
// while f runs.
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

// openSpan begins a new range of the log (a span) for the copied batches. The span begins at the offset from which the mirror would
// continue if the hidden batches didn't exist.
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
	alone := !x.MayMerge || b.Flags&^epoch.FlagOpen != 0 || !chunks.IsSmall(c) // A batch that was already re-encoded is not merged.
	if joins, _ := x.merger.CanAdd(c, false); alone || !joins {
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
