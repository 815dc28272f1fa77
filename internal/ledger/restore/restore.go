// Package restore detects and restores a ledger that was lost while the mirrored topics still exist.
//
// An empty ledger looks like a new installation. So [Destination.MarkLost] searches for topics that were mirrored under an earlier ledger
// (find_lost.go, find_lost_sample.go). It marks their partitions as lost, and the proxy refuses requests for these partitions.
//
// There are two ways to restore a partition's state. The state can be imported from an export of the ledger (export.go). Or it can be
// rebuilt from the batch headers in the partition's log (rebuild.go, replay.go). Both ways store a state only if the log confirms it.
//
// The headers don't show the offsets of records that clients wrote after a failover. So each failover's offset mapping is backed up in a
// separate topic (failovers.go, failovers_writer.go).
//
// rename.go moves the ledger of an earlier release to the current topic name.
package restore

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

// Destination gives access to a destination cluster and its ledger, in order to detect the loss of the ledger and to restore it. View must
// be running.
type Destination struct {
	Client *kgo.Client
	View   *ledger.View
	Writer *ledger.Writer
}

// Outcome is the result for one partition of restoring a lost ledger: the partition's restored state, or the reason why it was not
// restored.
type Outcome struct {
	Topic     string       `json:"topic"`
	Partition int32        `json:"partition"`
	State     ledger.State `json:"state,omitempty"` // empty if no state was stored for the partition
	// Problem says why the partition was not restored.
	Problem string `json:"problem,omitempty"`
}

// maxParallelReads is how many partitions are read at the same time.
const maxParallelReads = 16

func inParallel[T any](ctx context.Context, items []T, f func(context.Context, int, T) error) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(maxParallelReads)
	for i, item := range items {
		g.Go(func() error { return f(ctx, i, item) })
	}
	return g.Wait()
}

// brokerLog holds a partition's leader and the broker's own start and end offsets at one moment. It is used to read the partition's batches
// directly from the broker.
type brokerLog struct {
	logread.Target
	leader     kmsg.Requestor
	broker     int32 // the leader's id
	start, end int64
	err        error // why the offsets are unknown
}

// describeTopics returns the metadata of the named topics, or of all topics if none is named. It fails unless each named topic is known
// either to exist or to be absent.
func describeTopics(ctx context.Context, cl *kgo.Client, topics ...string) (*ask.Snapshot, error) {
	p, err := ask.MetadataQuery{Topics: topics, All: len(topics) == 0, WaitForBrokers: true}.Send(ctx, cl)
	if err == nil && len(topics) > 0 {
		err = p.TopicErr()
	}
	if err != nil {
		return nil, fmt.Errorf("look up the destination's topics: %w", err)
	}
	return p, nil
}

// logsOf returns the logs of all partitions in the metadata p, by topic and in the order of the partitions.
func logsOf(ctx context.Context, p *ask.Snapshot) map[string][]*brokerLog {
	keys := slices.DeleteFunc(p.Keys(p.Topics.Names()...), func(k partkey.Key) bool { return k.Partition < 0 })
	starts := p.Fenced().Offsets(ctx, logread.Start, keys)
	ends := p.Fenced().Offsets(ctx, logread.HighWatermark, keys)
	out := map[string][]*brokerLog{}
	for _, k := range keys {
		start := starts.Of(k.Topic, k.Partition)
		end := ends.Of(k.Topic, k.Partition)
		l := &brokerLog{start: start.Offset, end: end.Offset, err: cmp.Or(start.Err, end.Err)}
		l.leader, l.Target, _ = p.Leader(k.Topic, k.Partition) // If there is no leader, l.err already holds the error.
		l.broker = p.Topics[k.Topic].Partitions[k.Partition].Leader
		out[k.Topic] = append(out[k.Topic], l)
	}
	return out
}

// eachBatch calls f for the batches in [from, to), and fetches about size bytes at a time.
func (l *brokerLog) eachBatch(ctx context.Context, from, to int64, size int32, f func(protocol.Batch) error) error {
	if l.err != nil {
		return l.err
	}
	q := logread.Query{Target: l.Target, MaxBytes: size, MaxWait: 500 * time.Millisecond}
	read := func(at int64) (logread.Chunk, error) { return logread.Read(ctx, l.leader, q, at, to) }
	return logread.Each(from, to, read, func(b protocol.Batch, _ bool) error { return f(b) })
}

// latestEntries returns the newest committed value of each key in a compacted topic, by partition and in the order of the log.
func latestEntries(ctx context.Context, cl *kgo.Client, topic string) (all [][]ledger.Entry, err error) {
	topics, err := describeTopics(ctx, cl, topic)
	if err == nil {
		err = topics.Topic(topic).Err
	}
	if err != nil {
		return nil, err
	}
	logs := logsOf(ctx, topics)[topic]
	all = make([][]ledger.Entry, len(logs))
	err = inParallel(ctx, logs, func(ctx context.Context, n int, l *brokerLog) error {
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

// isLaterGeneration reports whether generation a was assigned after b. A generation is a counter in the headers of mirrored batches. It
// rises when Lockstep truncates the log, and wraps around.
func isLaterGeneration(a, b int16) bool {
	d := (a - b) & 0x7fff
	return d > 0 && d < 0x4000
}
