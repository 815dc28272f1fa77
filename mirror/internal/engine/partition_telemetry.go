package engine

import (
	"context"
	"log/slog"
)

// A quiet partition costs only its memory, so partitions share what they can.

// countersOf returns the counters of a topic. mu is held.
func (e *Engine) countersOf(topic string) *partMetrics {
	if e.counters[topic] == nil {
		e.counters[topic] = e.Metrics.partition(e.Mirror, topic)
	}
	return e.counters[topic]
}

// partitionLog is the engine's log with a partition's name, which it formats only when a line is written.
type partitionLog struct{ p *Partition }

func (l partitionLog) named() slog.Handler {
	return l.p.eng.Logger.With("mirror", l.p.eng.Mirror, "topic", l.p.topic, "partition", l.p.partition).Handler()
}

func (l partitionLog) Enabled(ctx context.Context, level slog.Level) bool {
	return l.p.eng.Logger.Enabled(ctx, level)
}

func (l partitionLog) Handle(ctx context.Context, r slog.Record) error {
	return l.named().Handle(ctx, r)
}

func (l partitionLog) WithAttrs(attrs []slog.Attr) slog.Handler { return l.named().WithAttrs(attrs) }
func (l partitionLog) WithGroup(name string) slog.Handler       { return l.named().WithGroup(name) }
