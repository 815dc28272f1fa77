package engine

import (
	"context"
	"fmt"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
)

// A failover doesn't copy the transactions that are still open on the source. At the failback, the former source checks how these
// transactions have ended in its own log (R7). An aborted transaction makes no difference. A committed transaction exists only on the
// former source, so its records are diverged records. The failback hides them by truncating the former source's log at the transaction's
// first record.

// nativePhysicalOffset translates v, an offset as clients see it, to the broker's offset. It returns -1 unless v lies in a range of the log
// that clients have written.
func nativePhysicalOffset(l *epoch.Log, v int64) int64 {
	i := l.SpanAtV(v)
	if i < 0 || l.Spans[i].Kind != epoch.Native {
		return -1
	}
	return l.Spans[i].PStart + v - l.Spans[i].VStart
}

// abortLeftOutTxns is part of a failback. leftOut lists the transactions that the earlier failover didn't copy, because they were open.
// Each one that is still open on the former source, which is now the destination, is aborted.
func (p *aligning) abortLeftOutTxns(ctx context.Context, al *epoch.Alignment, leftOut []epoch.Txn) error {
	p.waitFor(ctx, []string{"the abort of the transactions that the failover left out"}, awaitPause)
	al.Local = nil
	txns := slices.Clone(leftOut)
	for i := range txns {
		txns[i].First = nativePhysicalOffset(al.Book.Log, txns[i].First)
	}
	found, err := p.eng.AbortTxns(ctx, partkey.Of(p.topic, p.partition), txns)
	if err != nil {
		return fmt.Errorf("abort the transactions that the failover left out: %w", err)
	}
	al.Aborted = !found
	return nil
}

// findAgreedOffset finds the highest offset below which every transaction has the same outcome on both clusters, and stores it in
// al.Agreed. The result is never above step.T, the offset at which the log is to be truncated.
func (p *aligning) findAgreedOffset(ctx context.Context, al *epoch.Alignment, step epoch.AlignStep, dst conns.Leader) error {
	return p.eng.dst.Share(ctx, dst.Addr, func(c conns.Broker) error {
		ph, err := p.dest.NativeEnds(ctx, c, dst)
		if err != nil {
			return err
		}
		l := al.Book.Log
		agreed := step.T
		leftOut := step.Pair.LeftOut()
		for _, t := range leftOut {
			if t.First >= agreed {
				break
			}
			aborted, err := p.dest.IsAborted(ctx, c, dst, ph, t.Producer, nativePhysicalOffset(l, t.First))
			if err != nil {
				return err
			}
			if !aborted {
				agreed = t.First
			}
		}
		if last := nativePhysicalOffset(l, step.T-1); step.Spanning && last >= ph.Start {
			span := &l.Spans[l.SpanAtP(last)]
			ph.Start = max(ph.Start, span.PStart)
			spanning, err := p.dest.SpanningTxns(ctx, c, dst, ph, last+1)
			if err != nil {
				return err
			}
			for id, first := range spanning {
				if t := (epoch.Txn{Producer: id, First: first - span.PStart + span.VStart}); !slices.Contains(leftOut, t) {
					agreed = min(agreed, t.First)
				}
			}
		}
		al.Agreed = &agreed
		return nil
	})
}
