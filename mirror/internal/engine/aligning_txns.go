package engine

import (
	"context"
	"fmt"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
)

// At a failback the old source looks at the transactions that the failover left
// out (R7). The aborted ones make no difference. One that committed here is
// missing on the other cluster, so the cut goes down to its first record.

// nativeAt is the physical offset of a virtual one in a native span, or -1.
func nativeAt(l *epoch.Log, v int64) int64 {
	i := l.SpanAtV(v)
	if i < 0 || l.Spans[i].Kind != epoch.Native {
		return -1
	}
	return l.Spans[i].PStart + v - l.Spans[i].VStart
}

// alignAbort aborts those of the transactions that are still open here.
func (p *aligning) alignAbort(ctx context.Context, al *epoch.Alignment, leftOut []epoch.Txn) error {
	p.waitFor(ctx, []string{"the abort of the transactions that the failover left out"}, awaitPause)
	al.Local = nil
	txns := slices.Clone(leftOut)
	for i := range txns {
		txns[i].First = nativeAt(al.Book.Log, txns[i].First)
	}
	found, err := p.eng.AbortTxns(ctx, partkey.Of(p.topic, p.partition), txns)
	if err != nil {
		return fmt.Errorf("abort the transactions that the failover left out: %w", err)
	}
	al.Aborted = !found
	return nil
}

// alignTxns finds up to where the transactions below step.T ended here as they did
// for the other cluster.
func (p *aligning) alignTxns(ctx context.Context, al *epoch.Alignment, step epoch.AlignStep, dst conns.Leader) error {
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
			aborted, err := p.dest.AbortedHere(ctx, c, dst, ph, t.Producer, nativeAt(l, t.First))
			if err != nil {
				return err
			}
			if !aborted {
				agreed = t.First
			}
		}
		if last := nativeAt(l, step.T-1); step.Spanning && last >= ph.Start {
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
