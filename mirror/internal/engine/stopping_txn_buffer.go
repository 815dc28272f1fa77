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
	"github.com/lockstep-kafka/lockstep/mirror/internal/txnbuffer"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// The transaction buffer holds the fetched records that wait behind an open transaction of the source. A failover appends the buffer's
// committed records, and leaves out the open transactions (R5). The appended batches stay hidden until the ledger write that stores
// STOPPED. So clients see all of these records at once. If the instance crashes before that write, clients see none of them.

// appendTxnBuffer appends the committed records of the transaction buffer to the log, and updates st.Read with the new end. After an error,
// st.Read is nil, so the log is read again.
func (p *stopping) appendTxnBuffer(ctx context.Context, st *epoch.Stop, rec *ledger.PartitionState, dst conns.Leader) error {
	read := *st.Read
	st.Read = nil
	read.WindowDone = true
	from := max(read.Recovered.Position, rec.Log.Start)
	w, err := p.pipe.Leftover(ctx, txnbuffer.Start{Offset: from, Floor: from, Epoch: rec.Log.Chain.Truncate(from).Newest()}, !p.skipBuffer)
	if err != nil {
		return p.spoolError(err)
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

	// End the destination's open transactions first, because they would block the consumers of the appended records (H9). If the failover
	// noticed them only after appending, it would have to start over and append the same records again.
	stable, err := p.eng.ends.dst.StableOffset(ctx, dst.Addr, p.topic, p.partition, dst.Epoch)
	if err != nil {
		return err
	}
	if stable < read.PEnd {
		return p.endLocalTxns(ctx)
	}

	x := &txnBufferAppender{p: p.Partition, dst: dst, open: w.Open, end: w.End, brokerEnd: read.PEnd, merges: w.Merges && !p.unmerged}
	if x.end > from {
		if err := x.begin(ctx, rec, &read, from); err != nil {
			return err
		}
		switch err := x.run(ctx); {
		case err == nil:
		case pipeline.SpoolGone(err), unwritable(err):
			return p.fallBackAfterAppend(x, err)
		default:
			return err
		}
		read.Log = withVisibleEnd(x.log, read.Recovered.LivePEnd)
		read.PEnd = x.brokerEnd
		read.Recovered.Position = x.end
		read.Recovered.LivePEnd = x.brokerEnd
	}

	read.LeftOut = x.open
	read.Recovered.Open = read.Recovered.Open && !w.Whole
	st.Read = &read
	return nil
}

func (p *Partition) spoolError(err error) error {
	return fmt.Errorf("the failover waits for committed records that may be in the spool (to go on without them, "+
		"delete the topic %s on the destination): %w",
		pipeline.SpoolTopic(p.topic), err)
}

// unwritable reports whether err means that a batch can never be appended, so that retrying is useless.
func unwritable(err error) bool {
	var f *fault.Error
	return errors.As(err, &f) && (f.Kind == fault.Rejected || f.Kind == fault.SourceData)
}

// fallBackAfterAppend handles a permanent error while a failover appends the committed records that waited behind open transactions. If
// batches were being merged, the next try appends them one by one. Otherwise the waiting records are dropped, because a failover must stay
// possible. The failover's report then counts them as missing.
func (p *stopping) fallBackAfterAppend(x *txnBufferAppender, err error) error {
	if x.merges && !pipeline.SpoolGone(err) {
		p.unmerged = true
		return nil
	}
	p.slog.Error("records that were fetched can't be appended, and the partition fails over without them",
		"from", x.log.Open().VStart, "to", x.end, "err", err)
	p.pipe.Advance(pipeline.Done{TxnBuffer: pipeline.DropTxnBuffer})
	p.skipBuffer = true
	return nil
}

// txnBufferAppender is the task that, during a failover, appends to the destination's log the committed records that were still waiting
// behind an open transaction of the source. It leaves out the open transactions.
type txnBufferAppender struct {
	p      *Partition
	dst    conns.Leader
	open   []epoch.Txn // the open transactions, which are left out
	end    int64       // the source offset at which the buffer ends
	merges bool

	// log is the description of the log that the failover will store in the ledger. It includes the appended records.
	log       *epoch.Log
	brokerEnd int64 // the broker's end offset
	walk      chunks.Cursor
	gathered  chunks.Merger
	sizes     chunks.Sizer
	recoder   *protocol.Recoder
}

// begin prepares one try at appending the waiting records. It reserves a new number (generation) in the ledger. The try puts that number
// into the headers of its batches, so that a later try can't mistake them for its own.
func (x *txnBufferAppender) begin(ctx context.Context, rec *ledger.PartitionState, read *epoch.StopReading, from int64) error {
	gen, err := rec.Log.NextGeneration(nil)
	if err == nil {
		x.log, err = rec.Log.Cut(from, read.PEnd, read.PEpoch, gen)
	}
	if err != nil {
		return fault.New(fault.Ledger, "%w", err)
	}
	// If the log's last range was empty, Cut has replaced it, and has truncated the leader epoch history to that range's start. Restore the
	// history up to the first offset to append. It must keep the epochs of the transaction markers that were skipped before that offset.
	x.log.Chain = rec.Log.ChainBelow(from)
	vStart := x.log.Open().VStart
	x.walk = chunks.Cursor{Position: from, Floor: max(vStart, read.Recovered.VEnd), Epoch: x.log.Chain.Newest()}
	x.gathered.HoleBase = vStart
	x.recoder = protocol.NewRecoder(protocol.DefaultMaxOut)
	x.p.waitFor(ctx, []string{"the records that were committed behind open transactions to be appended"}, 0)
	return x.p.put(ctx, func(r *ledger.PartitionState) { r.Log.LastGen = gen })
}

func (x *txnBufferAppender) run(ctx context.Context) error {
	var records []byte
	for x.walk.Position < x.end {
		var err error
		records, err = x.p.pipe.ReadLeftover(ctx, records[:0], x.walk.Position, x.end)
		if err != nil {
			return x.p.spoolError(err)
		}
		var list []chunks.Chunk
		stop := chunks.Walk(&x.walk, -1, records, nil, func(c chunks.Chunk) { list = append(list, c) })
		if stop.Kind != chunks.EndOfRecords || len(list) == 0 {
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

// gather merges small batches, even across transaction markers. Each batch costs a round trip, and clients are waiting for the failover.
func (x *txnBufferAppender) gather(ctx context.Context, c chunks.Chunk) error {
	if c.Epoch != x.log.Chain.Newest() {
		x.log = x.log.WithEpoch(c.Epoch, c.Base)
	}
	if c.Batch == nil {
		// The failover omits the transactions that are still open on the source. If one of them commits there later, a failback truncates
		// the log at its first offset. So no merged batch may reach across that offset.
		if slices.ContainsFunc(x.open, func(t epoch.Txn) bool { return c.Base <= t.First && t.First < c.Next }) {
			return x.flush(ctx)
		}
		return nil
	}
	// FlagOpen warns that the log would end inside a transaction if this batch were the last. That can't happen here, because all appended
	// batches become visible together.
	c.Stamp.Flags &^= epoch.FlagOpen
	r := &x.gathered
	alone := !x.merges || !chunks.IsSmall(c)
	joins, sparse := r.CanAdd(&c, true, &x.sizes)
	if alone || !joins {
		if err := x.flush(ctx); err != nil {
			return err
		}
		sparse = chunks.HasHoles(c)
	}
	r.Add(c, sparse)
	if alone {
		return x.flush(ctx)
	}
	return nil
}

// flush appends the gathered records as one batch.
func (x *txnBufferAppender) flush(ctx context.Context) error {
	if x.gathered.Size() == 0 {
		return nil
	}
	c, parts := x.gathered.Take()
	c.Stamp.Gen = x.log.Open().Gen
	c.Stamp.Hole = x.gathered.NextHole(c.Base, c.Count)
	raw := c.Batch
	var err error
	if c.NeedsRecode || parts != nil {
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
	base, err := to.Extend(ctx, x.brokerEnd, raw)
	if err != nil {
		return err
	}
	x.brokerEnd = base + c.Count
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastTS = c.MaxTS
	return nil
}

// withVisibleEnd stores in l where the batches that were mirrored before the failover end. p is that end, as an offset of the broker. These
// batches are in the log's second-last range (span). Readers skip the rest of that range, so p must lie within it.
//
// The proxy uses the stored end to find out whether hidden batches follow. It must know that before the topic may become compacted, because
// the log cleaner could keep hidden records in place of visible ones (M17).
func withVisibleEnd(l *epoch.Log, p int64) *epoch.Log {
	switch n := len(l.Spans); {
	case n < 2 || l.Spans[n-2].Kind != epoch.Mirrored:
		return l // The log has no earlier range, or that range was written by clients and not by the mirror.
	case l.Spans[n-2].PEnd >= 0:
		return l // The span's end is already stored. PEnd is negative until then.
	case p <= l.Spans[n-2].PStart:
		return l // The last visible batch lies before the second-last span.
	}
	return l.WithLiveEnd(p)
}
