package keeper

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/replication"
)

// The journal, a topic on the destination, says how far each copy has once come. This file judges whether that copy still follows its
// topic, and keeps its records.

const (
	// settingsEvery is how soon a changed config is noticed.
	settingsEvery = 15 * time.Second
	// settingsRetry spaces the questions about a topic that the destination has not described.
	settingsRetry = time.Second
)

// settings are those of the covered topics, as last read. They never change.
type settings struct {
	copies, originals map[string]replication.Settings
}

// watchSettings reads them while the source has clients, until ctx ends.
func (k *Keeper) watchSettings(ctx context.Context) {
	var known settings
	for asked := (time.Time{}); ctx.Err() == nil; backoff.Sleep(ctx, pace) {
		if leaving, _ := k.leaving(); leaving || time.Since(asked) < settingsRetry {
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
			continue // zero_loss covers no topic whose copy has reported.
		}
		if time.Since(asked) < settingsEvery && !slices.ContainsFunc(topics, unknown) {
			continue // The topic configs were read lately, and no new copy lacks them, so the brokers need not be asked again.
		}

		asked = time.Now()
		known.copies = reread(ctx, k.o.DestinationClient, topics, known.copies)
		k.settings.Store(new(known)) // a source that is away must not delay this
		known.originals = reread(ctx, k.o.Client, topics, known.originals)
		k.settings.Store(new(known))
	}
}

// reread keeps the earlier settings of a topic that can't be described now.
func reread(ctx context.Context, cl *kgo.Client, topics []string, was map[string]replication.Settings) map[string]replication.Settings {
	ctx, cancel := context.WithTimeout(ctx, requestLimit)
	defer cancel()
	now, _ := replication.OfTopics(ctx, cl, topics) // status names a topic that was never described
	for _, topic := range topics {
		if _, read := now[topic]; !read {
			if s, ok := was[topic]; ok {
				now[topic] = s
			}
		}
	}
	return now
}

// deleted reports whether the source has no topic of that name any more, so that there is nothing to protect.
func (k *Keeper) deleted(topic string) bool {
	f := deletenote.Orphan(k.o.Destination, topic)
	return f != nil && !f.Recreated
}

// judgeCopy returns why a topic that the journal calls protected is not, or "".
func (k *Keeper) judgeCopy(topic string) zeroloss.Cause {
	// The destination's ledger must have the topic, and must not say that the source has deleted its original (Orphan).
	follows := k.o.Destination.HasTopic(topic) && deletenote.Orphan(k.o.Destination, topic) == nil
	k.o.Destination.EachOf(topic, func(p *ledger.Partition) {
		follows = follows && followsSource(p)
	})
	switch s, read := k.settings.Load().copies[topic]; {
	case !follows:
		return zeroloss.NotMirrored
	case !read:
		return zeroloss.Undescribed
	case s.Truncates():
		return zeroloss.Unclean
	}
	return ""
}

// followsSource reports whether a partition is known to be mirrored still: its ledger entry can be read, and it has neither
// failed nor been failed over.
func followsSource(p *ledger.Partition) bool {
	return p.Record != nil && p.Record.State != epoch.StateFailed && p.Record.State != epoch.StateStopped
}

// warnOfSettings names what weakens a topic's protection without ending it. A copy with one replica counts as protected, so
// one that may come to rest on one broker does too.
func (k *Keeper) warnOfSettings(t zeroloss.Topic, found *verdict.Findings) {
	known := k.settings.Load()
	for _, c := range []struct {
		name string
		replication.Settings
	}{{k.o.Way.To, known.copies[t.Name]}, {k.o.Way.From, known.originals[t.Name]}} {
		if c.Unclean && (c.name != k.o.Way.To || t.Cause != zeroloss.Unclean) {
			found.Add("topic", t.Name, verdict.Trouble{
				Kind: verdict.KindReplicas, Title: "with unclean leader elections on " + c.name,
				Cause:  "if such a topic has several replicas, one that lacks acknowledged records may become the leader",
				Remedy: forbidUnclean(c.name),
			})
		}
	}
	if known.copies[t.Name].OneSuffices() {
		found.Add("topic", t.Name, verdict.Trouble{
			Kind: verdict.KindReplicas, Title: "with " + replication.MinInSyncKey + "=1 on " + k.o.Way.To,
			Cause:  "while its followers lag, one broker confirms the copy alone, and would take those records along if it were lost too",
			Remedy: "Give the topics three replicas and " + replication.MinInSyncKey + "=2 on both clusters.",
		})
	}
}

func forbidUnclean(cluster string) string {
	return "Set " + replication.UncleanKey + "=false on cluster " + cluster +
		", as the brokers' default and for any topic that has its own value."
}
