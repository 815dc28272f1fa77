package engine

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
	"github.com/lockstep-kafka/lockstep/mirror/internal/epochstate"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/stranded"
)

// Reader returns a reader of a partition's log on the destination.
func (e *Engine) Reader(topic string, partition int32, compacted bool) *destlog.Reader {
	return &destlog.Reader{Topic: topic, Partition: partition, Compacted: compacted, Pool: e.dst, Offsets: e.ends.dst}
}

// reread finds the last live batch below ph.Bound, and counts the writes of others that it passes.
func (p *Partition) reread(
	ctx context.Context,
	c conns.Broker,
	l *epoch.Log,
	dst conns.Leader,
	ph destlog.Ends,
	cp *ledger.Checkpoint,
	m destlog.Written,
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
		p.past.direct.Store(new(time.Now()))
	}
	return got.Recovered, got.Anchor, nil
}

// keep writes again what the destination has confirmed under a leader epoch that the open span doesn't accept (H31). It
// returns nil if there is no such batch. A shadow's batches need no keeping, because the log shown has their records.
func (p *Partition) keep(ctx context.Context, k *stranded.Rewriter, rec *ledger.PartitionState, r stranded.Reading) (*stranded.Kept, error) {
	if rec.Shadow != nil {
		return nil, nil
	}
	kept, err := k.Keep(ctx, stranded.Owner{
		Dest: p.dest, Logger: p.slog, Merges: p.pipe.Merges(), Timeout: p.eng.Tuning.ProduceTimeout,
		Reserve: func(ctx context.Context, gen int16) error {
			return p.put(ctx, func(r *ledger.PartitionState) { r.Log.LastGen = gen })
		},
	}, r)
	if kept != nil {
		p.live.Forget(max(r.Recovered.LivePEnd, 0))
	}
	return kept, err
}

// written is what this owner knows about its own writes. mu is held.
func (p *Partition) written() destlog.Written {
	m := p.pipe.Written()
	m.Known = p.everRan
	return m
}

// repair opens a native span in place of the one whose beginning is lost.
func (p *Partition) repair(ctx context.Context, rec *ledger.PartitionState, dst conns.Leader, r epoch.Repair) error {
	l := &rec.Log
	var vEnd int64
	err := p.eng.dst.Share(ctx, dst.Addr, func(c conns.Broker) error {
		ph, err := p.dest.NativeEnds(ctx, c, dst)
		if err != nil {
			return err
		}
		ph.End = min(ph.End, r.P)
		ph.Bound = ph.End
		vEnd, err = p.liveEnd(ctx, c, l, dst, ph)
		return err
	})
	if err != nil {
		return err
	}
	self, _ := p.eng.Clusters()
	// Clients' writes are shown under the current leader's epoch from now on.
	b, err := epochstate.Of(rec, self).Repair(r, vEnd)
	if err != nil {
		return fault.New(fault.Ledger, "%w", err)
	}
	p.met.generation("native_lost")
	p.slog.Warn("the destination lost records that were written here, so the leader epoch is raised",
		"was", *l.Open(), "now", *b.Log.Open(), "epoch", dst.Epoch)
	return p.put(ctx, func(n *ledger.PartitionState) {
		epochstate.Set(n, b)
		n.Checked = dst.Epoch
	})
}

// liveEnd returns the virtual end of the live records below ph.end.
func (p *Partition) liveEnd(ctx context.Context, c conns.Broker, l *epoch.Log, dst conns.Leader, ph destlog.Ends) (int64, error) {
	if i := l.SpanAtP(ph.End - 1); i >= 0 && l.Spans[i].Kind == epoch.Native {
		v := l.Spans[i].VStart + ph.End - l.Spans[i].PStart
		if i+1 < len(l.Spans) {
			v = min(v, l.Spans[i+1].VStart)
		}
		return v, nil
	}
	got, _, err := p.reread(ctx, c, l, dst, ph, nil, destlog.Written{Unsure: -1})
	return got.VEnd, err
}
