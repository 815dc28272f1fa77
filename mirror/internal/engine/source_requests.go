package engine

import (
	"context"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
)

// A partition obeys a failover only between two steps. So a step asks the source's leader through these functions, which don't
// wait for a source that was declared lost.

func (p *Partition) withSource(ctx context.Context, src conns.Leader, ask func(context.Context, *kconn.Conn) error) error {
	ctx, done := p.eng.UnlessLost(ctx)
	defer done()
	return p.eng.src.With(ctx, src.Addr, func(c *kconn.Conn) error { return ask(ctx, c) })
}

func (p *Partition) sourceOffset(ctx context.Context, src conns.Leader, which logread.Which) (int64, error) {
	ctx, done := p.eng.UnlessLost(ctx)
	defer done()
	return p.eng.ends.src.Look(ctx, src.Addr, p.topic, p.partition, src.Epoch, which)
}
