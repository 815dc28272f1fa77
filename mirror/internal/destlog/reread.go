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

// Tail describes the end of a partition's copy after a write that the destination has acknowledged, in both the source's and the
// destination's offsets. Mirroring resumes from this point.
type Tail struct {
	// VEnd is the source offset after the last visible batch. Without such a batch, it is the source offset at which the newest range of
	// the log begins.
	VEnd int64
	// ChainEnd is the source offset at which the last visible batch ends according to its header. It is below VEnd if the mirror has closed
	// gaps between that batch's records. The next batch's header states its distance from ChainEnd, so that readers can detect a lost
	// batch.
	ChainEnd int64
	P        int64 // the broker's offset after the last visible batch
	Position int64 // first source offset not yet mirrored
	Epoch    int32 // the leader epoch of the last source batch that was fetched, even if it was skipped, or -1
	Open     bool  // whether a source transaction is open at VEnd
	OpenAt   bool  // whether a source transaction is open at Position
	Gen      int16 // the number (generation) of the mirrored range that contains the last visible batch, or -1
	// Under is the generation that the mirror was putting into its batch headers when it reached Position. It differs from Gen if no batch
	// of that generation is visible yet.
	Under int16
	At    int64 // when the write was confirmed, in Unix ms
}

// WriteHistory is what the instance that mirrors a partition remembers about its own writes to the destination, beyond what the ledger
// stores. It gives a starting point when the log must be read back after an error.
type WriteHistory struct {
	Known  bool // whether the destination has confirmed Tail to this instance
	Tail   Tail
	Recent []Tail // a sample of earlier values of Tail, oldest first
	Unsure int64  // the broker's offset of the first write with an unknown outcome, or -1
	// NoResponse reports that the write at Unsure merely got no response, and no error is known. If that write has landed, the mirror keeps
	// it, because repeating it would shift all later offsets at the brokers (H25).
	NoResponse bool
	// UninspectedFrom, unless 0, is the offset of the first batch from another writer that has not been inspected yet. Reread must start at
	// or before this offset.
	UninspectedFrom int64
}

// RereadResult describes the end of a partition's copy, as [Reader.Reread] has found it by reading the destination's log back. Mirroring
// resumes from that end, or a failover ends the copy there.
type RereadResult struct {
	epoch.Recovered
	Anchor  *epoch.Checkpoint // the point from which the log was read; may be nil
	LastTS  int64             // the largest timestamp of the last visible batch in ms, or -1
	Foreign int               // the number of batches from other writers that were read, not counting transaction markers
}

// Reread reads the end of the log to find the last visible batch below ph.Bound. It is the first step of a failover, and of the recovery
// from an error.
func (d *Reader) Reread(
	ctx context.Context,
	c conns.Broker,
	l *epoch.Log,
	dst conns.Leader,
	ph Ends,
	cp *ledger.Checkpoint,
	m WriteHistory,
) (RereadResult, error) {
	anchor, err := d.findAnchor(ctx, c, l, dst, ph, cp, m)
	if err != nil {
		return RereadResult{}, err
	}
	in := epoch.RecoverInput{
		PStart: ph.Start, PEnd: ph.End, LeaderEpoch: dst.Epoch,
		Unsure: ph.Bound < ph.End || m.Unsure >= 0, UnsureBase: ph.Bound,
		// If another instance has mirrored the partition before, its last write may still land. MayLand then leads to a ledger write that
		// hides such a batch. A clean handover leaves no write in flight, but gets no special case, because taking a partition over needs a
		// ledger write anyway.
		MayLand: !m.Known, Checkpoint: anchor,
	}
	if d.Compacted {
		in.CleanedBelow = ph.End
	}
	return d.readTail(ctx, c, l, dst, in)
}

// findAnchor returns the point from which [Reader.Reread] reads the log forward, or nil. The point is the end of a visible batch, and lies
// as close below ph.Bound as possible.
//
// findAnchor prefers a write that was acknowledged to this instance, and then the position that is stored in the ledger (cp). If it has
// neither, it searches backwards from the log's end.
//
// On a compacted topic, the latest mirrored batches may never have been checked for hidden batches among them (H1). The search then starts
// before the last entry of l.Spans, so that Reread reads all these batches.
func (d *Reader) findAnchor(
	ctx context.Context,
	c conns.Broker,
	l *epoch.Log,
	dst conns.Leader,
	ph Ends,
	cp *ledger.Checkpoint,
	m WriteHistory,
) (*epoch.Checkpoint, error) {
	if m.UninspectedFrom > 0 {
		ph.Bound = min(ph.Bound, m.UninspectedFrom)
	}
	fits := func(at int64) bool { return at <= ph.Bound && at > ph.Start }
	if m.Known {
		// The end of the last acknowledged write is usable even if retention has removed that batch (t.P <= ph.Start). It still shows how
		// far the source was copied.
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
	// If neither this instance nor the ledger has a mirroring position, nothing shows that the batches of the last range in l.Spans were
	// ever checked. Some may be hidden, and the log cleaner could keep these in place of visible records (H1). So the search starts before
	// that range, and Reread then reads all of it.
	uninspected := d.Compacted && !m.Known && cp == nil
	if o := l.Open(); uninspected && o != nil && o.Kind == epoch.Mirrored {
		ph.Bound = min(ph.Bound, o.PStart)
	}
	return d.searchBackwards(ctx, c, l, dst, ph)
}

// readTail runs an [epoch.Recovery], and feeds it the batches that it requests from the log.
func (d *Reader) readTail(
	ctx context.Context,
	c conns.Broker,
	l *epoch.Log,
	dst conns.Leader,
	in epoch.RecoverInput,
) (RereadResult, error) {
	rec := l.Recover(in)
	var renumbered protocol.Batch // the last renumbered batch that may be visible
	ts, markers := int64(-1), 0
	for {
		from, to, more := rec.Next()
		if !more {
			break
		}
		err := conns.ReadBatches(ctx, c, dst.Target(d.Topic, d.Partition), from, to, func(raw protocol.Batch) error {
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
			return RereadResult{}, err
		}
	}
	got := rec.Result()
	if got.NeedVCount && len(renumbered) > 0 {
		b := logread.Header(renumbered)
		n, err := protocol.VirtualCount(renumbered)
		if err != nil {
			return RereadResult{}, fault.New(fault.Destination, "the destination's batch at offset %d can't be read: %w", b.P, err)
		}
		b.VCount = n
		rec.Feed(b)
		got = rec.Result()
	}
	return RereadResult{Recovered: got, Anchor: in.Checkpoint, LastTS: ts, Foreign: max(got.Count[epoch.Foreign]-markers, 0)}, nil
}

// searchBackwards returns the end of the last batch below the offset ph.Bound that appears to be visible, or nil. It reads backwards in
// growing steps. It judges each batch by its header alone, and so can't notice that an earlier batch is missing. Only reading forward, as
// readTail does from the result on, can notice that.
func (d *Reader) searchBackwards(ctx context.Context, c conns.Broker, l *epoch.Log, dst conns.Leader, ph Ends) (*epoch.Checkpoint, error) {
	var found *epoch.Checkpoint
	hi := ph.Bound
	for step := int64(1); hi > ph.Start && found == nil; step *= 4 {
		lo := max(ph.Start, hi-step)
		first := lo
		err := conns.ReadBatches(ctx, c, dst.Target(d.Topic, d.Partition), lo, hi, func(raw protocol.Batch) error {
			b := logread.Header(raw)
			first = min(first, b.P)
			if pl, v := l.Classify(b); v == epoch.Live && b.Stamped {
				// The end offset in the result must be exact, because it is not checked again. If the mirror has closed gaps between the
				// batch's records, the header doesn't give that offset (VCount is 0). It is then computed from the records.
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

// TailBeforeOpenSpan returns where the last visible batch ends, in both the source's and the broker's offsets. n is the partition's offset
// mapping. No batch may have been written yet to the last range in n.Spans.
func (d *Reader) TailBeforeOpenSpan(ctx context.Context, c conns.Broker, n *epoch.Log, dst conns.Leader, ph Ends) (Tail, error) {
	o := n.Open()
	t := Tail{VEnd: o.VStart, ChainEnd: o.VStart, P: min(o.PStart, ph.End), Gen: -1}
	found, err := d.searchBackwards(ctx, c, n, dst, ph)
	if err == nil && found != nil {
		t = Tail{VEnd: found.V, ChainEnd: found.ChainEnd, P: found.P, Open: found.Open, OpenAt: found.Open, Gen: found.Gen}
	}
	return t, err
}

// VisibleTail returns where a compacted partition ends for clients while the partition is being rebuilt. In a rebuild, the mirror appends a
// second copy of the records to the log (rec.Shadow), so that compaction can't keep hidden records in their place. Clients don't see that
// copy until it is complete.
func (d *Reader) VisibleTail(ctx context.Context, rec *ledger.PartitionState, dst conns.Leader) (ledger.Tail, error) {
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
		found, err := d.searchBackwards(ctx, c, l, dst, Ends{Start: start, End: o.PStart, Bound: o.PStart})
		if err == nil && found != nil {
			t.VEnd = min(found.V, o.VStart)
		}
		return err
	})
	return t, err
}

// AddSkippedOffsets raises got.Position, the source offset from which mirroring resumes. The log doesn't show offsets that the mirror has
// skipped without writing a batch, such as those of transaction markers. But consumers' positions may already lie beyond these offsets.
//
// If m.Known is set, the skipped offsets come from m. Otherwise they come from cp, the mirroring position that is stored in the ledger. rec
// is the partition's state in the ledger, and is needed only if cp is not nil.
func (m WriteHistory) AddSkippedOffsets(l *epoch.Log, ph Ends, rec *ledger.PartitionState, cp *ledger.Checkpoint, got *epoch.Recovered) {
	t := m.Tail
	switch {
	case l.Open() == nil || l.Open().Kind != epoch.Mirrored:
	case m.Known:
		got.Skip(l, ph.Bound, epoch.Checkpoint{Gen: t.Gen, Under: t.Under, Position: t.Position, Open: t.OpenAt})
	case cp == nil:
	case endsAtCheckpoint(got, cp) && got.Position < cp.Position && cp.Stands(rec):
		// The position in cp lies beyond the last record, because the mirror had skipped source offsets without records. That position is
		// still right: the log ends with the same record as when cp was stored, and has not been truncated since. This holds even if the
		// last batch was written again after a leader election (H31).
		got.Position = cp.Position
		got.Open = cp.Open
		got.LastEpoch = cp.LastEpoch
	default:
		got.Skip(l, ph.Bound, epoch.Checkpoint{Gen: cp.Gen, Under: cp.Under, Position: cp.Position, Open: cp.Open})
	}
}

// endsAtCheckpoint reports whether the last visible batch that was read from the log ends at the source offset that is stored in cp. It
// returns false if no visible batch was read.
func endsAtCheckpoint(got *epoch.Recovered, cp *ledger.Checkpoint) bool {
	return got.Basis == epoch.BasisLog && got.VEnd == cp.V
}
