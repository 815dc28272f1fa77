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
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
)

// sourcePatience says when a source counts as not answering.
type sourcePatience struct {
	silence time.Duration // the limit for all questions together
	errors  time.Duration // how long an error is retried, such as a leader election
	knock   time.Duration // after this long without metadata, the brokers are dialled
}

// firstPatience is for a stop's first question. Every moment of it delays the
// failover from a dead source.
func (s *source) firstPatience() sourcePatience {
	p := sourcePatience{silence: 3 * time.Second, errors: time.Second, knock: 20 * time.Millisecond}
	if since, _ := s.reach.away(); !since.IsZero() {
		p.silence = time.Second
	}
	return p
}

// sourceEnds is the source's answer to one round of questions. Each partition
// is in exactly one of the three maps.
type sourceEnds struct {
	at     time.Time // when the round began
	meta   *Cluster  // nil if err is set
	err    error     // why the source gave no metadata
	high   map[partkey.Key]int64
	absent map[partkey.Key]error // the source says that it doesn't have the partition for us
	silent map[partkey.Key]error
}

// askHigh asks the source for the high watermarks of some partitions.
func (s *source) askHigh(ctx context.Context, recs []*ledger.Record, wait sourcePatience) *sourceEnds {
	ctx, cancel := context.WithTimeoutCause(ctx, wait.silence, fmt.Errorf("no answer within %v", wait.silence))
	defer cancel()
	topics := map[string]bool{}
	for _, r := range recs {
		topics[r.Topic] = true
	}
	e := &sourceEnds{at: time.Now(), high: map[partkey.Key]int64{}, absent: map[partkey.Key]error{}, silent: map[partkey.Key]error{}}
	for {
		resp, err := s.metadataNow(ctx, sortedKeys(topics), wait.knock)
		if err != nil {
			e.meta, e.err = nil, err
			for _, r := range recs {
				e.silent[partkey.Of(r.Topic, r.Partition)] = err
			}
			return e
		}
		clear(e.silent)
		e.ask(ctx, s.engine.src, e.route(resp, recs))
		if len(e.silent) == 0 || time.Since(e.at) >= wait.errors || ctx.Err() != nil {
			return e
		}
		recs = slices.DeleteFunc(slices.Clone(recs), func(r *ledger.Record) bool { return e.silent[partkey.Of(r.Topic, r.Partition)] == nil })
		backoff.Sleep(ctx, fault.PauseMin)
	}
}

// route sorts the partitions by their leader's address, and notes those without one.
func (e *sourceEnds) route(resp *kmsg.MetadataResponse, recs []*ledger.Record) map[string][]conns.Target {
	e.meta = clusterOf(resp)
	by := map[string][]conns.Target{}
	for _, r := range recs {
		k, l, unsure := partkey.Of(r.Topic, r.Partition), e.meta.leader(r.Topic, r.Partition), e.meta.Unsure[r.Topic]
		switch {
		case resp.ClusterID != nil && r.SourceCluster != "" && *resp.ClusterID != r.SourceCluster:
			e.absent[k] = fmt.Errorf("source.bootstrap leads to cluster %s, not to %s", *resp.ClusterID, r.SourceCluster)
		case errors.Is(unsure, kerr.TopicAuthorizationFailed):
			e.absent[k] = errors.New("the source's user may not describe the topic")
		case unsure != nil:
			e.silent[k] = unsure
		case !l.Known:
			e.absent[k] = errors.New("the source no longer has the partition")
		case !l.ID.IsZero() && !r.SourceTopicID.IsZero() && l.ID != r.SourceTopicID:
			e.absent[k] = errors.New("the source's topic was deleted and created again")
		case l.Broker < 0:
			e.silent[k] = errors.New("the partition has no leader")
		default:
			by[l.Addr] = append(by[l.Addr], l.Of(r.Topic, r.Partition))
		}
	}
	return by
}

func (e *sourceEnds) ask(ctx context.Context, pool *conns.Pool, by map[string][]conns.Target) {
	var wg sync.WaitGroup
	var mu sync.Mutex
	for addr, parts := range by {
		wg.Go(func() {
			ends := pool.HighWatermarks(ctx, addr, parts)
			mu.Lock()
			defer mu.Unlock()
			for i, end := range ends {
				switch k := partkey.Of(parts[i].Topic, parts[i].Partition); {
				case end.Err != nil:
					e.silent[k] = end.Err
				case end.Offset < 0:
					e.silent[k] = kerr.OffsetNotAvailable
				default:
					e.high[k] = end.Offset
				}
			}
		})
	}
	wg.Wait()
}

// metadataNow asks for topics, nil for all. The client library retries a dead
// cluster until ctx ends, so the brokers are dialled if the answer takes longer
// than knock: if none takes a connection, there is nothing to wait for.
func (s *source) metadataNow(ctx context.Context, topics []string, knock time.Duration) (*kmsg.MetadataResponse, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel(nil)
	wg.Go(func() {
		if backoff.Sleep(ctx, knock); ctx.Err() == nil {
			if err := s.allRefuse(ctx); err != nil {
				cancel(err)
			}
		}
	})
	for {
		resp, err := askMetadata(ctx, s.client, topics)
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

// allRefuse returns an error if no known address of the source can be connected to.
func (s *source) allRefuse(ctx context.Context) error {
	addrs, _ := s.client.OptValue(kgo.SeedBrokers).([]string)
	s.engine.mu.Lock()
	if c := s.engine.source; c != nil {
		addrs = slices.AppendSeq(slices.Clone(addrs), maps.Values(c.Brokers))
	}
	s.engine.mu.Unlock()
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
