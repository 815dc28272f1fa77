package stranded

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

// Reading is what an owner knows when it has read a log again, with nothing in flight.
type Reading struct {
	Log        *epoch.Log
	Leader     conns.Leader
	Ends       destlog.Ends
	Recovered  epoch.Recovered
	Checkpoint *ledger.Checkpoint // may be nil
	Written    destlog.WriteHistory
}

// Owner is the partition's side.
type Owner struct {
	Dest    *destlog.Reader
	Logger  *slog.Logger
	Merges  bool // small batches may be merged
	Timeout time.Duration
	// Reserve stores a generation as given out, so that no later try takes this one's batches for its own.
	Reserve func(ctx context.Context, gen int16) error
}

// Kept is a log whose open span holds the copies. They count once the owner has stored it.
type Kept struct {
	Log  *epoch.Log
	Tail destlog.Tail
}

// Rewriter makes the tries of one recovery or stop. Its zero value is ready.
type Rewriter struct {
	unmerged bool // the destination has rejected a merged batch
	givenUp  bool // and a single one
	// unused is a generation that is reserved, and of which no batch can land. A generation is a 16-bit counter in each mirrored batch,
	// which tells one try's batches from another's. While the destination refuses all writes, each try would otherwise use one up.
	unused *int16
}

// Keep copies the stranded batches to the end of the log. The destination has acknowledged those under a leader epoch that the mirror did
// not expect, so they are hidden from clients. It returns nil if there are none. After an error the log must be read again. The caller must
// not hold a connection.
func (k *Rewriter) Keep(ctx context.Context, o Owner, r Reading) (*Kept, error) {
	switch open := r.Log.Open(); {
	case k.givenUp:
		return nil, nil // An earlier try has failed for good although it merged no batches.
	case open.Kind != epoch.Mirrored:
		return nil, nil // Only the mirror's own batches can be stranded.
	case open.PEpoch == r.Leader.Epoch:
		return nil, nil // The leader still has the epoch that the span was opened under.
	case r.Ends.Bound >= r.Ends.End:
		return nil, nil // Nothing was written under a later leader epoch than the span's.
	case r.Written.Known && r.Written.Tail.Under == open.Gen && r.Written.Tail.P <= r.Ends.Bound:
		return nil, nil // No batch under a later leader epoch was confirmed, so nobody has counted on one.
	case o.Dest.Compacted && r.Recovered.Dead.Any():
		return nil, nil // The log is rebuilt instead (H1).
	}

	first := newRun(r.Log, &r.Recovered, r.confirmed())
	if first == nil {
		return nil, nil
	}
	o.Merges = o.Merges && !k.unmerged
	x := &copier{Owner: o, Reading: r, at: r.Ends.End, unused: k.unused}
	found := *first
	if err := x.each(ctx, &found, r.Ends.End, func(protocol.Batch) error { return nil }); err != nil || found.proven == 0 {
		return nil, err
	}
	err := x.copy(ctx, first, found.proven)
	k.unused = nil
	code, ok := errors.AsType[*kerr.Error](err)
	refused := ok && produce.OutcomeOf(code.Code) == produce.Refused
	if refused && x.sent == 1 && x.at == r.Ends.End {
		// The only batch that was sent was refused, and the log still ends where it did. So no batch of this generation can land, and the
		// next try may use the number again.
		k.unused = &x.log.Open().Gen
	}
	if f, ok := errors.AsType[*fault.Error](err); ok && (f.Kind == fault.Rejected || f.Kind == fault.SourceData) {
		k.unmerged = true
		k.givenUp = !o.Merges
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
	for _, t := range r.tails() { // readers have been taken over the markers behind the last batch
		if t.P == found.proven && t.VEnd == x.tail.VEnd && t.Position > x.tail.Position {
			x.tail.Position = t.Position
			x.tail.Epoch = t.Epoch
			x.tail.OpenAt = t.OpenAt
		}
	}
	x.log.Chain = r.Log.Chain.Truncate(x.tail.Position) // a batch is sent or passed only when the ledger has its epoch
	return &Kept{x.log, x.tail}, nil
}

// tails returns the ends of the open generation that the destination has confirmed to this owner, or to an earlier one.
func (r *Reading) tails() (all []destlog.Tail) {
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

func (r *Reading) confirmed() (all []confirmed) {
	for _, t := range r.tails() {
		all = append(all, confirmed{t.P, t.ChainEnd})
	}
	return all
}

// copier is one try.
type copier struct {
	Owner
	Reading
	log      *epoch.Log // as it will be; nil before the first batch
	at       int64      // the physical end
	unused   *int16     // see Rewriter
	sent     int        // batches
	tail     destlog.Tail
	gathered chunks.Run
	recoder  *protocol.Recoder
}

// each calls f for the batches of a run below a physical offset. It holds no connection meanwhile.
func (x *copier) each(ctx context.Context, r *run, to int64, f func(protocol.Batch) error) error {
	q := logread.Query{Target: x.Leader.Of(x.Dest.Topic, x.Dest.Partition), MaxBytes: 1 << 20}
	return logread.Each(max(r.pEnd, x.Ends.Start), to, func(from int64) (chunk logread.Chunk, err error) {
		err = x.Dest.Pool.With(ctx, x.Leader.Addr, func(c *kconn.Conn) (err error) {
			chunk, err = logread.Read(ctx, c, q, from, to)
			return err
		})
		return chunk, err
	}, func(b protocol.Batch, _ bool) error {
		if !r.takes(b) {
			return nil
		}
		return f(b)
	})
}

func (x *copier) copy(ctx context.Context, r *run, to int64) error {
	if err := x.each(ctx, r, to, func(b protocol.Batch) error { return x.gather(ctx, b) }); err != nil {
		return err
	}
	if r.pEnd != to {
		return fmt.Errorf("the batches up to offset %d have changed meanwhile", to)
	}
	return x.flush(ctx)
}

// begin opens the span, which begins where a recovery without these batches would go on.
func (x *copier) begin(ctx context.Context, first int64) error {
	gen, err := x.Log.NextGeneration(nil)
	reserved := x.unused != nil && *x.unused == x.Log.LastGen && !x.Log.HasGeneration(*x.unused)
	if reserved {
		gen = *x.unused
	}
	if err == nil {
		x.log, err = x.Log.DropBelow(x.Ends.Start).Cut(min(x.Recovered.Position, first), x.at, x.Leader.Epoch, gen)
	}
	if err != nil {
		return fault.New(fault.Ledger, "%w", err)
	}
	x.log = x.log.WithLiveEnd(x.Recovered.LivePEnd)
	x.gathered.ChainEnd = x.log.Open().VStart
	x.recoder = protocol.NewRecoder(protocol.DefaultMaxOut)
	if reserved {
		return nil
	}
	return x.Reserve(ctx, gen)
}

// gather joins small batches as the pipeline would have, had it fetched them at once. Each batch costs a round trip.
func (x *copier) gather(ctx context.Context, raw protocol.Batch) error {
	b := logread.Header(raw)
	if err := destlog.SetVirtualCount(raw, &b); err != nil {
		return err
	}
	if x.log == nil {
		if err := x.begin(ctx, b.V); err != nil {
			return err
		}
	}
	c := chunks.Chunk{Batch: slices.Clone(raw), Base: b.V, Next: b.V + b.VCount, Count: b.Count, Epoch: b.Epoch, MaxTS: raw.MaxTimestamp()}
	c.Stamp, _ = raw.ReadStamp()
	c.Batch.Restore(b.V, b.Epoch)
	alone := !x.Merges || b.Flags&^epoch.FlagOpen != 0 || !chunks.Small(c) // a batch that was re-encoded stays as it is
	if joins, _ := x.gathered.Joins(c, false); alone || !joins {
		if err := x.flush(ctx); err != nil {
			return err
		}
	}
	x.gathered.Add(c, false)
	if alone {
		return x.flush(ctx)
	}
	return nil
}

// flush appends what is gathered as one batch.
func (x *copier) flush(ctx context.Context) (err error) {
	if x.gathered.Size() == 0 {
		return nil
	}
	c, parts := x.gathered.Take()
	gen := x.log.Open().Gen
	c.Stamp.Gen = gen
	c.Stamp.Hole = x.gathered.Hole(c.Base, c.Count)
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
	x.sent++
	base, err := to.Extend(ctx, x.at, c.Batch)
	if err != nil {
		return err
	}
	open := c.Stamp.Flags&epoch.FlagOpen != 0
	x.at = base + c.Count
	x.tail = destlog.Tail{
		VEnd:     c.Next,
		ChainEnd: x.gathered.ChainEnd,
		P:        x.at,
		Position: c.Next,
		Epoch:    c.Epoch,
		Open:     open,
		OpenAt:   open,
		Gen:      gen,
		Under:    gen,
	}
	return nil
}
