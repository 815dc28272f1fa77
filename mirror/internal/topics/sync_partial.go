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

// During a failback, mirroring begins for one topic after another. If each topic caused a sync of all topics, the number of requests would
// grow with the square of the number of topics. This file lets a sync skip the topics that need no work.

// unchanged reports whether a topic can be skipped, because setting it up on the destination again would give the same result as last time.
// It assumes that the source's topics are the same as last time, and that this instance is responsible for the same partitions. unchanged
// sends no request.
func (s *Syncer) unchanged(t *Topic) bool {
	if !errors.Is(t.Err, ErrPending) {
		return t.Err == nil
	}
	theirs, _ := s.sourceLedger.Followed()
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

// syncConfigsOnly syncs only the topics that are waiting for the configs that mirroring needs (see [Syncer.PendingConfigs]). It uses the
// source's current configs and l, the latest snapshot of the source's topics. In case of any doubt it returns false, and the caller must
// then run a full sync.
func (s *Syncer) syncConfigsOnly(ctx context.Context, l *Snapshot) bool {
	was := s.State()
	var names []string
	for name := range s.awaitingConfigs.Range {
		if since, _ := s.awaitingConfigs.LoadAndDelete(name); !s.lastConfigSync(name.(string)).at.After(since.(time.Time)) {
			names = append(names, name.(string))
		}
	}
	if len(names) == 0 {
		return true
	}

	unready := func(name string) bool {
		t := was.Topics[name]
		if t == nil || t.Err != nil {
			return true // The last sync didn't find the topic, or didn't finish it.
		}
		return t.Dest == nil || !t.missingSince.IsZero() // The copy isn't ready, or the source no longer lists the topic.
	}
	switch {
	case was.Err != nil, !s.reusable(l):
		return false // The last sync has failed, or the snapshot is out of date.
	case s.Deleted():
		return false // The mirror has been deleted, which concerns all its topics.
	case slices.ContainsFunc(names, unready):
		return false // A topic needs more than its configs.
	}

	ctx, cancel := transit.WithTimeout(ctx, SyncTimeout, s.o.Client, s.local.Client)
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
	g.SetLimit(maxConcurrentTopics)
	for _, name := range names {
		t := &Topic{Source: next[name].Source, Configs: configs[name], Dest: next[name].Dest}
		next[name] = t
		g.Go(func() error {
			if s.syncTopic(ctx, t, known, l) != nil || t.configSync.at.IsZero() {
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
