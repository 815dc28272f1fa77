package proxy

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/kafka/translate"
)

// translateWait limits the time for translating the offsets of one group request. After that time, the client gets a retriable error.
const translateWait = 10 * time.Second

// offsetTranslator converts between the offsets that clients see and the brokers' own offsets, by reading the brokers' logs. The proxy
// needs this for share groups, whose positions the broker keeps in its own offsets. It also needs this for a group's offsets from before a
// detach with same_offsets. It implements virtual.Translator.
type offsetTranslator struct {
	p       *Proxy
	cluster *cluster
	slots   chan struct{} // limits the number of concurrent look-ups
}

func (p *Proxy) newTranslator(of *cluster) *offsetTranslator {
	return &offsetTranslator{p, of, make(chan struct{}, 16)}
}

func (t *offsetTranslator) Go(work func(context.Context)) bool {
	return t.p.background(func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, translateWait)
		defer cancel()
		work(ctx)
	})
}

func (t *offsetTranslator) Translate(ctx context.Context, k partkey.Key, l *epoch.Log, offset int64, toBrokers bool) (int64, error) {
	return t.withSlot(ctx, k, func(part translate.Partition) (int64, error) {
		part.Log = l
		if toBrokers {
			return part.ToBrokers(ctx, offset)
		}
		return part.FromBrokers(ctx, offset)
	})
}

func (t *offsetTranslator) End(ctx context.Context, k partkey.Key) (int64, error) {
	return t.withSlot(ctx, k, func(part translate.Partition) (int64, error) { return part.End(ctx) })
}

func (t *offsetTranslator) withSlot(ctx context.Context, k partkey.Key, lookUp func(translate.Partition) (int64, error)) (int64, error) {
	select {
	case t.slots <- struct{}{}:
		defer func() { <-t.slots }()
	case <-ctx.Done():
		return 0, ctx.Err()
	}
	return lookUp(translate.Partition{Client: t.cluster.topology.client, Topic: k.Topic, Partition: k.Partition})
}
