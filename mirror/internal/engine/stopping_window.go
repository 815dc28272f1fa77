package engine

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
	"github.com/lockstep-kafka/lockstep/mirror/internal/produce"
	"github.com/lockstep-kafka/lockstep/mirror/internal/window"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// STOPPING appends what has committed in the window and leaves out the open
// transactions (R5). It writes a generation that no span names yet, so readers see
// all of it with the ledger write that says STOPPED, or nothing after a crash.

// stopWindow appends the window and extends st.Read by it. If it fails, the log
// has to be read again.
func (p *stopping) stopWindow(ctx context.Context, st *epoch.Stop, rec *ledger.PartitionState, dst conns.Leader) error {
	read := *st.Read
	st.Read = nil
	read.WindowDone = true
	from := max(read.Recovered.Position, rec.Log.Start)
	w, err := p.pipe.Leftover(ctx, window.Start{Offset: from, Floor: from, Epoch: rec.Log.Chain.Truncate(from).Newest()}, !p.noWindow)
	if err != nil {
		return p.spoolBlocks(err)
	}
	if w == nil {
		st.Read = &read
		return nil
	}
	if p.eng.Journal != nil {
		if keeps := p.eng.Journal.Keeps(p.Key()); keeps != nil {
			p.pipe.SettleLeftover(w, keeps)
		}
	}

	// The span can't open behind a local transaction, which would hold its readers back (H9), and each further try
	// would append the window again.
	stable, err := p.eng.ends.dst.Stable(ctx, dst.Addr, p.topic, p.partition, dst.Epoch)
	if err != nil {
		return err
	}
	if stable < read.PEnd {
		return p.endLocalTxns(ctx)
	}

	x := &windowCopy{p: p.Partition, dst: dst, open: w.Open, end: w.End, at: read.PEnd, merges: w.Merges && !p.unmerged}
	if x.end > from {
		if err := x.begin(ctx, rec, &read, from); err != nil {
			return err
		}
		switch err := x.run(ctx); {
		case err == nil:
		case pipeline.SpoolGone(err), unwritable(err):
			return p.windowFailed(x, err)
		default:
			return err
		}
		read.Log = withLiveEnd(x.log, read.Recovered.LivePEnd)
		read.PEnd = x.at
		read.Recovered.Position = x.end
		read.Recovered.LivePEnd = x.at
	}

	read.LeftOut = x.open
	read.Recovered.Open = read.Recovered.Open && !w.Whole
	st.Read = &read
	return nil
}

func (p *Partition) spoolBlocks(err error) error {
	return fmt.Errorf("the failover waits for committed records that may be in the spool (to go on without them, "+
		"delete the topic %s on the destination): %w",
		pipeline.SpoolTopic(p.topic), err)
}

// unwritable reports whether a batch can't be appended however often it is tried.
func unwritable(err error) bool {
	var f *fault.Error
	return errors.As(err, &f) && (f.Kind == fault.Rejected || f.Kind == fault.SourceData)
}

// windowFailed decides how the stop goes on after an error that won't pass: with
// the batches one by one, or else without the window. A failover must stay
// possible, and its report counts the window as missing.
func (p *stopping) windowFailed(x *windowCopy, err error) error {
	if x.merges && !pipeline.SpoolGone(err) {
		p.unmerged = true
		return nil
	}
	p.slog.Error("records that were fetched can't be appended, and the partition fails over without them",
		"from", x.log.Open().VStart, "to", x.end, "err", err)
	p.pipe.Advance(pipeline.Done{Window: pipeline.DropWindow})
	p.noWindow = true
	return nil
}

// windowCopy appends one window.
type windowCopy struct {
	p      *Partition
	dst    conns.Leader
	open   []epoch.Txn // left out
	end    int64       // of the window
	merges bool

	log      *epoch.Log // as it will be, with the window in its open span
	at       int64      // the physical end
	walk     chunks.Cursor
	gathered chunks.Run
	recoder  *protocol.Recoder
}

// begin reserves a generation in the ledger, so that no later try takes this one's
// batches for its own.
func (x *windowCopy) begin(ctx context.Context, rec *ledger.PartitionState, read *epoch.StopReading, from int64) error {
	gen, err := rec.Log.NextGeneration(nil)
	if err == nil {
		x.log, err = rec.Log.Cut(from, read.PEnd, read.PEpoch, gen)
	}
	if err != nil {
		return fault.New(fault.Ledger, "%w", err)
	}
	// The span begins lower where it replaces an empty one; the epochs of the markers
	// in between still count.
	x.log.Chain = rec.Log.Chain.Truncate(from)
	vStart := x.log.Open().VStart
	x.walk = chunks.Cursor{Position: from, Floor: max(vStart, read.Recovered.VEnd), Epoch: x.log.Chain.Newest()}
	x.gathered.ChainEnd = vStart
	x.recoder = protocol.NewRecoder(protocol.DefaultMaxOut)
	x.p.waitFor(ctx, []string{"the records that were committed behind open transactions to be appended"}, 0)
	return x.p.put(ctx, func(r *ledger.PartitionState) { r.Log.LastGen = gen })
}

func (x *windowCopy) run(ctx context.Context) error {
	var records []byte
	for x.walk.Position < x.end {
		var err error
		records, err = x.p.pipe.ReadLeftover(ctx, records[:0], x.walk.Position, x.end)
		if err != nil {
			return x.p.spoolBlocks(err)
		}
		var list []chunks.Chunk
		stop := chunks.Walk(&x.walk, -1, records, nil, func(c chunks.Chunk) { list = append(list, c) })
		if stop.Kind != chunks.StopNone || len(list) == 0 {
			return fault.New(fault.SourceData, "the fetched batches don't join the log at offset %d", x.walk.Position)
		}
		for _, c := range list {
			if err := x.gather(ctx, c); err != nil {
				return err
			}
		}
		if err := x.flush(ctx); err != nil {
			return err
		}
	}
	return nil
}

// gather joins small batches, also across markers: every batch costs a round trip
// while clients wait for the failover.
func (x *windowCopy) gather(ctx context.Context, c chunks.Chunk) error {
	if c.Epoch != x.log.Chain.Newest() {
		x.log = x.log.WithEpoch(c.Epoch, c.Base)
	}
	if c.Batch == nil {
		// A failback may cut where a transaction that is left out begins.
		if slices.ContainsFunc(x.open, func(t epoch.Txn) bool { return c.Base <= t.First && t.First < c.Next }) {
			return x.flush(ctx)
		}
		return nil
	}
	c.Stamp.Flags &^= epoch.FlagOpen // the span is shown whole or not at all
	r := &x.gathered
	alone := !x.merges || !chunks.Small(c)
	joins, sparse := r.Joins(c, true)
	if alone || !joins {
		if err := x.flush(ctx); err != nil {
			return err
		}
		sparse = chunks.Holed(c)
	}
	r.Add(c, sparse)
	if alone {
		return x.flush(ctx)
	}
	return nil
}

// flush appends what is gathered as one batch.
func (x *windowCopy) flush(ctx context.Context) error {
	if x.gathered.Size() == 0 {
		return nil
	}
	c, parts := x.gathered.Take()
	c.Stamp.Gen = x.log.Open().Gen
	c.Stamp.Hole = x.gathered.Hole(c.Base, c.Count)
	raw := c.Batch
	var err error
	if c.Slow || parts != nil {
		raw, err = chunks.Recode(x.recoder, c.Batch, parts, c.Stamp)
	} else {
		err = raw.WriteStamp(c.Stamp)
	}
	if err != nil {
		return fault.New(fault.SourceData, "the source's batch at offset %d can't be prepared for the destination: %w", c.Base, err)
	}
	p := x.p
	to := produce.Log{
		Pool:      p.eng.dst,
		Leader:    x.dst,
		Topic:     p.topic,
		Partition: p.partition,
		Compacted: p.compacted,
		Timeout:   p.eng.Tuning.ProduceTimeout,
	}
	base, err := to.Extend(ctx, x.at, raw)
	if err != nil {
		return err
	}
	x.at = base + c.Count
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastTS = c.MaxTS
	return nil
}

// withLiveEnd notes p as the broker's offset at which the batches that clients see end, in the stretch of mirrored batches (the span) that
// a failover has closed. That is the last span but one. The end tells the proxy whether hidden batches follow, and so whether the topic may
// become compacted (M17). Readers skip what follows, so p must lie in that span.
func withLiveEnd(l *epoch.Log, p int64) *epoch.Log {
	switch n := len(l.Spans); {
	case n < 2 || l.Spans[n-2].Kind != epoch.Mirrored:
		return l // No span precedes the newest, or that one holds what clients have written here.
	case l.Spans[n-2].PEnd >= 0:
		return l // Its end is noted already. It is negative until then.
	case p <= l.Spans[n-2].PStart:
		return l // The last batch that clients see lies before that span.
	}
	return l.WithLiveEnd(p)
}
