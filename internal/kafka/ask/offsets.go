package ask

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// ListedOffsets is the result of ListOffsets requests for many partitions: an offset or an error for each partition. It is not a plain map,
// because a missing partition would then appear to have offset 0.
type ListedOffsets struct {
	of map[partkey.Key]logread.Offset
}

var errUnlisted = errors.New("the cluster has not listed the partition")

// missingReplicaError wraps an UNKNOWN_TOPIC_OR_PARTITION error from a partition's leader, when the metadata shows that the partition
// exists. The wrapper keeps callers from concluding that the partition is deleted. A broker also returns this error for a replica that was
// moved away or is not loaded yet.
type missingReplicaError struct{ error }

func (e missingReplicaError) Unwrap() error { return e.error }

func failedOffset(err error) logread.Offset { return logread.Offset{Offset: -1, Epoch: -1, Err: err} }

// Of returns the result for a partition. The result's Offset is -1 if and only if its Err is set.
func (o ListedOffsets) Of(topic string, partition int32) logread.Offset {
	if a, ok := o.of[partkey.Of(topic, partition)]; ok {
		return a
	}
	return failedOffset(cmp.Or(o.of[partkey.Of(topic, wholeTopic)].Err, errUnlisted))
}

// Known yields the partitions that have no error, with their offsets, in no particular order.
func (o ListedOffsets) Known() iter.Seq2[partkey.Key, int64] {
	return func(yield func(partkey.Key, int64) bool) {
		for k, a := range o.of {
			if a.Err == nil && !yield(k, a.Offset) {
				return
			}
		}
	}
}

// Topics returns the topics for which at least one partition's offset is known.
func (o ListedOffsets) Topics() []string {
	return topicsOf(slices.Collect(maps.Keys(maps.Collect(o.Known()))))
}

// Failed returns the keys that have an error, in order.
func (o ListedOffsets) Failed() (keys []partkey.Key) {
	for k, a := range o.of {
		if a.Err != nil {
			keys = append(keys, k)
		}
	}
	slices.SortFunc(keys, partkey.Compare)
	return keys
}

// Err returns nil if no partition has an error. Otherwise it returns the first error that is not [Retriable], or the first error if all are
// retriable.
func (o ListedOffsets) Err() error {
	return o.ErrExcept(func(partkey.Key, error) bool { return false })
}

// ErrExceptRetriable is like Err, for a caller that can continue without some partitions. It ignores the partitions that don't exist, and
// those whose leader returned a retriable error code. A partition without a leader is still an error.
func (o ListedOffsets) ErrExceptRetriable() error {
	return o.ErrExcept(func(_ partkey.Key, err error) bool { return kerr.IsRetriable(err) && !errors.Is(err, noLeaderError{}) })
}

// ErrExcept is like Err, but skips the errors for which ignore returns true.
func (o ListedOffsets) ErrExcept(ignore func(partkey.Key, error) bool) (first error) {
	for _, k := range o.Failed() {
		switch err := o.of[k].Err; {
		case ignore(k, err):
		case !Retriable(err):
			return withLocation(k, err)
		case first == nil:
			first = withLocation(k, err)
		}
	}
	return first
}

// Fenced returns a copy of the snapshot whose Offsets method sends the snapshot's leader epochs. A leader then refuses the request if its
// epoch is different.
func (p *Snapshot) Fenced() *Snapshot {
	fenced := *p
	fenced.fenced = true
	return &fenced
}

// Offsets requests one kind of offset for the given partitions from their leaders. It contacts all leaders concurrently and doesn't retry,
// so a failing broker affects only its own partitions. In a query by time ([logread.After]), a partition without a record at or after that
// time gets its high watermark.
func (p *Snapshot) Offsets(ctx context.Context, spec logread.OffsetSpec, keys []partkey.Key) ListedOffsets {
	out := ListedOffsets{make(map[partkey.Key]logread.Offset, len(keys))}
	led := map[int32][]logread.Target{}
	for _, k := range keys {
		leader, t, err := p.locate(k)
		if !p.fenced {
			t.Epoch = logread.AnyEpoch
		}
		if err != nil {
			out.of[k] = failedOffset(err)
		} else {
			led[leader] = append(led[leader], t)
		}
	}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for leader, parts := range led {
		wg.Go(func() {
			results, err := logread.Offsets(ctx, p.cl.Broker(int(leader)), spec, parts...)
			mu.Lock()
			defer mu.Unlock()
			for i, t := range parts {
				a := failedOffset(err)
				if err == nil {
					a = results[i]
				}
				if errors.Is(a.Err, kerr.UnknownTopicOrPartition) {
					a.Err = missingReplicaError{a.Err}
				}
				out.of[partkey.Of(t.Topic, t.Partition)] = a
			}
		})
	}
	wg.Wait()
	if spec.Timed() {
		old := slices.DeleteFunc(out.Failed(), func(k partkey.Key) bool { return !errors.Is(out.of[k].Err, logread.ErrNoOffset) })
		maps.Copy(out.of, p.Offsets(ctx, logread.HighWatermark, old).of)
	}
	return out
}

// Offsets returns one kind of offset for every partition of the topics. The error is [ListedOffsets.Err]. Even with an error, the offsets
// of the partitions that succeeded are valid.
//
// If a leader has moved or has closed its connection, Offsets retries until the client's retry timeout. It does not wait for a partition
// without a leader, or for a broker that is down. Use [Retry] for that.
func Offsets(ctx context.Context, cl *kgo.Client, spec logread.OffsetSpec, topics ...string) (ListedOffsets, error) {
	all := listOffsets(ctx, cl, topics, spec)
	return all[0], all[0].Err()
}

// Bounds is like [Offsets], but requests two offsets for each partition: first the log start offset, and then an end offset. The parameter
// end selects the kind of end offset, such as the high watermark.
func Bounds(ctx context.Context, cl *kgo.Client, end logread.OffsetSpec, topics ...string) (starts, ends ListedOffsets, _ error) {
	all := listOffsets(ctx, cl, topics, logread.Start, end)
	return all[0], all[1], cmp.Or(all[0].Err(), all[1].Err())
}

func listOffsets(ctx context.Context, cl *kgo.Client, topics []string, kinds ...logread.OffsetSpec) []ListedOffsets {
	out := make([]ListedOffsets, len(kinds))
	if len(topics) == 0 {
		return out
	}
	p, err := Topics(ctx, cl, topics...)
	if err != nil {
		p.fail(topics, err)
	}
	keys := p.Keys(slices.Compact(slices.Sorted(slices.Values(topics)))...) // brokers refuse a request that names a partition twice
	for i, m := range kinds {
		out[i] = p.Offsets(ctx, m, keys)
		out[i].retryMoved(ctx, p, m)
	}
	return out
}

// fail stores a failed Metadata request's error in each of the requested topics.
func (p *Snapshot) fail(topics []string, err error) {
	if p.Topics == nil {
		p.Topics = kadm.TopicDetails{}
	}
	for _, name := range topics {
		p.Topics[name] = kadm.TopicDetail{Topic: name, Err: err}
	}
}

// retryMoved requests the offsets again for the partitions whose leaders may have moved. It stores the new leaders in p.
func (o ListedOffsets) retryMoved(ctx context.Context, p *Snapshot, spec logread.OffsetSpec) {
	limit := p.cl.OptValue(kgo.RetryTimeoutFn).(func(int16) time.Duration)(int16(kmsg.ListOffsets))
	for wait, began := backoff.New(firstPause, 2*time.Second), time.Now(); limit == 0 || time.Since(began) < limit; {
		moved := slices.DeleteFunc(o.Failed(), func(k partkey.Key) bool {
			err := o.of[k].Err
			_, missingReplica := errors.AsType[missingReplicaError](err)
			if k.Partition == wholeTopic {
				// The Metadata response had an error for the whole topic, so there is no leader to retry. Returning true removes the key
				// from the retries.
				return true
			}
			// A leader may have moved if its broker doesn't have the partition, doesn't lead it, or can't be reached.
			mayHaveMoved := missingReplica || errors.Is(err, kerr.NotLeaderForPartition) || kgo.IsRetryableBrokerErr(err)
			return !mayHaveMoved
		})
		if len(moved) == 0 || !wait.Sleep(ctx) {
			break
		}
		next, err := Topics(ctx, p.cl, topicsOf(moved)...)
		if err != nil {
			break
		}
		maps.Copy(p.Topics, next.Topics)
		for k, a := range p.Offsets(ctx, spec, moved).of {
			if a.Err == nil || ctx.Err() == nil { // if ctx has ended, keep the earlier error, which is more informative
				o.of[k] = a
			}
		}
	}
}

func topicsOf(keys []partkey.Key) []string {
	set := map[string]bool{}
	for _, k := range keys {
		set[k.Topic] = true
	}
	return slices.Collect(maps.Keys(set))
}
