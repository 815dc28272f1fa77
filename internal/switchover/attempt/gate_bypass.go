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

// lookout watches for writers past the fronts during one state of a mirror's switch.
type lookout struct {
	bypass.Watch
	seq int64
}

// A look makes every instance write a note, so the regular checks take one only this often.
const (
	lookEvery    = time.Minute
	lookEachWave = 15 * time.Second
)

// writersGate looks for producers that write directly to the brokers of the cluster that the clients are to leave, because a switch can't
// move those. Wanted selects the partitions to watch. It returns no gate without a front.
func (s *leader) writersGate(ctx context.Context, r request, m *switchover.Mirror, st ledger.Switch) []switchover.Gate {
	fronts := s.obeyed()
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
			return fronts.counter.Count(ctx, leaving, slices.Collect(maps.Keys(fronts.awaited(m.Mirror, false))))
		},
		FrontLeft: func() time.Time { return fronts.View.FrontDeregisteredAt(m.Mirror) },
	}
	if r.To != s.Cluster {
		c.Client = m.Destination
		c.Wanted = func(k partkey.Key) bool {
			p := s.View.Partition(k.Topic, k.Partition)
			if p == nil || p.Record == nil {
				return false // No readable ledger entry says that the partition belongs to this mirror.
			}

			// The clients leave the destination, where they write to the mirror's partitions that have failed over.
			failedOver := p.Record.State == epoch.StateStopped && p.Record.Mirror == m.Mirror
			return failedOver && !ledger.IsDrillTopic(k.Topic)
		}
	}
	var reuse time.Duration
	if r.regular {
		reuse = max(lookEvery, lookEachWave*time.Duration(len(m.Waves.Waves())))
	}
	return []switchover.Gate{s.lookoutOf(m.Mirror, st).Gate(ctx, c, reuse)}
}

// lookoutOf begins anew with each state, because the clients may have been on the other cluster in between.
func (s *leader) lookoutOf(mirror string, st ledger.Switch) *lookout {
	s.mu.Lock()
	defer s.mu.Unlock()
	l := s.lookouts[mirror]
	if l == nil || l.seq != st.Seq {
		l = &lookout{seq: st.Seq}
		s.lookouts[mirror] = l
	}
	return l
}

// knownIDs returns the ids that the ledgers have for a topic.
func (s *leader) knownIDs(topic string) (all []ledger.ID) {
	for h := range s.Ledgers {
		ids := h.View.TopicIDs(topic)
		all = append(all, ids.Own, ids.Shown)
	}
	return all
}
