package mirror

import (
	"context"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror/internal/drillcleanup"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

// withDrills returns a filter that also selects the stand-in topics and the consumer groups of a mirror's running drills.
func (m *Manager) withDrills(mirror string, f *TopicFilter) *TopicFilter {
	return (*TopicFilter)(topicrules.WithDrills(f.rules(), func(name string) bool {
		d := m.opts.View.RunningDrill(name)
		return d != nil && d.Mirror == mirror
	}))
}

// followDrills mirrors the stand-in topics of running drills, and removes the stand-in topics of all other drills.
func (m *Manager) followDrills(ctx context.Context) {
	s := drillcleanup.Sweeper{
		View: m.opts.View, Writer: m.opts.Writer, Destination: m.admin, Logger: m.log,
		Mirrors: &drillHooks{m: m}, Grace: topics.SyncTimeout + time.Minute,
	}
	s.Run(ctx)
}

// drillHooks is an adapter that implements [drillcleanup.Mirrors]. The code that removes the stand-in topics of finished drills uses it to
// reach this instance's mirrors.
type drillHooks struct{ m *Manager }

func (h *drillHooks) Owns(n int32) bool { return h.m.owned.Has(n) }

func (h *drillHooks) Delete(ctx context.Context, topic string, partition int32) error {
	return h.m.owned.Write(ctx, ledger.PartitionOf(topic, partition), func() error { return h.m.opts.Writer.Delete(ctx, topic, partition) })
}

func (h *drillHooks) Follow(d *ledger.Drill) {
	s := h.m.mirrorByName(d.Mirror)
	if s == nil {
		return
	}
	ended := topics.DrillEnded(h.m.opts.View, d.Group())
	st := s.topics.State()
	// The mirror's list of topics needs a sync if it disagrees with the drill about any stand-in topic.
	differs := slices.ContainsFunc(d.StandIns(), func(topic string) bool {
		t := st.Topics[topic]
		if ended {
			return t != nil // The drill is over, but the mirror still has its stand-in.
		}
		// The drill is running, but the mirror has not found the stand-in topic, or has no copy of it yet.
		return t == nil || t.Dest == nil
	})
	// No sync is requested after a failed sync, which is retried anyway. Nor is one requested within a second of the last, because a sync
	// of many topics is costly.
	if differs && st.Err == nil && time.Since(st.At) > time.Second {
		s.topics.RequestSync()
	}
}

func (h *drillHooks) Runs(topic string, partition int32) bool {
	for _, s := range h.m.mirrors {
		if s.engine.Partition(topic, partition) != nil {
			s.wake.Wake()
			return true
		}
	}
	return h.m.removedEngine.Partition(topic, partition) != nil
}

func (h *drillHooks) Source(mirror string) *kadm.Client {
	if s := h.m.mirrorByName(mirror); s != nil && !s.topics.Deleted() {
		return kadm.NewClient(s.client)
	}
	return nil
}

func (h *drillHooks) Warn(texts map[string][]string) {
	for _, s := range h.m.mirrors {
		var list []problem.Problem
		for _, text := range texts[s.o.Name] {
			list = append(list, problem.Problem{Cause: text})
		}
		s.warn("drill", list...)
	}
}
