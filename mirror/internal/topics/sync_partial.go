package topics

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicadmin"
)

// On the way back, the topics begin one after the other. If each of them caused a sync of all, the requests would grow with the
// square of their number.

// unchanged reports whether another sync with the same look, and the same ledger partitions, would leave a topic as it is. It asks
// no cluster.
func (s *Syncer) unchanged(t *Topic) bool {
	if !errors.Is(t.Err, ErrPending) {
		return t.Err == nil
	}
	theirs, _ := s.theirs.Followed()
	name := t.Source.Topic
	lacksOwn := false
	lacks := false
	for p := range int32(len(t.Source.Partitions)) {
		if s.local.View.Partition(name, p) != nil {
			continue
		}
		if theirs != nil && theirs.FailoverDue(theirs.Partition(name, p)) {
			return true
		}
		lacksOwn = lacksOwn || s.local.Owned.Has(ledger.PartitionOf(name, p))
		lacks = true
	}
	return lacks && !lacksOwn
}

// refit syncs only the topics that wait for the configs that mirroring needs ([Syncer.Unfit]). It goes by l, which is the newest snapshot
// of the source's topics, and by the source's present configs. It reports false at any doubt, and a sync of all must follow then.
func (s *Syncer) refit(ctx context.Context, l *Snapshot) bool {
	was := s.State()
	var names []string
	for name := range s.unfit.Range {
		if since, _ := s.unfit.LoadAndDelete(name); !s.lastFit(name.(string)).at.After(since.(time.Time)) {
			names = append(names, name.(string))
		}
	}
	if len(names) == 0 {
		return true
	}

	unready := func(name string) bool {
		t := was.Topics[name]
		if t == nil || t.Err != nil {
			return true // The last sync doesn't know the topic, or has not got through with it.
		}
		return t.Dest == nil || !t.missed.IsZero() // Its copy isn't ready, or the source no longer lists it.
	}
	switch {
	case was.Err != nil, !s.reusable(l):
		return false // The last sync has failed, or the snapshot is out of date.
	case s.Deleted():
		return false // The mirror has been deleted, which concerns all its topics.
	case slices.ContainsFunc(names, unready):
		return false // A topic needs more than its configs.
	}

	ctx, cancel := transit.WithTimeout(ctx, SyncLimit, s.o.Client, s.local.Client)
	defer cancel()
	slices.Sort(names)
	configs, err := topicadmin.Configs(ctx, s.src, names...)
	known, unknown := topicadmin.Defaults(ctx, s.local.Client, s.local.View.Name())
	if err != nil || unknown != nil {
		return false
	}
	next := maps.Clone(was.Topics)
	var doubt atomic.Bool
	var g errgroup.Group
	g.SetLimit(atOnce)
	for _, name := range names {
		t := &Topic{Source: next[name].Source, Configs: configs[name], Dest: next[name].Dest}
		next[name] = t
		g.Go(func() error {
			if s.ensure(ctx, t, t.Configs, known, l.Bare, l.Listed) != nil || t.fit.at.IsZero() {
				doubt.Store(true)
			}
			return nil
		})
	}
	_ = g.Wait()
	if doubt.Load() {
		return false
	}
	s.publish(func(st *State) { st.Topics = next })
	s.warnOfConfigs(was.Topics, next)
	s.host.Synced(nil, 0)
	return true
}
