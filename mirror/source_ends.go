package mirror

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/failover"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
)

// fetchHighWatermarks requests the high watermarks of some partitions from the source.
func (s *runningMirror) fetchHighWatermarks(
	ctx context.Context,
	states []*ledger.PartitionState,
	wait failover.SourceTimeouts,
) *failover.SourceEnds {
	ctx, cancel := transit.WithTimeoutCause(ctx, wait.Total, fmt.Errorf("no answer within %v", wait.Total), s.client)
	defer cancel()
	topics := map[string]bool{}
	for _, r := range states {
		topics[r.Topic] = true
	}
	e := &failover.SourceEnds{
		At: time.Now(), High: map[partkey.Key]int64{}, Absent: map[partkey.Key]error{}, NoResponse: map[partkey.Key]error{},
		Leaders: map[partkey.Key]conns.Leader{}, Partitions: map[string]int32{},
	}
	for {
		resp, err := s.metadataOrFailFast(ctx, sortedKeys(topics), wait.DialAfter)
		if err != nil {
			e.Err = err
			for _, r := range states {
				e.NoResponse[partkey.Of(r.Topic, r.Partition)] = err
			}
			return e
		}
		clear(e.NoResponse)
		queryLeaders(ctx, e, s.engine.SourcePool(), groupByLeader(e, resp, states))
		if len(e.NoResponse) == 0 || time.Since(e.At) >= wait.Retry || ctx.Err() != nil {
			return e
		}
		states = slices.DeleteFunc(slices.Clone(states), func(r *ledger.PartitionState) bool {
			return e.NoResponse[partkey.Of(r.Topic, r.Partition)] == nil
		})
		backoff.Sleep(ctx, fault.PauseMin)
	}
}

// groupByLeader groups the partitions by their leader's address. For a partition whose leader can't be queried, it stores the reason in e.
func groupByLeader(e *failover.SourceEnds, resp *ask.Snapshot, states []*ledger.PartitionState) map[string][]conns.Target {
	meta := clusterOf(resp)
	for name, t := range meta.Topics {
		e.Partitions[name] = int32(len(t.Partitions))
	}
	by := map[string][]conns.Target{}
	for _, r := range states {
		k := partkey.Of(r.Topic, r.Partition)
		l := meta.Leader(r.Topic, r.Partition)
		topicErr := meta.TopicErrors[r.Topic]
		switch {
		case resp.Cluster != "" && r.SourceCluster != "" && resp.Cluster != r.SourceCluster:
			e.Absent[k] = fmt.Errorf("source.bootstrap leads to cluster %s, not to %s", resp.Cluster, r.SourceCluster)
		case errors.Is(topicErr, kerr.TopicAuthorizationFailed):
			e.Absent[k] = errors.New("the source's user may not describe the topic")
		case topicErr != nil:
			e.NoResponse[k] = topicErr
		case !l.Known:
			e.Absent[k] = errors.New("the source no longer has the partition; its records are kept here")
		case !l.ID.IsZero() && !r.SourceTopicID.IsZero() && l.ID != r.SourceTopicID:
			e.Absent[k] = errors.New("the source's topic was deleted and created again; " +
				"the old records are kept here, and the new ones are not mirrored")
		case l.Broker < 0:
			e.NoResponse[k] = errors.New("the partition has no leader")
		default:
			e.Leaders[k] = l
			by[l.Addr] = append(by[l.Addr], l.Target(r.Topic, r.Partition))
		}
	}
	return by
}

func queryLeaders(ctx context.Context, e *failover.SourceEnds, pool *conns.Pool, by map[string][]conns.Target) {
	var wg sync.WaitGroup
	var mu sync.Mutex
	for addr, parts := range by {
		wg.Go(func() {
			ends := pool.HighWatermarks(ctx, addr, parts)
			mu.Lock()
			defer mu.Unlock()
			for i, end := range ends {
				k := partkey.Of(parts[i].Topic, parts[i].Partition)
				switch {
				case end.Err != nil:
					e.NoResponse[k] = end.Err
				case end.Offset < 0:
					e.NoResponse[k] = kerr.OffsetNotAvailable
				default:
					e.High[k] = end.Offset
				}
			}
		})
	}
	wg.Wait()
}

// metadataOrFailFast requests the source's metadata of topics, or of all topics if topics is nil. The client library would retry a dead
// cluster until ctx ends. So if the response takes longer than dialAfter, metadataOrFailFast dials the brokers itself, and fails at once if
// no broker accepts a connection.
func (s *runningMirror) metadataOrFailFast(ctx context.Context, topics []string, dialAfter time.Duration) (*ask.Snapshot, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel(nil)
	wg.Go(func() {
		backoff.Sleep(ctx, dialAfter)
		if ctx.Err() == nil {
			if err := s.dialAnyBroker(ctx); err != nil {
				cancel(err)
			}
		}
	})
	for {
		resp, err := requestMetadata(ctx, s.client, topics)
		var broken *net.OpError
		switch {
		case err != nil && ctx.Err() != nil:
			return nil, context.Cause(ctx)
		case !errors.As(err, &broken):
			return resp, err
		}
		backoff.Sleep(ctx, fault.PauseMin) // the next try goes to another broker
	}
}

// dialAnyBroker returns an error if no known address of the source can be connected to.
func (s *runningMirror) dialAnyBroker(ctx context.Context) error {
	addrs, _ := s.client.OptValue(kgo.SeedBrokers).([]string)
	if c := s.engine.SourceMetadata(); c != nil {
		addrs = slices.AppendSeq(slices.Clone(addrs), maps.Values(c.Brokers))
	}
	var first error
	for _, addr := range addrs {
		c, err := s.o.Source.Dialer.Dial(ctx, addr)
		if err == nil {
			_ = c.Close()
			return nil
		}
		if first == nil {
			first = err
		}
	}
	return first
}
