package proxy

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/kafka/translate"
)

// translateWait bounds the look-ups for one request of a group, which is then told to try again.
const translateWait = 10 * time.Second

// translator converts the offsets of share groups, and of groups whose topics are detached with their offsets. It implements
// virtual.Translator.
type translator struct {
	p     *Proxy
	of    *cluster
	turns chan struct{} // bounds the look-ups under way
}

func (p *Proxy) translator(of *cluster) *translator {
	return &translator{p, of, make(chan struct{}, 16)}
}

func (t *translator) Go(work func(context.Context)) bool {
	return t.p.background(func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, translateWait)
		defer cancel()
		work(ctx)
	})
}

func (t *translator) Translate(ctx context.Context, k partkey.Key, l *epoch.Log, offset int64, toBrokers bool) (int64, error) {
	return t.inTurn(ctx, k, func(part translate.Partition) (int64, error) {
		part.Log = l
		if toBrokers {
			return part.ToBrokers(ctx, offset)
		}
		return part.FromBrokers(ctx, offset)
	})
}

func (t *translator) End(ctx context.Context, k partkey.Key) (int64, error) {
	return t.inTurn(ctx, k, func(part translate.Partition) (int64, error) { return part.End(ctx) })
}

func (t *translator) inTurn(ctx context.Context, k partkey.Key, look func(translate.Partition) (int64, error)) (int64, error) {
	select {
	case t.turns <- struct{}{}:
		defer func() { <-t.turns }()
	case <-ctx.Done():
		return 0, ctx.Err()
	}
	return look(translate.Partition{Client: t.of.topology.client, Topic: k.Topic, Partition: k.Partition})
}
