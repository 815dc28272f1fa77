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

// Listed holds one mark of many logs. It is no map, in which a partition without an answer would read as 0.
type Listed struct {
	of map[partkey.Key]logread.Offset
}

var errUnlisted = errors.New("the cluster has not listed the partition")

// notHereError is UNKNOWN_TOPIC_OR_PARTITION from the leader of a partition that the metadata has. A broker also says
// that of a replica which it has given away, or has not loaded yet.
type notHereError struct{ error }

func (e notHereError) Unwrap() error { return e.error }

func unknown(err error) logread.Offset { return logread.Offset{Offset: -1, Epoch: -1, Err: err} }

// Of returns the answer about a partition. Its Offset is -1 if and only if it has an Err.
func (o Listed) Of(topic string, partition int32) logread.Offset {
	if a, ok := o.of[partkey.Of(topic, partition)]; ok {
		return a
	}
	return unknown(cmp.Or(o.of[partkey.Of(topic, wholeTopic)].Err, errUnlisted))
}

// Known yields the offsets that were told, in no order.
func (o Listed) Known() iter.Seq2[partkey.Key, int64] {
	return func(yield func(partkey.Key, int64) bool) {
		for k, a := range o.of {
			if a.Err == nil && !yield(k, a.Offset) {
				return
			}
		}
	}
}

// Topics returns the topics of which an offset was told.
func (o Listed) Topics() []string {
	return topicsOf(slices.Collect(maps.Keys(maps.Collect(o.Known()))))
}

// Failed returns the keys that have an error, in order.
func (o Listed) Failed() (keys []partkey.Key) {
	for k, a := range o.of {
		if a.Err != nil {
			keys = append(keys, k)
		}
	}
	slices.SortFunc(keys, partkey.Compare)
	return keys
}

// Err returns nil if every offset was told. Otherwise it returns the first error, or the first that is not [Passing].
func (o Listed) Err() error { return o.ErrBut(func(partkey.Key, error) bool { return false }) }

// Unanswered is Err for a caller that goes on without single partitions. It leaves out those that are absent, and those
// that their leader refuses for now.
func (o Listed) Unanswered() error {
	return o.ErrBut(func(_ partkey.Key, err error) bool { return kerr.IsRetriable(err) && !errors.Is(err, noLeaderError{}) })
}

// ErrBut is Err without the errors that the caller excuses.
func (o Listed) ErrBut(excused func(partkey.Key, error) bool) (first error) {
	for _, k := range o.Failed() {
		switch err := o.of[k].Err; {
		case excused(k, err):
		case !Passing(err):
			return about(k, err)
		case first == nil:
			first = about(k, err)
		}
	}
	return first
}

// Fenced returns the same picture, whose leaders answer Offsets only in the epochs that it shows.
func (p *Picture) Fenced() *Picture {
	fenced := *p
	fenced.fenced = true
	return &fenced
}

// Offsets asks the picture's leaders for a mark of some partitions. It asks all at once and each only once, so a broker that
// fails costs only its own partitions. A log without a record after a time ([logread.After]) answers with its end.
func (p *Picture) Offsets(ctx context.Context, m logread.Which, keys []partkey.Key) Listed {
	out := Listed{make(map[partkey.Key]logread.Offset, len(keys))}
	led := map[int32][]logread.Target{}
	for _, k := range keys {
		leader, t, err := p.locate(k)
		if !p.fenced {
			t.Epoch = logread.AnyEpoch
		}
		if err != nil {
			out.of[k] = unknown(err)
		} else {
			led[leader] = append(led[leader], t)
		}
	}
	var mu sync.Mutex
	var asking sync.WaitGroup
	for leader, parts := range led {
		asking.Go(func() {
			answers, err := logread.Offsets(ctx, p.cl.Broker(int(leader)), m, parts...)
			mu.Lock()
			defer mu.Unlock()
			for i, t := range parts {
				a := unknown(err)
				if err == nil {
					a = answers[i]
				}
				if errors.Is(a.Err, kerr.UnknownTopicOrPartition) {
					a.Err = notHereError{a.Err}
				}
				out.of[partkey.Of(t.Topic, t.Partition)] = a
			}
		})
	}
	asking.Wait()
	if m.Timed() {
		old := slices.DeleteFunc(out.Failed(), func(k partkey.Key) bool { return !errors.Is(out.of[k].Err, logread.ErrNoOffset) })
		maps.Copy(out.of, p.Offsets(ctx, logread.HighWatermark, old).of)
	}
	return out
}

// Offsets returns a mark of every partition of the topics. The error is [Listed.Err], and the other partitions' offsets
// can be used in spite of it.
//
// It follows a leader that has moved or closed its connection, as long as the client would retry. It does not wait for a
// partition without a leader, or for a broker that is down; [Persist] does.
func Offsets(ctx context.Context, cl *kgo.Client, m logread.Which, topics ...string) (Listed, error) {
	all := lists(ctx, cl, topics, m)
	return all[0], all[0].Err()
}

// Bounds is [Offsets] for the log starts, and after that for a mark at the other end.
func Bounds(ctx context.Context, cl *kgo.Client, end logread.Which, topics ...string) (starts, ends Listed, _ error) {
	all := lists(ctx, cl, topics, logread.Start, end)
	return all[0], all[1], cmp.Or(all[0].Err(), all[1].Err())
}

func lists(ctx context.Context, cl *kgo.Client, topics []string, marks ...logread.Which) []Listed {
	out := make([]Listed, len(marks))
	if len(topics) == 0 {
		return out
	}
	p, err := Topics(ctx, cl, topics...)
	if err != nil {
		p.fail(topics, err)
	}
	keys := p.Keys(slices.Compact(slices.Sorted(slices.Values(topics)))...) // brokers refuse a request that names a partition twice
	for i, m := range marks {
		out[i] = p.Offsets(ctx, m, keys)
		out[i].follow(ctx, p, m)
	}
	return out
}

// fail gives topics the error of the request that asked for them.
func (p *Picture) fail(topics []string, err error) {
	if p.Topics == nil {
		p.Topics = kadm.TopicDetails{}
	}
	for _, name := range topics {
		p.Topics[name] = kadm.TopicDetail{Topic: name, Err: err}
	}
}

// follow asks again for the partitions whose leaders have moved. It notes the new ones in p.
func (o Listed) follow(ctx context.Context, p *Picture, m logread.Which) {
	limit := p.cl.OptValue(kgo.RetryTimeoutFn).(func(int16) time.Duration)(int16(kmsg.ListOffsets))
	for wait, began := backoff.New(firstPause, 2*time.Second), time.Now(); limit == 0 || time.Since(began) < limit; {
		moved := slices.DeleteFunc(o.Failed(), func(k partkey.Key) bool {
			err := o.of[k].Err
			_, notHere := errors.AsType[notHereError](err)
			if k.Partition == wholeTopic {
				// The metadata had an error for the whole topic, so there is no leader to follow. The key is dropped from those to
				// ask again.
				return true
			}
			// A leader may have moved if its broker doesn't have the partition, doesn't lead it, or can't be reached.
			mayHaveMoved := notHere || errors.Is(err, kerr.NotLeaderForPartition) || kgo.IsRetryableBrokerErr(err)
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
		for k, a := range p.Offsets(ctx, m, moved).of {
			if a.Err == nil || ctx.Err() == nil { // the refusal says more than the deadline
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
