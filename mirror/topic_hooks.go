package mirror

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

// This file connects mirror/internal/topics to the manager and its mirrors.

// instanceHooks is an adapter that implements [topics.Instance]. Package topics creates and deletes the destination's topics. It uses the
// adapter to act on this instance, for example to stop mirroring a topic's partitions.
type instanceHooks struct{ m *Manager }

func (h instanceHooks) ClusterID() string   { return h.m.clusterID() }
func (h instanceHooks) RefreshDestination() { h.m.destPoller.refresh() }

func (h instanceHooks) EndPartition(ctx context.Context, topic string, partition int32) {
	for _, e := range h.m.engines() {
		h.m.removePartition(ctx, e, topic, partition)
	}
}

func (h instanceHooks) DropSpool(ctx context.Context, topic string) {
	_, _ = h.m.admin.DeleteTopics(ctx, pipeline.SpoolTopic(topic))
}

func (m *Manager) newSyncer(s *runningMirror) *topics.Syncer {
	o := topics.Options{
		Name:          s.o.Name,
		Client:        s.client,
		Filter:        s.filter.Within(m.opts.View, s.o.Waves, s.o.Name).rules(),
		IsSiblingWave: s.sameWholeMirror,
		Replicas:      -1,
		Rules:         topicrules.Rules{Filter: s.o.Configs.rules(), MinLag: s.o.MinCompactionLag, Fills: s.o.SameOffsets != nil},
		Refresh:       s.o.Refresh,
		RetryMin:      s.o.RetryMin,
		DeleteAfter:   s.o.DeleteAfter,
		UndoFor:       s.o.UndoFor,
	}
	if s.o.ReplicationFactor > 0 {
		o.Replicas = int16(s.o.ReplicationFactor)
	}
	if b := s.o.Begin; b != nil {
		o.Begin = &topics.BeginAt{At: b.At, Topics: b.Topics.rules()}
	}
	return m.local.NewSyncer(o, topicSyncHooks{s}, topicSyncHooks{s})
}

// sourceLacks reports whether the source says that it has no topic with this name and id. A zero id matches any topic.
func (s *runningMirror) sourceLacks(ctx context.Context, topic string, id ledger.ID) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Second) // A failover of the partition may be waiting.
	defer cancel()
	now := topics.CompareNow(ctx, s.client, topic, topics.IDAndCount{ID: id})
	return now == topics.Absent || now == topics.Other
}

// topicSyncHooks gives the code that syncs topics and their configs access to one running mirror, to its source cluster and to the source's
// ledger. It implements [topics.Host], [topics.SourceLedger] and [engine.ConfigSyncer].
type topicSyncHooks struct{ s *runningMirror }

func (h topicSyncHooks) TakeSnapshot(ctx context.Context) (*topics.Snapshot, error) {
	return h.s.fetchSnapshot(ctx)
}

func (h topicSyncHooks) SyncStarted(l *topics.Snapshot) {
	if time.Since(l.Began) < metadataEvery {
		// Use the snapshot only if it is recent. The source may since have deleted a topic and created it again.
		h.s.engine.InitSource(clusterOf(l.Metadata))
	}
}

func (h topicSyncHooks) Synced(err error, retry time.Duration) {
	s := h.s
	s.wake.Wake()
	s.updateReachability(err)
	if err == nil {
		s.failLoops()
		s.poller.refresh()
		return
	}
	s.m.metrics.syncFailed(s.o.Name)
	if cause := kconn.Name(err); cause != "other" {
		s.engine.Metrics.SourceDialFailed(s.o.Name, cause)
	}
	s.log.Warn("sync of topics failed", "err", err, "cause", fault.Code(err), "in", retry)
}

func (h topicSyncHooks) Failed(topic, reason string, failed bool) {
	h.s.m.metrics.topicFailed(h.s.o.Name, topic, reason, failed)
}

func (h topicSyncHooks) Warn(byTopic map[string][]string) { h.s.warnOfTopics("configs", byTopic) }

func (h topicSyncHooks) Appended(topic string, partition int32) (bytes, offsets int64) {
	if p := h.s.engine.Partition(topic, partition); p != nil {
		return p.Appended()
	}
	return 0, 0
}

func (h topicSyncHooks) Followed() (*ledger.View, bool) {
	view := h.s.followedLedger()
	h.s.endpoint.mu.Lock()
	defer h.s.endpoint.mu.Unlock()
	return view, h.s.endpoint.proxied
}

func (h topicSyncHooks) Sync(ctx context.Context, view *ledger.View, since time.Time) (ledger.SyncedView, error) {
	return h.s.syncSourceLedger(ctx, view, since)
}

func (h topicSyncHooks) Record(ctx context.Context, topic string, partition int32, since time.Time) epoch.SourceRecord {
	return h.s.sourceStateSince(ctx, topic, partition, since)
}

func (h topicSyncHooks) SyncSoon() { h.s.topics.RequestSync() }

func (h topicSyncHooks) ShowsOtherID(topic string, source ledger.ID) bool {
	ids := h.s.m.opts.View.TopicIDs(topic)
	return !source.IsZero() && cmp.Or(ids.Shown, ids.Own) != source
}

func (h topicSyncHooks) Unfit(topic string, since time.Time) []string {
	return h.s.topics.PendingConfigs(topic, since)
}

// whyNotReady returns why a topic can't fail back yet. The engine calls it for partitions that it knows only from the ledger, and so can't
// copy at present. sure is true if waiting won't help. It implements [engine.Options].WhyNotReady.
func (s *runningMirror) whyNotReady(topic string, since time.Time) (why string, sure bool) {
	why, sure = s.topics.FailbackBlocker(topic, since)
	if why == "" {
		s.wake.Wake()
		why = "the topic is being looked at"
	}
	return why, sure
}

// configsContested reports whether somebody has lately reverted configs that Lockstep had set on a topic.
func (m *Manager) configsContested(topic string) bool {
	return slices.ContainsFunc(m.mirrors, func(s *runningMirror) bool { return s.topics.Contested(topic) })
}

// asListing returns a function that looks up a topic's id and partition count in a cluster's metadata.
func asListing(c *engine.Cluster) topics.Listing {
	return func(topic string) (_ *topics.IDAndCount, sure bool) {
		if t := c.Topics[topic]; t != nil {
			return &topics.IDAndCount{ID: t.ID, Partitions: int32(len(t.Partitions))}, c.Covers(topic)
		}
		return nil, c.Covers(topic)
	}
}

// BeginOptions make a mirror skip the old records of some topics, and begin to copy at the source's end or at a given time. They apply to
// the topics that exist when the mirror first selects them, except for compacted topics.
type BeginOptions struct {
	At     time.Time // zero means at the end
	Topics *TopicFilter
}
