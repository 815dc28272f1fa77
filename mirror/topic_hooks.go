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

// topicsInstance implements [topics.Instance].
type topicsInstance struct{ m *Manager }

func (h topicsInstance) ClusterID() string   { return h.m.self() }
func (h topicsInstance) RefreshDestination() { h.m.dest.refresh() }

func (h topicsInstance) End(ctx context.Context, topic string, partition int32) {
	for _, e := range h.m.engines() {
		h.m.remove(ctx, e, topic, partition)
	}
}

func (h topicsInstance) DropSpool(ctx context.Context, topic string) {
	_, _ = h.m.admin.DeleteTopics(ctx, pipeline.SpoolTopic(topic))
}

func (m *Manager) newSyncer(s *source) *topics.Syncer {
	o := topics.Options{
		Name: s.o.Name, Client: s.client, Filter: s.filter.Within(m.opts.View, s.o.Waves, s.o.Name).rules(), Kin: s.kin, Replicas: -1,
		Rules:   topicrules.Rules{Filter: s.o.Configs.rules(), MinLag: s.o.MinCompactionLag, Fills: s.o.SameOffsets != nil},
		Refresh: s.o.Refresh, RetryMin: s.o.RetryMin, DeleteAfter: s.o.DeleteAfter,
	}
	if s.o.ReplicationFactor > 0 {
		o.Replicas = int16(s.o.ReplicationFactor)
	}
	if b := s.o.Begin; b != nil {
		o.Begin = &topics.Begin{At: b.At, Topics: b.Topics.rules()}
	}
	return m.local.NewSyncer(o, topicsHost{s}, topicsHost{s})
}

// topicsHost implements [topics.Host], [topics.SourceLedger] and [engine.ConfigSyncer].
type topicsHost struct{ s *source }

func (h topicsHost) Look(ctx context.Context) (*topics.Snapshot, error) { return h.s.look(ctx) }

func (h topicsHost) Accepted(l *topics.Snapshot) {
	if time.Since(l.Began) < metadataEvery { // older metadata could hide that a topic was created again
		h.s.engine.InitSource(clusterOf(l.Metadata))
	}
}

func (h topicsHost) Synced(err error, retry time.Duration) {
	s := h.s
	s.wake.Wake()
	s.reached(err)
	if err == nil {
		s.findLoops()
		s.poll.refresh()
		return
	}
	s.m.metrics.syncFailed(s.o.Name)
	if cause := kconn.Name(err); cause != "other" {
		s.engine.Metrics.SourceDialFailed(s.o.Name, cause)
	}
	s.log.Warn("sync of topics failed", "err", err, "cause", fault.Code(err), "in", retry)
}

func (h topicsHost) Failed(topic, reason string, failed bool) {
	h.s.m.metrics.topicFailed(h.s.o.Name, topic, reason, failed)
}

func (h topicsHost) Warn(byTopic map[string][]string) { h.s.warnOfTopics("configs", byTopic) }

func (h topicsHost) Appended(topic string, partition int32) (bytes, offsets int64) {
	if p := h.s.engine.Partition(topic, partition); p != nil {
		return p.Appended()
	}
	return 0, 0
}

func (h topicsHost) Followed() (*ledger.View, bool) {
	view := h.s.followed()
	h.s.led.mu.Lock()
	defer h.s.led.mu.Unlock()
	return view, h.s.led.proxied
}

func (h topicsHost) Sync(ctx context.Context, view *ledger.View, since time.Time) (ledger.SyncedView, error) {
	return h.s.readSince(ctx, view, since)
}

func (h topicsHost) Record(ctx context.Context, topic string, partition int32, since time.Time) epoch.SourceRecord {
	return h.s.sourceRecordSince(ctx, topic, partition, since)
}

func (h topicsHost) SyncSoon() { h.s.topics.Soon() }

func (h topicsHost) ShowsOtherID(topic string, source ledger.ID) bool {
	ids := h.s.m.opts.View.TopicIDs(topic)
	return !source.IsZero() && cmp.Or(ids.Shown, ids.Own) != source
}

func (h topicsHost) Unfit(topic string, since time.Time) []string {
	return h.s.topics.Unfit(topic, since)
}

// unready is [engine.Options].Unready.
func (s *source) unready(topic string, since time.Time) (why string, sure bool) {
	why, sure = s.topics.Unready(topic, since)
	if why == "" {
		s.wake.Wake()
		why = "the topic is being looked at"
	}
	return why, sure
}

// contested reports whether somebody has lately taken back configs that Lockstep had set on a topic.
func (m *Manager) contested(topic string) bool {
	return slices.ContainsFunc(m.sources, func(s *source) bool { return s.topics.Contested(topic) })
}

// listing returns what a cluster's metadata says about its topics.
func listing(c *engine.Cluster) topics.Listing {
	return func(topic string) (_ *topics.Shape, sure bool) {
		if t := c.Topics[topic]; t != nil {
			return &topics.Shape{ID: t.ID, Partitions: int32(len(t.Partitions))}, c.Covers(topic)
		}
		return nil, c.Covers(topic)
	}
}

// BeginOptions make the copies of some topics begin at the source's end or at a time. They apply to the topics that exist
// when the mirror first selects them, unless those are compacted.
type BeginOptions struct {
	At     time.Time // zero means at the end
	Topics *TopicFilter
}
