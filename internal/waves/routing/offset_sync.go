package routing

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupmove"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover/ends"
)

// offsetSyncInterval is how often a moved group's committed offsets are copied back to the cluster that the group has left. This is needed
// if the group still reads topics that are mirrored from that cluster.
const offsetSyncInterval = 5 * time.Second

// SyncInputOffsets periodically copies committed offsets back to the cluster that a mirror's groups have left. s must be the Service of
// that cluster.
//
// Suppose that a group has moved from cluster A to B, and still reads a topic that is mirrored from A to B. The group now commits on B, but
// the topic's mirror copies offsets only from A to B. Without this sync, a loss of B would set the group back to its offsets at the time of
// its switch.
func (s *Service) SyncInputOffsets(ctx context.Context, mirror string) {
	second := s.Forward()
	var carried groupmove.Snapshot
	for failing := false; backoff.Sleep(ctx, offsetSyncInterval); {
		c := MoveScope{MoveSet: *second.MoveSet(mirror)}
		if len(c.Groups) == 0 || !s.hasLowestID() || !slices.ContainsFunc(second.Siblings(mirror), second.OnFirstCluster) {
			continue
		}
		m, err := second.Mirror(mirror)
		if err != nil || m.Group == nil {
			continue
		}
		try, cancel := context.WithTimeout(ctx, time.Minute)
		e := second.topology(second.siblingIndex(), mirror, nil)
		places, err := groupmove.ReadSnapshot(try, m.Destination, m.Source, c.Has, func(topic string) bool {
			return e.Staying(mirror, topic)
		})
		if err == nil && len(places.All()) > 0 && !reflect.DeepEqual(places, carried) {
			err = s.awaitOutput(try, mirror)
			if err == nil {
				err = places.CommitBack(try, m.Destination, m.Source, second.LogOf)
			}
		}
		cancel()
		if err == nil {
			carried = places
		} else if !failing && ctx.Err() == nil {
			s.Logger.Warn("the offsets of moved groups in the topics that stay are not copied now, so they would read more again after a failover",
				"mirror", mirror, "err", err)
		}
		failing = err != nil
	}
}

// hasLowestID reports whether this instance has the lowest id among the running instances.
func (s *Service) hasLowestID() bool {
	return s.View.Fresh() && !slices.ContainsFunc(s.View.Instances(), func(i *ledger.Instance) bool {
		return i.ID < s.ID && time.Now().Before(i.Lease)
	})
}

// awaitOutput waits until s's cluster has a copy of everything that the moved waves have written so far on the other cluster (R9).
func (s *Service) awaitOutput(ctx context.Context, mirror string) error {
	m, err := s.Mirror(mirror)
	if err != nil {
		return err
	}
	e := s.Forward().topology(s.Forward().siblingIndex(), mirror, nil)
	sourceEnds, err := ends.Reader{
		Client: m.Source,
		Wanted: func(topic string, _ bool) bool { return e.Moved[e.Topics[topic]] },
		Stable: true,
	}.Read(ctx)
	if err != nil {
		return err
	}
	s.View.Until(ctx, func() bool {
		for k, end := range sourceEnds.Of {
			if p := s.View.Partition(k.Topic, k.Partition); p.Flows() && p.Position() >= end.High {
				delete(sourceEnds.Of, k)
			}
		}
		return len(sourceEnds.Of) == 0
	})
	if len(sourceEnds.Of) > 0 || !s.View.Fresh() {
		return errors.New("what they have written has not been copied yet")
	}
	return nil
}
