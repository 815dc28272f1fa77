package engine

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
	"github.com/lockstep-kafka/lockstep/mirror/internal/epochrewrite"
	"github.com/lockstep-kafka/lockstep/mirror/internal/epochstate"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
)

// Reader returns a reader of a partition's log on the destination.
func (e *Engine) Reader(topic string, partition int32, compacted bool) *destlog.Reader {
	return &destlog.Reader{Topic: topic, Partition: partition, Compacted: compacted, Pool: e.dst, Offsets: e.ends.dst}
}

// findLastVisible finds the last batch in the destination's log that is visible to clients. It searches below ph.Bound, which is an offset
// of the broker. If it comes across batches that the mirror has not written, it counts them in the metrics.
func (p *Partition) findLastVisible(
	ctx context.Context,
	c conns.Broker,
	l *epoch.Log,
	dst conns.Leader,
	ph destlog.Ends,
	cp *ledger.Checkpoint,
	m destlog.WriteHistory,
) (epoch.Recovered, *epoch.Checkpoint, error) {
	got, err := p.dest.Reread(ctx, c, l, dst, ph, cp, m)
	if err != nil {
		return epoch.Recovered{}, nil, err
	}
	p.mu.Lock()
	p.lastTS = got.LastTS
	p.mu.Unlock()
	if got.Foreign > 0 {
		p.met.Foreign.Add(float64(got.Foreign))
		p.incidents.direct.Store(new(time.Now()))
	}
	return got.Recovered, got.Anchor, nil
}

// rewriteStranded repairs the log after the destination's leader epoch has changed during mirroring. Clients see a mirrored batch only if
// the broker has appended it under the leader epoch stored in the ledger. So batches acknowledged under the new epoch are hidden, and
// rewriteStranded appends them again (H31). It returns nil if there is no such batch.
//
// It does nothing while a compacted log is being copied again, because clients then still read the previous copy.
func (p *Partition) rewriteStranded(
	ctx context.Context,
	k *epochrewrite.Rewriter,
	rec *ledger.PartitionState,
	r epochrewrite.LogState,
) (*epochrewrite.Result, error) {
	if rec.Shadow != nil {
		return nil, nil
	}
	rewritten, err := k.Rewrite(ctx, epochrewrite.Deps{
		Dest: p.dest, Logger: p.slog, MayMerge: p.pipe.Merges(), Timeout: p.eng.Tuning.ProduceTimeout,
		Reserve: func(ctx context.Context, gen int16) error {
			return p.put(ctx, func(r *ledger.PartitionState) { r.Log.LastGen = gen })
		},
	}, r)
	if rewritten != nil {
		p.shared.Forget(max(r.Recovered.LivePEnd, 0))
	}
	return rewritten, err
}

// ownWrites returns what this instance knows about its own writes to the destination's log. The caller holds mu.
func (p *Partition) ownWrites() destlog.WriteHistory {
	m := p.pipe.WriteHistory()
	m.Known = p.tailKnown
	return m
}

// reopenNativeSpan repairs a log that has failed over. The ledger stores the broker's offset at which clients' writes begin, and the
// destination has lost records below that offset. reopenNativeSpan stores a new offset that fits the shorter log.
func (p *Partition) reopenNativeSpan(ctx context.Context, rec *ledger.PartitionState, dst conns.Leader, r epoch.Repair) error {
	l := &rec.Log
	var vEnd int64
	err := p.eng.dst.Share(ctx, dst.Addr, func(c conns.Broker) error {
		ph, err := p.dest.NativeEnds(ctx, c, dst)
		if err != nil {
			return err
		}
		ph.End = min(ph.End, r.P)
		ph.Bound = ph.End
		vEnd, err = p.visibleEnd(ctx, c, l, dst, ph)
		return err
	})
	if err != nil {
		return err
	}
	self, _ := p.eng.Clusters()
	// From now on, the leader epoch that clients see for new writes is based on the current leader's epoch.
	b, err := epochstate.BookOf(rec, self).Repair(r, vEnd)
	if err != nil {
		return fault.New(fault.Ledger, "%w", err)
	}
	p.met.countGeneration("native_lost")
	p.slog.Warn("the destination lost records that were written here, so the leader epoch is raised",
		"was", *l.Open(), "now", *b.Log.Open(), "epoch", dst.Epoch)
	return p.put(ctx, func(n *ledger.PartitionState) {
		epochstate.SetBook(n, b)
		n.Checked = dst.Epoch
	})
}

// visibleEnd returns the offset, as clients see it, after the last visible record below the broker's offset ph.End.
func (p *Partition) visibleEnd(ctx context.Context, c conns.Broker, l *epoch.Log, dst conns.Leader, ph destlog.Ends) (int64, error) {
	if i := l.SpanAtP(ph.End - 1); i >= 0 && l.Spans[i].Kind == epoch.Native {
		v := l.Spans[i].VStart + ph.End - l.Spans[i].PStart
		if i+1 < len(l.Spans) {
			v = min(v, l.Spans[i+1].VStart)
		}
		return v, nil
	}
	got, _, err := p.findLastVisible(ctx, c, l, dst, ph, nil, destlog.WriteHistory{Unsure: -1})
	return got.VEnd, err
}
