package attempt

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/ends"
)

// Both clusters are surveyed while an attempt is ARMED and clients still work. Every instance watches their writes meanwhile, and
// names the topics when it acknowledges the fence. Only those are read again. At any doubt, all is read again (W36).

// watched sums up the acknowledgements of one state.
type watched struct {
	Instances []string       `json:"instances"`
	Touched   ledger.Touched `json:"touched"`
}

// watchedAt reads them from this ledger.
func (s *leader) watchedAt(mirror string, st ledger.Switch) *watched {
	acks := s.awaited(mirror, false)
	w := &watched{Instances: slices.Sorted(maps.Keys(acks))}
	for id, ack := range acks {
		w.Touched.All = w.Touched.All || ack.Seq != st.Seq
		if st.Step == epoch.SwitchFenced {
			w.Touched.Join(s.View.Touched(mirror, id, st.Seq))
		}
	}
	return w
}

// join adds those of another ledger. A peer of an earlier release sends nil.
func (w *watched) join(o *watched) {
	if o == nil {
		w.Touched.All = true
		return
	}
	w.Instances = append(w.Instances, o.Instances...)
	w.Touched.Join(o.Touched)
}

// since returns the topics that were touched between ARMED and this fence, or nil if any may have been. An instance that has
// come or gone has not watched all the time.
func (w *watched) since(armed watched) *ledger.Touched {
	if armed.Touched.All || w.Touched.All || !slices.Equal(armed.Instances, w.Instances) {
		return nil
	}
	return &w.Touched
}

// survey is what an attempt has read while it was ARMED.
type survey struct {
	ends ends.Cluster // of the cluster that clients leave

	// Only the side that they go to needs the rest.
	mirror string
	seq    int64        // of that state
	here   *ask.Picture // the destination's topics, or nil
	quiet  map[string]*quietTopic
}

// surveyArrival completes a reading of the source's ends, once the stops are prepared.
func (s *leader) surveyArrival(ctx context.Context, m *switchover.Mirror, st ledger.Switch, there ends.Cluster) *survey {
	ctx, cancel := context.WithTimeout(ctx, switchover.AskLimit)
	defer cancel()
	v := &survey{ends: there, mirror: m.Mirror, seq: st.Seq, quiet: map[string]*quietTopic{}}
	var listing sync.WaitGroup
	listing.Go(func() { v.here = destinationTopics(ctx, m) })
	starts := there.Topics.Offsets(ctx, logread.Start, slices.Collect(maps.Keys(there.Of)))
	listing.Wait()
	for name := range there.Topics.Topics {
		if t := v.quietTopic(s.View, name, starts); t != nil {
			v.quiet[name] = t
		}
	}
	return v
}

// destinationTopics returns nil if the destination does not list them. The ledger's topics then have to do, and all stop first.
func destinationTopics(ctx context.Context, m *switchover.Mirror) *ask.Picture {
	if p, err := ask.All(ctx, m.Destination); err == nil {
		return p
	}
	return nil
}

// destinationNow is destinationTopics, but asks only about the topics of some partitions. Their last records may have gone to a
// leader that was elected after the survey (H31).
func (v *survey) destinationNow(ctx context.Context, m *switchover.Mirror, written []partkey.Key) *ask.Picture {
	names := map[string]bool{}
	for _, k := range written {
		names[k.Topic] = true
	}
	now, err := ask.Topics(ctx, m.Destination, slices.Collect(maps.Keys(names))...)
	if err != nil {
		return nil
	}
	maps.Copy(v.here.Topics, now.Topics)
	return v.here
}

// surveyFor surveys for an attempt that a peer leads. If that fails, or another instance gets the next order, the arrival reads all.
func (s *leader) surveyFor(ctx context.Context, m *switchover.Mirror, st ledger.Switch, w without) {
	reading, cancel := context.WithTimeout(ctx, switchover.AskLimit)
	defer cancel()
	if there, err := s.finalEnds(m, m.Source, w).get(reading); err == nil {
		s.surveyed.Store(s.surveyArrival(ctx, m, st, there))
	}
}

// touchedTopics returns the names of the touched topics that a cluster has listed, and the hashes of the others. Clients know a
// mirror topic by the id that it shows.
func touchedTopics(touched []ledger.TopicHash, all *ask.Picture, view *ledger.View) (names map[string]bool, unlisted []ledger.TopicHash) {
	names = map[string]bool{}
	found := map[ledger.TopicHash]bool{}
	look := func(name string, listed ledger.ID) {
		ids := view.TopicIDs(name)
		for _, known := range [...][]byte{[]byte(name), listed[:], ids.Shown[:], ids.Own[:]} {
			h := ledger.HashTopic(known)
			if _, ok := slices.BinarySearch(touched, h); ok {
				names[name] = true
				found[h] = true
			}
		}
	}
	for name, topic := range all.Topics {
		look(name, ledger.ID(topic.ID))
	}
	if len(found) < len(touched) { // the fronts of other sources are watched too
		for name := range view.Topics() {
			look(name, ledger.ID{})
		}
	}
	return names, slices.DeleteFunc(slices.Clone(touched), func(h ledger.TopicHash) bool { return found[h] })
}
