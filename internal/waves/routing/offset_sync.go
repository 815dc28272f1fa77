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

// inputsPace is the time between two copies of the offsets that moved groups have in topics that stay.
const inputsPace = 5 * time.Second

// KeepInputs does for those offsets what no mirror does, because the topics are copied in the other direction. Without it, the
// groups would go back to where they stood at their switch if the second cluster were lost. s is the first half.
func (s *Service) KeepInputs(ctx context.Context, mirror string) {
	second := s.Forward()
	var carried groupmove.Snapshot
	for failing := false; backoff.Sleep(ctx, inputsPace); {
		c := Company{Along: *second.Along(mirror)}
		if len(c.Groups) == 0 || !s.comesFirst() || !slices.ContainsFunc(second.Siblings(mirror), second.OnFirstCluster) {
			continue
		}
		m, err := second.Mirror(mirror)
		if err != nil || m.Group == nil {
			continue
		}
		try, cancel := context.WithTimeout(ctx, time.Minute)
		e := second.estate(second.families(), mirror, nil)
		places, err := groupmove.ReadSnapshot(try, m.Destination, m.Source, c.Has, func(topic string) bool { return e.Staying(mirror, topic) })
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

// comesFirst reports whether this instance has the least id of those that live.
func (s *Service) comesFirst() bool {
	return s.View.Fresh() && !slices.ContainsFunc(s.View.Instances(), func(i *ledger.Instance) bool {
		return i.ID < s.ID && time.Now().Before(i.Lease)
	})
}

// awaitOutput waits until this half's copies have all that their source has now (R9).
func (s *Service) awaitOutput(ctx context.Context, mirror string) error {
	m, err := s.Mirror(mirror)
	if err != nil {
		return err
	}
	e := s.Forward().estate(s.Forward().families(), mirror, nil)
	there, err := ends.Reader{
		Client: m.Source,
		Wanted: func(topic string, _ bool) bool { return e.Moved[e.Topics[topic]] },
		Stable: true,
	}.Read(ctx)
	if err != nil {
		return err
	}
	s.View.Until(ctx, func() bool {
		for k, end := range there.Of {
			if p := s.View.Partition(k.Topic, k.Partition); p.Flows() && p.Position() >= end.High {
				delete(there.Of, k)
			}
		}
		return len(there.Of) == 0
	})
	if len(there.Of) > 0 || !s.View.Fresh() {
		return errors.New("what they have written has not been copied yet")
	}
	return nil
}
