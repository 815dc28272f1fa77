package mirror

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
	"github.com/lockstep-kafka/lockstep/mirror/internal/jobs"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
	"github.com/lockstep-kafka/lockstep/mirror/internal/zeroloss/reporter"
)

// source is one running mirror: its engine and the topics that it selects.
type source struct {
	*common
	o      MirrorOptions
	m      *Manager
	log    *slog.Logger
	filter *TopicFilter // of the whole mirror, with the running drills
	topics *topics.Syncer
	engine *engine.Engine
	groups *groups.Sync       // nil: off
	safe   *reporter.Reporter // nil: off
	wake   jobs.Wake          // reconcile soon
	limits jobs.Wake          // share the limit out
	reach  reach

	due       atomic.Bool                    // partitions are to change hands
	limiting  atomic.Bool                    // the engine keeps to a limit
	retention atomic.Pointer[retentionWatch] // nil before run
	reachSize atomic.Int64                   // the partitions in the last reach, which sizes the next
	entries   atomic.Uint64                  // counts the changes of records and commands in the ledger
	measured  measured

	aclBrokers atomic.Pointer[aclBrokers] // the last reading, or nil

	mu    sync.Mutex
	rules []uncleanRule
}

// run syncs the topics, and starts and stops partitions. The two loops are
// independent, because a stop must work while the source is down.
func (s *source) run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		select {
		case <-s.m.learned:
			s.topics.Run(ctx)
		case <-ctx.Done():
		}
		return nil
	})
	if s.safe != nil {
		g.Go(func() error {
			s.safe.Run(ctx, s.engine)
			return nil
		})
	}
	g.Go(func() error { return s.watchRetention(ctx) })
	g.Go(func() error {
		s.purgeRecords(ctx)
		return nil
	})
	g.Go(func() error {
		for ctx.Err() == nil {
			var again <-chan time.Time
			if err := errors.Join(s.topics.StopExcluded(ctx), s.handOver(ctx), s.reconcile(ctx)); err != nil && ctx.Err() == nil {
				s.log.Warn("partitions could not be started", "err", err)
				again = time.After(s.o.RetryMin)
			}
			select {
			case <-s.wake:
			case <-again:
			case <-ctx.Done():
			}
		}
		return nil
	})
	return g.Wait()
}

// activeTopics returns the selected topics of which a partition has something to do here. One may come several times.
func (s *source) activeTopics() (topics []string) {
	selected := s.topics.State().Topics
	for _, p := range s.engine.Active() {
		if topic := p.Key().Topic; selected[topic] != nil {
			topics = append(topics, topic)
		}
	}
	return topics
}

// cluster returns the source's id, or "" while that is unknown.
func (s *source) cluster() string { return s.topics.Cluster() }
