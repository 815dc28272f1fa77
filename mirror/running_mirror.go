package mirror

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
	"github.com/lockstep-kafka/lockstep/mirror/internal/jobs"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
	"github.com/lockstep-kafka/lockstep/mirror/internal/zeroloss/reporter"
)

// runningMirror is one configured mirror or wave while it runs on this instance. It ties together the engine that copies the records, and
// the syncs of the topics, group offsets and ACLs.
type runningMirror struct {
	*sharedSource
	o            MirrorOptions
	m            *Manager
	log          *slog.Logger
	filter       *TopicFilter // selects the topics of the mirror with all its waves and running drills
	topics       *topics.Syncer
	engine       *engine.Engine
	groups       *groups.Sync       // nil if group offsets are not synced
	safeReporter *reporter.Reporter // nil without zero_loss
	wake         jobs.WakeChan      // triggers reconcile
	limitWake    jobs.WakeChan      // triggers a new division of the rate limit
	changes      changeWakeUps
	reachability reachability

	handOverDue   atomic.Bool                      // partitions must be handed over to another wave or mirror
	limiting      atomic.Bool                      // the engine has a rate limit
	retention     atomic.Pointer[retentionMonitor] // nil until run is called
	progressSize  atomic.Int64                     // the size of the last result of copyProgress, to preallocate the next
	ledgerChanges atomic.Uint64                    // counts the changes of partition states and commands in the ledger
	lastSample    sampleCache

	authorizers atomic.Pointer[authorizerConfigs] // the configs that were last read, or nil

	mu    sync.Mutex
	rules []uncleanRule
}

// run syncs the topics in one loop, and starts and ends partitions in another. The two loops are independent, because a failover must work
// while the source is down.
func (s *runningMirror) run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		select {
		case <-s.m.clusterKnown:
			s.topics.Run(ctx)
		case <-ctx.Done():
		}
		return nil
	})
	if s.safeReporter != nil {
		g.Go(func() error {
			s.safeReporter.Run(ctx, s.engine)
			return nil
		})
	}
	g.Go(func() error {
		s.followFrontChanges(ctx)
		return nil
	})
	g.Go(func() error { return s.monitorRetention(ctx) })
	g.Go(func() error {
		s.purgeRecords(ctx)
		return nil
	})
	g.Go(func() error {
		for ctx.Err() == nil {
			var again <-chan time.Time
			if err := errors.Join(s.topics.FailOverExcluded(ctx), s.handOver(ctx), s.reconcile(ctx)); err != nil && ctx.Err() == nil {
				level := slog.LevelWarn
				if errors.Is(err, kerr.UnknownTopicOrPartition) {
					level = slog.LevelDebug // A copy has just been deleted, to make way for a new topic of its name.
				}
				s.log.Log(ctx, level, "partitions could not be started", "err", err)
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

// activeTopics returns the mirror's topics that have a busy partition on this instance, such as a partition with records to copy. A topic
// may be listed several times.
func (s *runningMirror) activeTopics() (topics []string) {
	selected := s.topics.State().Topics
	for _, p := range s.engine.Active() {
		if topic := p.Key().Topic; selected[topic] != nil {
			topics = append(topics, topic)
		}
	}
	return topics
}

// sourceID returns the source's cluster id, or "" while it is not known.
func (s *runningMirror) sourceID() string { return s.topics.Cluster() }
