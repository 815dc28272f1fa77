package engine

import (
	"context"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
)

// withSource calls f with a connection to the source's leader, and cancels f's context if an operator declares the source lost. A
// partition's goroutine must not stay blocked on a lost source, because it could then not apply the failover command.

func (p *Partition) withSource(ctx context.Context, src conns.Leader, f func(context.Context, *kconn.Conn) error) error {
	ctx, done := p.eng.SourceContext(ctx)
	defer done()
	return p.eng.src.With(ctx, src.Addr, func(c *kconn.Conn) error { return f(ctx, c) })
}

func (p *Partition) sourceOffset(ctx context.Context, src conns.Leader, which logread.OffsetSpec) (int64, error) {
	ctx, done := p.eng.SourceContext(ctx)
	defer done()
	return p.eng.ends.src.ListOffset(ctx, src.Addr, p.topic, p.partition, src.Epoch, which)
}
