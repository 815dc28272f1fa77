package attempt

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/bypass"
)

// bypassWatch detects producers that write directly to the brokers instead of through the fronts. It keeps its measurements from one check
// to the next, for as long as the mirror's switch stays in the same state.
type bypassWatch struct {
	bypass.Detector
	seq int64
}

// Each search for producers that bypass the fronts makes every instance write a ledger note. So the periodic checks search only once in an
// interval. The interval is bypassCheckEvery, or bypassCheckPerWave for each wave if that is longer.
const (
	bypassCheckEvery   = time.Minute
	bypassCheckPerWave = 15 * time.Second
)

// writersGate looks for producers that write directly to the brokers of the cluster that the clients would leave. A switch can't move such
// producers. writersGate returns no gate if the mirror has no front.
func (s *switchLeader) writersGate(ctx context.Context, r request, m *switchover.Mirror, st ledger.Switch) []switchover.Gate {
	fronts := s.frontsLeader()
	if fronts.counter == nil || !s.HasFront(m.Mirror) {
		return nil
	}
	leaving := r.To.Other().Side()
	c := bypass.Cluster{
		Client: m.Source,
		Wanted: func(k partkey.Key) bool {
			p := s.View.Partition(k.Topic, k.Partition)
			if !p.Flows() || p.Record.Mirror != m.Mirror {
				return false // This mirror is not copying the partition, so its writers don't concern this switch.
			}
			return !ledger.IsDrillTopic(k.Topic) && m.Topic(k.Topic)
		},
		IDs: s.knownIDs,
		Count: func(ctx context.Context) bypass.Counts {
			return fronts.counter.Count(ctx, leaving, slices.Collect(maps.Keys(fronts.awaitedAcks(m.Mirror, false))))
		},
		LastFrontExit: func() time.Time { return fronts.View.FrontDeregisteredAt(m.Mirror) },
	}
	if r.To != s.Cluster {
		c.Client = m.Destination
		c.Wanted = func(k partkey.Key) bool {
			p := s.View.Partition(k.Topic, k.Partition)
			if p == nil || p.Record == nil {
				return false // No readable ledger entry says that the partition belongs to this mirror.
			}

			// This is a switch back, so the clients are on the destination now. Watch the mirror's failed-over partitions, because only
			// these accept writes there.
			failedOver := p.Record.State == epoch.StateStopped && p.Record.Mirror == m.Mirror
			return failedOver && !ledger.IsDrillTopic(k.Topic)
		}
	}
	var reuse time.Duration
	if r.periodic {
		reuse = max(bypassCheckEvery, bypassCheckPerWave*time.Duration(len(m.Waves.Waves())))
	}
	return []switchover.Gate{s.bypassWatchOf(m.Mirror, st).Gate(ctx, c, reuse)}
}

// bypassWatchOf returns the mirror's detector for producers that write directly to the brokers. Whenever the switch's state has changed, it
// starts a new detector. The old measurements are useless then, because the clients may have changed clusters.
func (s *switchLeader) bypassWatchOf(mirror string, st ledger.Switch) *bypassWatch {
	s.mu.Lock()
	defer s.mu.Unlock()
	l := s.bypassWatches[mirror]
	if l == nil || l.seq != st.Seq {
		l = &bypassWatch{seq: st.Seq}
		s.bypassWatches[mirror] = l
	}
	return l
}

// knownIDs returns all topic ids by which a client may refer to a topic. Each cluster's ledger has two: the id that the brokers use, and
// the id that the proxy shows to clients.
func (s *switchLeader) knownIDs(topic string) (all []ledger.ID) {
	for h := range s.Ledgers {
		ids := h.View.TopicIDs(topic)
		all = append(all, ids.Own, ids.Shown)
	}
	return all
}
