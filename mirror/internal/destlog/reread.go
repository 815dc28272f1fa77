package destlog

import (
	"context"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Tail is the end of the log as the destination has confirmed it.
type Tail struct {
	VEnd     int64 // the end of the last live batch, or the open span's virtual start if there is none
	ChainEnd int64 // its chain end; the next batch's hole counts from it in the same generation
	P        int64 // physical end of the last live batch
	Position int64 // first source offset not yet mirrored
	Epoch    int32 // of the last source batch seen, skipped ones included; -1: none
	Open     bool  // a source transaction is open at VEnd
	OpenAt   bool  // the same at Position
	Gen      int16 // of the last live batch, -1: none
	Under    int16 // the generation that is open
	At       int64 // when the write was confirmed, in Unix ms
}

// Written is what an owner knows about its own writes, in addition to the ledger.
type Written struct {
	Known  bool // the destination has confirmed Tail to this owner
	Tail   Tail
	Recent []Tail // a sample of earlier tails, oldest first
	Unsure int64  // the physical offset of the first write of unknown outcome, or -1
	// Unanswered says that nothing is known to be wrong with that write, so it counts if it has landed. Writing it again
	// would shift all later offsets at the brokers (H25).
	Unanswered bool
	// Below, unless 0, is where another writer's batches begin that nobody has inspected. The re-read must start at or
	// before it.
	Below int64
}

// Reading is the result of [Reader.Reread].
type Reading struct {
	epoch.Recovered
	Anchor  *epoch.Checkpoint // from where the log was read; may be nil
	LastTS  int64             // the largest timestamp of the last live batch in ms, or -1
	Foreign int               // the batches of other writers that were read, without transaction markers
}

// Reread finds the last live batch below ph.Bound. A recovery and a stop begin with it.
func (d *Reader) Reread(
	ctx context.Context,
	c conns.Broker,
	l *epoch.Log,
	dst conns.Leader,
	ph Ends,
	cp *ledger.Checkpoint,
	m Written,
) (Reading, error) {
	anchor, err := d.anchor(ctx, c, l, dst, ph, cp, m)
	if err != nil {
		return Reading{}, err
	}
	in := epoch.RecoverInput{
		PStart: ph.Start, PEnd: ph.End, LeaderEpoch: dst.Epoch,
		Unsure: ph.Bound < ph.End || m.Unsure >= 0, UnsureBase: ph.Bound,
		// A former owner's last write may still land. A clean hand-over rules that out, but taking over costs one
		// ledger write anyway.
		MayLand: !m.Known, Checkpoint: anchor,
	}
	if d.Compacted {
		in.CleanedBelow = ph.End
	}
	return d.readTail(ctx, c, l, dst, in)
}

// anchor returns the newest known end of a live batch below ph.Bound, or nil. Recovery reads forward from there and
// checks that the batches chain.
//
// It uses a tail that was confirmed to this owner, or else the ledger's checkpoint. Failing that it searches backwards
// from the end. On a compacted topic with neither, the search starts before the open generation, whose batches may
// never have been inspected (H1).
func (d *Reader) anchor(
	ctx context.Context,
	c conns.Broker,
	l *epoch.Log,
	dst conns.Leader,
	ph Ends,
	cp *ledger.Checkpoint,
	m Written,
) (*epoch.Checkpoint, error) {
	if m.Below > 0 {
		ph.Bound = min(ph.Bound, m.Below)
	}
	fits := func(at int64) bool { return at <= ph.Bound && at > ph.Start }
	if m.Known {
		// A tail that retention has removed still says where the log ends, as a checkpoint does.
		if t := m.Tail; t.Gen >= 0 && (fits(t.P) || t.P <= ph.Start) {
			return &epoch.Checkpoint{
				Gen:       t.Gen,
				V:         t.VEnd,
				ChainEnd:  t.ChainEnd,
				P:         t.P,
				Position:  t.Position,
				LastEpoch: t.Epoch,
				Open:      t.OpenAt,
				Under:     t.Under,
			}, nil
		}
		for i := len(m.Recent) - 1; i >= 0; i-- {
			if t := m.Recent[i]; fits(t.P) {
				return &epoch.Checkpoint{
					Gen:       t.Gen,
					V:         t.VEnd,
					ChainEnd:  t.ChainEnd,
					P:         t.P,
					Position:  t.VEnd,
					LastEpoch: t.Epoch,
					Open:      t.Open,
				}, nil
			}
		}
	} else if cp != nil && (fits(cp.P) || cp.P <= ph.Start) {
		return &epoch.Checkpoint{
			Gen:       cp.Gen,
			V:         cp.V,
			ChainEnd:  cp.ChainEnd,
			P:         cp.P,
			Position:  cp.Position,
			EndShown:  cp.EndShown,
			LastEpoch: cp.LastEpoch,
			Open:      cp.Open,
			Under:     cp.Under,
		}, nil
	}
	// Neither this owner nor the ledger knows where the log ends. So its newest mirrored stretch (the open span) may hold dead batches,
	// which clients don't see, and which nobody has inspected. The log cleaner could keep those in place of live records (H1). The search
	// starts before that stretch, so that the recovery reads all of it.
	uninspected := d.Compacted && !m.Known && cp == nil
	if o := l.Open(); uninspected && o != nil && o.Kind == epoch.Mirrored {
		ph.Bound = min(ph.Bound, o.PStart)
	}
	return d.walkBack(ctx, c, l, dst, ph)
}

// readTail runs epoch's recovery against the log.
func (d *Reader) readTail(ctx context.Context, c conns.Broker, l *epoch.Log, dst conns.Leader, in epoch.RecoverInput) (Reading, error) {
	rec := l.Recover(in)
	var renumbered protocol.Batch // the last renumbered batch that may be live
	ts, markers := int64(-1), 0
	for {
		from, to, more := rec.Next()
		if !more {
			break
		}
		err := conns.ReadBatches(ctx, c, dst.Of(d.Topic, d.Partition), from, to, func(raw protocol.Batch) error {
			b := logread.Header(raw)
			if _, v := l.Classify(b); v == epoch.Live && b.Stamped {
				ts = raw.MaxTimestamp()
				if b.VCount == 0 {
					renumbered = append(renumbered[:0], raw...)
				}
			} else if v == epoch.Foreign && b.Control {
				markers++
			}
			rec.Feed(b)
			return nil
		})
		if err != nil {
			return Reading{}, err
		}
	}
	got := rec.Result()
	if got.NeedVCount && len(renumbered) > 0 {
		b := logread.Header(renumbered)
		n, err := protocol.VirtualCount(renumbered)
		if err != nil {
			return Reading{}, fault.New(fault.Destination, "the destination's batch at offset %d can't be read: %w", b.P, err)
		}
		b.VCount = n
		rec.Feed(b)
		got = rec.Result()
	}
	return Reading{Recovered: got, Anchor: in.Checkpoint, LastTS: ts, Foreign: max(got.Count[epoch.Foreign]-markers, 0)}, nil
}

// walkBack looks at ever longer stretches before ph.Bound until one holds a
// batch that is live by its header. The chain can't be checked backwards; a
// recovery that reads from there checks what follows.
func (d *Reader) walkBack(ctx context.Context, c conns.Broker, l *epoch.Log, dst conns.Leader, ph Ends) (*epoch.Checkpoint, error) {
	var found *epoch.Checkpoint
	hi := ph.Bound
	for step := int64(1); hi > ph.Start && found == nil; step *= 4 {
		lo := max(ph.Start, hi-step)
		first := lo
		err := conns.ReadBatches(ctx, c, dst.Of(d.Topic, d.Partition), lo, hi, func(raw protocol.Batch) error {
			b := logread.Header(raw)
			first = min(first, b.P)
			if pl, v := l.Classify(b); v == epoch.Live && b.Stamped {
				// readTail trusts the end of the anchor, so a renumbered batch needs its true end.
				found = &epoch.Checkpoint{
					Gen:       b.Gen,
					V:         pl.VEnd,
					ChainEnd:  b.ChainEnd(),
					P:         b.PEnd(),
					Position:  pl.VEnd,
					LastEpoch: b.Epoch,
					Open:      b.Flags&epoch.FlagOpen != 0,
				}
				if b.VCount == 0 {
					n, err := protocol.VirtualCount(raw)
					if err != nil {
						return fault.New(fault.Destination, "the destination's batch at offset %d can't be read: %w", b.P, err)
					}
					found.V = b.V + n
					found.Position = found.V
				}
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
		hi = first
	}
	return found, nil
}

// LastBelow returns the tail at the last live batch of log n, whose open generation is still empty.
func (d *Reader) LastBelow(ctx context.Context, c conns.Broker, n *epoch.Log, dst conns.Leader, ph Ends) (Tail, error) {
	o := n.Open()
	t := Tail{VEnd: o.VStart, ChainEnd: o.VStart, P: min(o.PStart, ph.End), Gen: -1}
	found, err := d.walkBack(ctx, c, n, dst, ph)
	if err == nil && found != nil {
		t = Tail{VEnd: found.V, ChainEnd: found.ChainEnd, P: found.P, Open: found.Open, OpenAt: found.Open, Gen: found.Gen}
	}
	return t, err
}

// ViewTail returns the end of the shown log of a record that has a shadow.
func (d *Reader) ViewTail(ctx context.Context, rec *ledger.PartitionState, dst conns.Leader) (ledger.Tail, error) {
	l := &rec.Log
	o := l.Open()
	t := ledger.Tail{
		Known:     true,
		VEnd:      o.VStart,
		Position:  o.VStart,
		PEnd:      o.PStart,
		PEpoch:    o.PEpoch,
		EverShown: rec.Shadow.Target,
		Gen:       o.Gen,
		Newest:    l.Chain.Newest(),
	}
	if n := len(l.Spans); n > 1 && l.Spans[n-2].Kind == epoch.Native {
		return t, nil
	}
	err := d.Pool.With(ctx, dst.Addr, func(c *kconn.Conn) error {
		start, err := conns.ListOffset(ctx, c, d.Topic, d.Partition, dst.Epoch, conns.Earliest)
		if err != nil {
			return err
		}
		found, err := d.walkBack(ctx, c, l, dst, Ends{Start: start, End: o.PStart, Bound: o.PStart})
		if err == nil && found != nil {
			t.VEnd = min(found.V, o.VStart)
		}
		return err
	})
	return t, err
}

// Passed adds to a reading the source offsets that this owner has passed without writing a batch, such as those of transaction markers. If
// it remembers nothing, those of the checkpoint count, which is the log's end as the ledger has stored it, and may be nil. Readers have
// been taken that far. rec is needed only with a checkpoint.
func (m Written) Passed(l *epoch.Log, ph Ends, rec *ledger.PartitionState, cp *ledger.Checkpoint, got *epoch.Recovered) {
	t := m.Tail
	switch {
	case l.Open() == nil || l.Open().Kind != epoch.Mirrored:
	case m.Known:
		got.Skip(l, ph.Bound, epoch.Checkpoint{Gen: t.Gen, Under: t.Under, Position: t.Position, Open: t.OpenAt})
	case cp == nil:
	case endsAtCheckpoint(got, cp) && got.Position < cp.Position && cp.Stands(rec):
		// The log ends with the same record as at the checkpoint, although that batch may have been written again after an election (H31).
		// The checkpoint had passed more offsets, and they still hold no record, because the log was not cut since (Stands).
		got.Position = cp.Position
		got.Open = cp.Open
		got.LastEpoch = cp.LastEpoch
	default:
		got.Skip(l, ph.Bound, epoch.Checkpoint{Gen: cp.Gen, Under: cp.Under, Position: cp.Position, Open: cp.Open})
	}
}

// endsAtCheckpoint reports whether a reading has found a batch that clients see, and the last one ends at the same source offset as at the
// checkpoint.
func endsAtCheckpoint(got *epoch.Recovered, cp *ledger.Checkpoint) bool {
	return got.Basis == epoch.BasisLog && got.VEnd == cp.V
}
