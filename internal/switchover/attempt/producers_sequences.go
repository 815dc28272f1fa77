package attempt

import (
	"cmp"
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/producers/txnnote"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/ends"
)

// prefetchedProducers holds the DescribeProducers results for all partitions, read before a switch begins. The switch reuses the result for
// each partition that has not grown since, so that clients wait for fewer requests.
type prefetchedProducers struct {
	ends      ends.Snapshot // the log ends, read before the producers
	producers kadm.DescribedProducersTopics
}

// prefetchProducers reads the producers of all partitions on the cluster that the clients leave. It returns nil if that cluster has no
// transactional ids, or if a request fails.
func (a *attempt) prefetchProducers(ctx context.Context) *prefetchedProducers {
	ctx, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
	defer cancel()
	from := a.from.client
	if ids, _, _ := describeTransactions(ctx, from); len(ids) == 0 {
		return nil
	}
	e, err := ends.Read(ctx, from, a.s.MovedTopics(a.m))
	if err != nil {
		return nil
	}
	described, err := describeProducers(ctx, from, e, func(partkey.Key) bool { return true })
	if err != nil {
		return nil
	}
	return &prefetchedProducers{e, described}
}

// isCurrent reports whether the producers that x lists for a partition are still correct. If so, the partition's leader need not be queried
// again while clients wait. now is a later reading of the log ends. x may be nil.
func (x *prefetchedProducers) isCurrent(k partkey.Key, now ends.Snapshot) bool {
	if x == nil {
		return false
	}
	was, is := x.ends.Of[k], now.Of[k]
	switch {
	case was == nil || is == nil:
		return false // One of the readings lacks the partition.
	case was.Log != is.Log || was.Epoch != is.Epoch:
		return false // The log end offset or the leader epoch has changed, so the producers' sequence numbers may have too.
	}

	// A topic that was created again may have reached the same end with other producers.
	return x.ends.Topics.Topics[k.Topic].ID == now.Topics.Topics[k.Topic].ID
}

// readSequences returns how many records each producer has written to each partition in its producer epoch. It queries the partition
// leaders on the cluster that the clients leave.
func (a *attempt) readSequences(ctx context.Context, final *endsReader) (map[txnnote.Identity]txnnote.Sequences, error) {
	now, err := final.get(ctx)
	if err != nil {
		return nil, err
	}
	out := map[txnnote.Identity]txnnote.Sequences{}
	add := func(p kadm.DescribedProducer) {
		who := txnnote.Identity{ID: p.ProducerID, Epoch: p.ProducerEpoch}
		if p.LastSequence >= 0 {
			if out[who] == nil {
				out[who] = txnnote.Sequences{}
			}
			out[who].Add(p.Topic, p.Partition, p.LastSequence+1)
		}
	}
	if a.prefetched != nil {
		a.prefetched.producers.EachProducer(func(p kadm.DescribedProducer) {
			if a.prefetched.isCurrent(partkey.Of(p.Topic, p.Partition), now) {
				add(p)
			}
		})
	}
	described, err := describeProducers(ctx, final.Client, now, func(k partkey.Key) bool { return !a.prefetched.isCurrent(k, now) })
	described.EachProducer(add)
	return out, err
}

// describeProducers sends DescribeProducers for those partitions of the given snapshot that the filter function selects. It retries while
// leaders are being elected.
func describeProducers(
	ctx context.Context,
	cl *kgo.Client,
	of ends.Snapshot,
	wanted func(partkey.Key) bool,
) (kadm.DescribedProducersTopics, error) {
	var topics kadm.TopicsSet
	for k := range of.Of {
		if wanted(k) {
			topics.Add(k.Topic, k.Partition)
		}
	}
	for pauses := backoff.New(switchover.QuickPause, switchover.RetryPause/2); len(topics) > 0; {
		described, err := kadm.NewClient(cl).DescribeProducers(ctx, topics)
		described.EachPartition(func(p kadm.DescribedProducersPartition) {
			if !errors.Is(p.Err, kerr.UnknownTopicOrPartition) { // ignore a partition that was deleted after the log ends were read
				err = cmp.Or(err, p.Err)
			}
		})
		if refused, ok := errors.AsType[*kerr.Error](err); !ok || !refused.Retriable || !pauses.Sleep(ctx) {
			return described, err
		}
	}
	return nil, nil
}
