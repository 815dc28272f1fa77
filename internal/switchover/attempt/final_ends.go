package attempt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/ends"
)

func keyOf(p *ledger.Partition) partkey.Key { return partkey.Of(p.Topic, p.Partition) }

// endsReader reads the log end offsets of the cluster that a switch's clients leave. It reads them once, and shares the result among all
// steps of the switch that need them.
type endsReader struct {
	ends.Reader
	skipped skippedPartitions
	once    ctxsync.Once[ends.Snapshot]

	// preFence holds the log end offsets that the switch read before the state FENCED. If it is set, only the offsets that may have changed
	// are read again.
	preFence *preFenceEnds
	stale    []partkey.Key // the partitions whose ends may have changed since preFence
	// unlisted identifies the topics that clients have written to during the switch, but that were not in the cluster's topic list before
	// the state FENCED.
	unlisted []ledger.TopicHash
}

// reusePreFence makes the reader query only the log end offsets that may have changed, because clients wait during the query. v holds the
// offsets from before the state FENCED. t lists the topics that clients have written to since then. If either is nil, the reader queries
// all offsets.
//
// A topic that has changed is also removed from v.idle, the set of topics that the switch can skip.
func (f *endsReader) reusePreFence(v *preFenceEnds, t *ledger.Touched, view *ledger.View) {
	if v == nil || t == nil {
		return
	}
	topics, unlisted := touchedTopics(t.Topics, v.ends.Topics, view) // the next reading will list the new topics
	f.preFence = v
	f.unlisted = unlisted
	maps.DeleteFunc(v.idle, func(name string, q *idleTopic) bool { return topics[name] || view.TopicVersion(name) != q.version })
	for k, end := range v.ends.Of {
		switch {
		case topics[k.Topic]:
			f.stale = append(f.stale, k) // A client has written to the topic through a front.
		case end.Stable != end.Log:
			f.stale = append(f.stale, k) // A transaction was open, or records were not replicated yet, so the ends will still move.
		case v.idle != nil && v.idle[k.Topic] == nil:
			f.stale = append(f.stale, k) // The topic is not idle, so a producer may be writing to it directly at the brokers.
		}
	}
}

// countUnlisted counts the topics that clients have written to, but that the cluster's Metadata responses omit. This can happen if
// Lockstep's user may not describe a topic. A topic counts if it was missing before the state FENCED, and is still missing from the given
// newer list.
func (f *endsReader) countUnlisted(later *ask.Snapshot, view *ledger.View) int {
	if len(f.unlisted) == 0 {
		return 0
	}
	_, still := touchedTopics(f.unlisted, later, view)
	return len(still)
}

// read queries the log end offsets. If the reader has offsets from before the state FENCED, it queries only those that may have changed.
func (f *endsReader) read(ctx context.Context) (ends.Snapshot, error) {
	if f.preFence == nil {
		return f.Read(ctx)
	}
	return f.Renew(ctx, f.preFence.ends, f.stale)
}

// newEndsReader returns a reader for the log end offsets and last stable offsets of cl, which is one of the mirror's two clusters. If cl is
// the source, the reader doesn't query the last stable offset of a fully copied partition. That log is known to be stable up to its end.
func (s *switchLeader) newEndsReader(m *switchover.Mirror, cl *kgo.Client, w skippedPartitions) *endsReader {
	r := &endsReader{skipped: w, Reader: ends.Reader{Client: cl, Wanted: s.MovedTopics(m), Without: w.has, Stable: true}}
	if cl == m.Source {
		r.KnownStable = func(k partkey.Key, end int64) bool { return caughtUp(s.View.Partition(k.Topic, k.Partition), end) }
	}
	return r
}

// caughtUp reports whether the ledger shows that the partition p is copied up to end, the source's log end offset. p may be nil. The mirror
// stores its progress in the ledger as a checkpoint.
func caughtUp(p *ledger.Partition, end int64) bool {
	if !p.Flows() || p.Position() != end {
		return false // The partition is not being copied, or its copy ends at a different offset.
	}

	// The partition has caught up, unless a transaction was open on the source at the checkpoint. That transaction's marker is still to
	// come.
	return p.Checkpoint == nil || !p.Checkpoint.Open
}

// get returns log ends that were read after the markers of all ended transactions had been written. The caller may delete partitions from
// the result.
func (f *endsReader) get(ctx context.Context) (ends.Snapshot, error) {
	e, err := f.once.Get(ctx, func() (ends.Snapshot, error) {
		var marking sync.WaitGroup
		var unmarked error
		var waited bool
		marking.Go(func() { waited, unmarked = awaitMarkers(ctx, f.Client) })
		if f.preFence != nil {
			// To save time, query the offsets while still waiting for the markers. A marker is rarely missing, because the fronts have let
			// hardly any transaction begin since the state ARMED. If a marker is missing, the log's last stable offset shows that.
			e, err := f.read(ctx)
			marking.Wait()
			if err == nil && waited && unmarked == nil {
				e, err = f.read(ctx)
			}
			if err == nil && unmarked == nil {
				return e, nil
			}
		}
		e, err := f.ReadAfter(ctx, marking.Wait)
		marking.Wait()
		if err != nil {
			err = endsError(err)
		}
		return e, cmp.Or(unmarked, err)
	})
	if errors.Is(err, context.DeadlineExceeded) && e.Topics == nil { // another step was still reading
		err = endsError(err)
	}
	e.Of = maps.Clone(e.Of)
	return e, err
}

func endsError(err error) error {
	return fmt.Errorf("the ends of the cluster that clients leave can't be read: %w", err)
}

// awaitMarkers waits for the transactions whose commit or abort a coordinator has acknowledged, but whose markers are not yet in the logs.
//
// It can't find such transactions before Kafka 3.0, or without the right to describe them. Their markers then change the log ends, which
// the switch compares once more before it moves the clients.
func awaitMarkers(ctx context.Context, cl *kgo.Client) (waited bool, _ error) {
	// Wait only for the transactions in the first response, because other clients keep ending new transactions.
	var awaited kadm.ListedTransactions
	for first := true; ; first = false {
		ending, _ := kadm.NewClient(cl).ListTransactions(ctx, nil, []string{"PrepareCommit", "PrepareAbort"})
		maps.DeleteFunc(ending, func(id string, _ kadm.ListedTransaction) bool {
			_, was := awaited[id]
			if !first && !was {
				return true // Don't wait for this transaction, because its commit or abort began after the first response.
			}
			return strings.HasPrefix(id, ledger.TransactionalIDPrefix) // Don't wait for Lockstep's own transactions either.
		})
		awaited = ending
		if len(awaited) == 0 {
			return !first, nil
		}
		if !backoff.Sleep(ctx, switchover.QuickPause) {
			return true, fmt.Errorf("the transaction of %s has ended, but its markers are not written",
				problem.Quoted(awaited.Sorted()[0].TxnID))
		}
	}
}

// describeWriters describes each topic that has grown between the times before and after, with its rate of growth and its producer ids.
// grown holds the number of new offsets by partition.
func describeWriters(ctx context.Context, cl *kgo.Client, grown map[partkey.Key]int64, before, after time.Time) []switchover.DirectWrites {
	var set kadm.TopicsSet
	offsets := map[string]int64{}
	for k, n := range grown {
		set.Add(k.Topic, k.Partition)
		offsets[k.Topic] += n
	}
	ctx, cancel := context.WithTimeout(ctx, switchover.RetryPause)
	defer cancel()
	// If the request fails, as it does before Kafka 2.8, the result has no producer ids.
	found, _ := kadm.NewClient(cl).DescribeProducers(ctx, set)
	ids := map[string]ledger.WriteActivity{}
	found.EachProducer(func(p kadm.DescribedProducer) {
		w := ids[p.Topic]
		if p.LastTimestamp >= before.UnixMilli() {
			w.Add(ledger.WriteActivity{Producers: []int64{p.ProducerID}})
			ids[p.Topic] = w
		}
	})
	var out []switchover.DirectWrites
	for _, topic := range slices.Sorted(maps.Keys(offsets)) {
		n := offsets[topic]
		out = append(out, switchover.DirectWrites{
			Topic:     topic,
			Offsets:   n,
			Rate:      float64(n) / max(after.Sub(before), time.Millisecond).Seconds(),
			Producers: ids[topic].Producers,
		})
	}
	return out
}

// skippedPartitions is a sorted list of the partitions that a switch with --force doesn't wait for. A partition is listed if the gates
// found it broken, or if its failover has failed. The gates may miss a FAILED partition, because it is MIRRORING during each retry.
type skippedPartitions []string

func (w skippedPartitions) has(k partkey.Key) bool {
	if len(w) == 0 {
		return false
	}
	_, found := slices.BinarySearch(w, k.String())
	return found
}

// inTopic reports whether the forced switch has left out any partition of the topic. The destination may then lack some of the topic's
// records, so a failback must not truncate them on the former source.
func (w skippedPartitions) inTopic(topic string) bool {
	return slices.ContainsFunc(w, func(name string) bool { return name[:max(strings.LastIndexByte(name, '-'), 0)] == topic })
}

// skipPartition adds a partition whose failover has failed to a.skipped.
func (a *switchFailover) skipPartition(k partkey.Key) {
	a.skipped = slices.Sorted(slices.Values(append(slices.Clone(a.skipped), k.String())))
}
