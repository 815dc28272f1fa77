// Package rescue deals with a ledger that was lost while its topics remain.
//
// An empty ledger looks like a new installation, so [Site.Survey] looks for topics that an earlier ledger has described
// (find_lost.go, find_lost_sample.go). It marks their partitions as lost, and the proxy refuses those. Their records come back from
// an export (export.go), or from the stamps in their logs and the descriptions of their stops (rebuild.go, replay.go).
// Neither writes a record that the log doesn't bear out. The descriptions lie in a topic of their own (failovers.go, failovers_writer.go).
//
// rename.go gives a ledger of an earlier release today's name.
package rescue

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Site is a destination cluster with its ledger. The view must be running.
type Site struct {
	Client *kgo.Client
	View   *ledger.View
	Writer *ledger.Writer
}

// Outcome says what has become of one partition.
type Outcome struct {
	Topic     string       `json:"topic"`
	Partition int32        `json:"partition"`
	State     ledger.State `json:"state,omitempty"` // empty if the partition has got no record
	// Problem says why the partition stays as it was.
	Problem string `json:"problem,omitempty"`
}

// readers is how many partitions are read at a time.
const readers = 16

func inParallel[T any](ctx context.Context, items []T, f func(context.Context, int, T) error) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(readers)
	for i, item := range items {
		g.Go(func() error { return f(ctx, i, item) })
	}
	return g.Wait()
}

// physical is a partition's log at the brokers, at one moment.
type physical struct {
	logread.Target
	leader     kmsg.Requestor
	broker     int32 // the leader's id
	start, end int64
	err        error // why the offsets are unknown
}

// describe looks topics up, or all topics if none is named. A named one is either there or absent.
func describe(ctx context.Context, cl *kgo.Client, topics ...string) (*ask.Picture, error) {
	p, err := ask.Question{Topics: topics, All: len(topics) == 0, Patient: true}.Ask(ctx, cl)
	if err == nil && len(topics) > 0 {
		err = p.Unsure()
	}
	if err != nil {
		return nil, fmt.Errorf("look up the destination's topics: %w", err)
	}
	return p, nil
}

// logsOf returns the logs of the topics' partitions, in order.
func logsOf(ctx context.Context, p *ask.Picture) map[string][]*physical {
	keys := slices.DeleteFunc(p.Keys(p.Topics.Names()...), func(k partkey.Key) bool { return k.Partition < 0 })
	starts := p.Fenced().Offsets(ctx, logread.Start, keys)
	ends := p.Fenced().Offsets(ctx, logread.HighWatermark, keys)
	out := map[string][]*physical{}
	for _, k := range keys {
		start := starts.Of(k.Topic, k.Partition)
		end := ends.Of(k.Topic, k.Partition)
		l := &physical{start: start.Offset, end: end.Offset, err: cmp.Or(start.Err, end.Err)}
		l.leader, l.Target, _ = p.Leader(k.Topic, k.Partition) // without one, the offsets have its error
		l.broker = p.Topics[k.Topic].Partitions[k.Partition].Leader
		out[k.Topic] = append(out[k.Topic], l)
	}
	return out
}

// each calls f for the batches in [from, to), and fetches about size bytes at a time.
func (l *physical) each(ctx context.Context, from, to int64, size int32, f func(protocol.Batch) error) error {
	if l.err != nil {
		return l.err
	}
	q := logread.Query{Target: l.Target, MaxBytes: size, MaxWait: 500 * time.Millisecond}
	read := func(at int64) (logread.Chunk, error) { return logread.Read(ctx, l.leader, q, at, to) }
	return logread.Each(from, to, read, func(b protocol.Batch, _ bool) error { return f(b) })
}

// latest returns the newest committed value of each key in a compacted topic, by partition and in the order of the log.
func latest(ctx context.Context, cl *kgo.Client, topic string) (all [][]ledger.Entry, err error) {
	topics, err := describe(ctx, cl, topic)
	if err == nil {
		err = topics.Topic(topic).Err
	}
	if err != nil {
		return nil, err
	}
	logs := logsOf(ctx, topics)[topic]
	all = make([][]ledger.Entry, len(logs))
	err = inParallel(ctx, logs, func(ctx context.Context, n int, l *physical) error {
		if l.err != nil {
			return l.err
		}
		q := logread.Query{Target: l.Target, MaxBytes: readBytes, MaxWait: 500 * time.Millisecond, Committed: true}
		read := func(at int64) (logread.Chunk, error) { return logread.Read(ctx, l.leader, q, at, l.end) }
		recoder := protocol.NewRecoder(protocol.DefaultMaxOut)
		values := map[string][]byte{}
		offsets := map[string]int64{}
		err := logread.Each(l.start, l.end, read, func(b protocol.Batch, aborted bool) error {
			if aborted || b.IsControl() {
				return nil
			}
			return recoder.Records(b, func(r protocol.RecordView) bool {
				values[string(r.Key)] = bytes.Clone(r.Value)
				offsets[string(r.Key)] = b.BaseOffset() + int64(r.OffsetDelta)
				return true
			})
		})
		for key, value := range values {
			if value != nil {
				all[n] = append(all[n], ledger.Entry{Key: key, Value: value})
			}
		}
		slices.SortFunc(all[n], func(a, b ledger.Entry) int { return cmp.Compare(offsets[a.Key], offsets[b.Key]) })
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("read topic %s: %w", topic, err)
	}
	return all, nil
}

// readBytes is the size of a fetch when a whole log is read.
const readBytes = 4 << 20

// later reports whether generation a was given out after b. Generations wrap around.
func later(a, b int16) bool {
	d := (a - b) & 0x7fff
	return d > 0 && d < 0x4000
}
