package engine

import (
	"context"
	"fmt"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
)

// Physical translates v, an offset as clients see it, to the broker's offset, by reading the destination's log. It implements
// [groups.OffsetTranslator].
func (e *Engine) Physical(ctx context.Context, k partkey.Key, l *epoch.Log, v int64) (at int64, err error) {
	err = e.withDestLog(ctx, k, func(p *Partition, c *kconn.Conn, dst conns.Leader, ph destlog.Ends) (err error) {
		at, err = p.dest.PhysicalAt(ctx, c, l, dst, ph, v)
		return err
	})
	return at, err
}

// Virtual translates the broker's offset at to the offset that clients see, by reading the destination's log. It implements
// [groups.OffsetTranslator].
func (e *Engine) Virtual(ctx context.Context, k partkey.Key, l *epoch.Log, at int64) (v int64, err error) {
	err = e.withDestLog(ctx, k, func(p *Partition, c *kconn.Conn, dst conns.Leader, ph destlog.Ends) (err error) {
		if at > ph.End {
			v = groups.BeyondEnd
			return nil
		}
		v, err = p.dest.VirtualAt(ctx, c, l, dst, ph, max(at, ph.Start))
		return err
	})
	return v, err
}

// withDestLog calls f with a connection to the partition's leader on the destination, and with the start and end offsets of that leader's
// log.
func (e *Engine) withDestLog(
	ctx context.Context,
	k partkey.Key,
	f func(p *Partition, c *kconn.Conn, dst conns.Leader, ph destlog.Ends) error,
) error {
	p := e.Partition(k.Topic, k.Partition)
	if p == nil {
		return fmt.Errorf("partition %d of %s isn't mirrored here any more", k.Partition, k.Topic)
	}
	p.mu.Lock()
	rec, dst := p.rec, p.dst
	p.mu.Unlock()
	if rec == nil {
		return destlog.ErrNoTopic
	}
	if err := destlog.CheckReachable(rec, dst); err != nil {
		return err
	}
	return e.dst.With(ctx, dst.Addr, func(c *kconn.Conn) error {
		ph, err := p.dest.NativeEnds(ctx, c, dst)
		if err != nil {
			return err
		}
		return f(p, c, dst, ph)
	})
}
