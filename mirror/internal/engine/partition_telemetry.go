package engine

import (
	"context"
	"log/slog"
)

// An inactive partition costs only memory. To save that memory, partitions share their counters and their logger.

// countersOf returns the counters of a topic. The caller holds mu.
func (e *Engine) countersOf(topic string) *topicMetrics {
	if e.counters[topic] == nil {
		e.counters[topic] = e.Metrics.forTopic(e.Mirror, topic)
	}
	return e.counters[topic]
}

// partitionLogHandler is a [slog.Handler] that adds the mirror, topic and partition number to each line of the engine's logger. It formats
// these attributes only when a line is written, which saves memory in each partition.
type partitionLogHandler struct{ p *Partition }

func (l partitionLogHandler) named() slog.Handler {
	return l.p.eng.Logger.With("mirror", l.p.eng.Mirror, "topic", l.p.topic, "partition", l.p.partition).Handler()
}

func (l partitionLogHandler) Enabled(ctx context.Context, level slog.Level) bool {
	return l.p.eng.Logger.Enabled(ctx, level)
}

func (l partitionLogHandler) Handle(ctx context.Context, r slog.Record) error {
	return l.named().Handle(ctx, r)
}

func (l partitionLogHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return l.named().WithAttrs(attrs)
}

func (l partitionLogHandler) WithGroup(name string) slog.Handler { return l.named().WithGroup(name) }
