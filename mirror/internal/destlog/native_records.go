package destlog

import (
	"context"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// BrokerEpochs returns the broker's own leader epoch history, from the broker's offset from on. No Kafka API lists this history (M25). So
// BrokerEpochs reads a batch, requests the end offset of that batch's epoch, and repeats from that offset.
func (d *Reader) BrokerEpochs(ctx context.Context, c conns.Broker, dst conns.Leader, from int64, ph Ends) (epoch.Chain, error) {
	w := epoch.NewChainWalk(max(from, ph.Start), ph.End)
	for !w.Done() {
		e := int32(-1)
		err := conns.ReadBatches(ctx, c, dst.Target(d.Topic, d.Partition), w.Read(), ph.End, func(raw protocol.Batch) error {
			e = raw.PartitionLeaderEpoch()
			return errFound
		})
		if err := ignoreFound(err); err != nil {
			return nil, err
		}
		ask := w.Batch(e)
		if w.Done() {
			break
		}
		_, end, err := conns.EndOfEpoch(ctx, c, d.Topic, d.Partition, dst.Epoch, ask)
		if err != nil {
			return nil, err
		}
		w.Answer(end)
	}
	chain := w.Chain()
	if dst.Epoch > chain.Newest() {
		// The current epoch has no batch yet, so it begins at the end of the log, as it does for the broker.
		chain = chain.Assign(dst.Epoch, ph.End)
	}
	return chain, nil
}

// NativeEpochs returns the broker's leader epoch history for s, the range of the log that clients have been writing since the failover. The
// history normally starts at the last batch before s. If the broker has lost records from before the failover, the history starts where
// that loss begins.
func (d *Reader) NativeEpochs(ctx context.Context, c conns.Broker, s *epoch.Span, dst conns.Leader, ph Ends) (epoch.Chain, error) {
	from := max(s.PStart-1, 0)
	e, end, err := conns.EndOfEpoch(ctx, c, d.Topic, d.Partition, dst.Epoch, s.PEpoch)
	if err != nil {
		return nil, err
	}
	if e == s.PEpoch && end >= s.PStart {
		// The broker has lost no records from before the failover. No batch is read to confirm the epoch, because the log cleaner may have
		// removed every batch of that epoch (H4).
		rest, err := d.BrokerEpochs(ctx, c, dst, end, ph)
		chain := epoch.Chain{{Epoch: e, Start: min(max(from, ph.Start), ph.End)}}
		for _, x := range rest {
			chain = chain.Assign(x.Epoch, x.Start)
		}
		return chain, err
	}
	if end >= 0 {
		from = min(from, end)
	}
	return d.BrokerEpochs(ctx, c, dst, from, ph)
}

// ReadFailoverEnd queries how the destination's log ends at a failover, for the step [epoch.StopLook]. It returns the leader's log end
// offset, at which clients' writes will begin. It also returns the leader epoch of the batch before read.PEnd, where an earlier step found
// the log to end.
func (d *Reader) ReadFailoverEnd(
	ctx context.Context,
	c conns.Broker,
	l *epoch.Log,
	dst conns.Leader,
	read *epoch.StopReading,
	start int64,
) (*epoch.StopOpened, error) {
	o := &epoch.StopOpened{PEpoch: dst.Epoch, Last: -1}
	if i := l.SpanAtP(read.PEnd - 1); i >= 0 && l.Spans[i].Kind == epoch.Mirrored && read.Recovered.LivePEnd == read.PEnd {
		// All visible batches of a mirrored range have the leader epoch that the ledger stores for the range. The last batch is visible, so
		// it need not be fetched.
		o.Last = l.Spans[i].PEpoch
	} else {
		err := conns.ReadBatches(ctx, c, dst.Target(d.Topic, d.Partition),
			max(read.PEnd-1, start), read.PEnd, func(b protocol.Batch) error {
				o.Last = b.PartitionLeaderEpoch()
				return nil
			})
		if err != nil {
			return nil, err
		}
	}
	// The end of the current leader epoch is the leader's log end offset, which may lie above the high watermark. Only the leader of that
	// epoch responds to this request.
	_, end, err := conns.EndOfEpoch(ctx, c, d.Topic, d.Partition, dst.Epoch, dst.Epoch)
	o.PEnd = end
	if end < 0 { // The epoch has no batch.
		o.PEnd = read.PEnd
	}
	return o, err
}

// LocalLog describes the destination's log for the state LOG_ALIGNMENT. stable is the broker's last stable offset.
func (d *Reader) LocalLog(
	ctx context.Context,
	c conns.Broker,
	l *epoch.Log,
	dst conns.Leader,
	ph Ends,
	stable int64,
) (_ *epoch.LocalLog, err error) {
	out := &epoch.LocalLog{PEnd: ph.End, PEpoch: dst.Epoch}
	o := l.Open()
	out.LSOBehind = stable < ph.End
	if o == nil {
		return out, nil
	}
	out.VStart = max(l.Start, l.Spans[0].VStart)
	if o.Kind != epoch.Native {
		return out, nil // The log has already been truncated.
	}
	if s := l.Spans[0]; s.Kind == epoch.Native && ph.Start > s.PStart {
		out.VStart = max(out.VStart, s.VStart+ph.Start-s.PStart)
	}
	out.Broker, err = d.NativeEpochs(ctx, c, o, dst, ph)
	if err != nil {
		return nil, err
	}
	out.VEnd = l.NativeEnd(ph.End)
	out.LSO = out.VEnd
	out.LiveNative = hasVisibleNative(l, ph)
	if out.LSOBehind {
		out.LSO, err = d.VirtualAt(ctx, c, l, dst, ph, stable)
	}
	return out, err
}

// hasVisibleNative reports whether any records that clients wrote to this cluster are still visible. Records below the log start offset
// don't count, although the broker may still have them.
func hasVisibleNative(l *epoch.Log, ph Ends) bool {
	for i := range l.Spans {
		s := &l.Spans[i]
		if s.Kind != epoch.Native {
			continue
		}
		to, room := ph.End, ph.End
		if i+1 < len(l.Spans) {
			to = l.Spans[i+1].PStart
			room = s.PStart + l.Spans[i+1].VStart - s.VStart
		}
		if min(to, room, ph.End) > max(s.PStart, ph.Start, s.PStart+l.Start-s.VStart) {
			return true
		}
	}
	return false
}

// HasClientRecords reports whether the log still has visible records that clients wrote to the destination.
func (d *Reader) HasClientRecords(ctx context.Context, rec *ledger.PartitionState, dst conns.Leader) (native bool, err error) {
	err = d.Pool.Share(ctx, dst.Addr, func(c conns.Broker) error {
		ph, err := d.NativeEnds(ctx, c, dst)
		native = err == nil && hasVisibleNative(&rec.Log, ph)
		return err
	})
	return native, err
}
