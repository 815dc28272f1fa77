package enforcer

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/replication"
)

// A copy that has caught up can still fail to protect its topic. This file checks that each topic is still being mirrored, and that the
// destination's configs don't allow the copy to lose records.

const (
	// configsEvery is how often the topics' configs are read, and so how soon a change is noticed.
	configsEvery = 15 * time.Second
	// configsRetry is the pause between two requests for the configs of a topic that the destination has not described yet.
	configsRetry = time.Second
)

// topicConfigs is a snapshot of the replication configs of the zero_loss topics on both clusters. The status uses it to warn of configs
// with which a cluster could lose acknowledged records. A snapshot is never modified.
type topicConfigs struct {
	copies, originals map[string]replication.Settings
}

// watchTopicConfigs regularly reads the protected topics' replication configs while clients use the source, until ctx ends.
func (k *Enforcer) watchTopicConfigs(ctx context.Context) {
	var known topicConfigs
	for readAt := (time.Time{}); ctx.Err() == nil; backoff.Sleep(ctx, pollInterval) {
		if leaving, _ := k.clientsLeaving(); leaving || time.Since(readAt) < configsRetry {
			continue
		}
		var topics []string
		k.journal.Read(func(s *zeroloss.State) {
			topics = slices.DeleteFunc(slices.Collect(maps.Keys(s.Parts)), func(topic string) bool { return !s.Covers(topic) })
		})
		unknown := func(topic string) bool {
			_, ok := known.copies[topic]
			return !ok && k.o.Destination.HasTopic(topic)
		}
		if len(topics) == 0 {
			continue // The journal has no topic that zero_loss selects.
		}
		if time.Since(readAt) < configsEvery && !slices.ContainsFunc(topics, unknown) {
			continue // The configs were read recently, and are known for every copy, so no new request is needed.
		}

		readAt = time.Now()
		known.copies = rereadConfigs(ctx, k.o.DestinationClient, topics, known.copies)
		// The destination's configs are published first, so that an unreachable source doesn't delay them.
		k.topicConfigs.Store(new(known))
		known.originals = rereadConfigs(ctx, k.o.Client, topics, known.originals)
		k.topicConfigs.Store(new(known))
	}
}

// rereadConfigs reads the replication configs of topics. If a topic can't be described now, its configs are taken from the given previous
// result.
func rereadConfigs(
	ctx context.Context,
	cl *kgo.Client,
	topics []string,
	was map[string]replication.Settings,
) map[string]replication.Settings {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	// The error is ignored, because the status reports any topic that was never described.
	now, _ := replication.OfTopics(ctx, cl, topics)
	for _, topic := range topics {
		if _, read := now[topic]; !read {
			if s, ok := was[topic]; ok {
				now[topic] = s
			}
		}
	}
	return now
}

// deletedOnSource reports whether the source no longer has a topic of the given name, so that there is nothing to protect.
func (k *Enforcer) deletedOnSource(topic string) bool {
	f := deletenote.Orphan(k.o.Destination, topic)
	return f != nil && !f.Recreated
}

// checkCopy makes the last checks of a topic whose copy has caught up. It returns a cause if the topic is no longer mirrored, or if an
// unclean leader election on the destination can't be ruled out. Otherwise it returns "", and zero_loss protects the topic.
func (k *Enforcer) checkCopy(topic string) zeroloss.Cause {
	// The destination's ledger must have the topic, and must not say that the source has deleted its original (Orphan).
	follows := k.o.Destination.HasTopic(topic) && deletenote.Orphan(k.o.Destination, topic) == nil
	k.o.Destination.EachOf(topic, func(p *ledger.Partition) {
		follows = follows && followsSource(p)
	})
	switch s, read := k.topicConfigs.Load().copies[topic]; {
	case !follows:
		return zeroloss.NotMirrored
	case !read:
		return zeroloss.Undescribed
	case s.MayLoseRecords():
		return zeroloss.Unclean
	}
	return ""
}

// followsSource reports whether a partition is known to be still mirrored: its ledger entry can be read, and its state is neither FAILED
// nor STOPPED.
func followsSource(p *ledger.Partition) bool {
	return p.Record != nil && p.Record.State != epoch.StateFailed && p.Record.State != epoch.StateStopped
}

// warnOfConfigs adds warnings about topic configs that make a loss of records more likely, although the topic still counts as protected by
// zero_loss. For example, with min.insync.replicas=1, only one broker may have the copy's newest records. This is only a warning, because
// zero_loss accepts even a copy with a single replica.
func (k *Enforcer) warnOfConfigs(t zeroloss.TopicProtection, found *verdict.Findings) {
	known := k.topicConfigs.Load()
	for _, c := range []struct {
		name string
		replication.Settings
	}{{k.o.Direction.To, known.copies[t.Name]}, {k.o.Direction.From, known.originals[t.Name]}} {
		if c.Unclean && (c.name != k.o.Direction.To || t.Cause != zeroloss.Unclean) {
			found.Add("topic", t.Name, problem.Problem{
				Kind: verdict.KindReplicas, Title: "with unclean leader elections on " + c.name,
				Cause:  "if such a topic has several replicas, one that lacks acknowledged records may become the leader",
				Remedy: uncleanRemedy(c.name),
			})
		}
	}
	if known.copies[t.Name].LeaderAcksAlone() {
		found.Add("topic", t.Name, problem.Problem{
			Kind: verdict.KindReplicas, Title: "with " + replication.MinInSyncKey + "=1 on " + k.o.Direction.To,
			Cause:  "while its followers lag, one broker confirms the copy alone, and would take those records along if it were lost too",
			Remedy: "Give the topics three replicas and " + replication.MinInSyncKey + "=2 on both clusters.",
		})
	}
}

func uncleanRemedy(cluster string) string {
	return "Set " + replication.UncleanKey + "=false on cluster " + cluster +
		", as the brokers' default and for any topic that has its own value."
}
