package topics

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/topics/confignote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicadmin"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// When all partitions of a topic are STOPPED, the instance that is responsible for partition 0 restores the configs that mirroring had
// overridden. The restore needs only the ledger, so it works even if the source or the mirror's configuration is gone. A failover and a
// switch both wait for the restore.

const (
	// restoreInterval is the time between full scans. A scan finds topics that this instance has taken over from another, and retries
	// failed restores.
	restoreInterval = 2 * time.Second
	restorePause    = 100 * time.Millisecond // the pause after a failed restore
	dropTimeout     = 5 * time.Second
	restoreTimeout  = 30 * time.Second
)

func (lc *Local) restoreConfigs(ctx context.Context) {
	view := lc.View
	feed := view.NewChangeFeed()
	defer feed.Close()
	tick := time.NewTicker(restoreInterval)
	defer tick.Stop()
	// done remembers each topic's last handled ledger note, so that later scans don't decode the note again.
	done := map[string]*ledger.Note{}
	for {
		topics := map[string]bool{}
		select {
		case <-feed.Wake():
			feed.Take(func(topic string, _ int32, _ *ledger.Partition) { topics[topic] = true })
		case <-tick.C:
			for _, n := range confignote.TopicNote.All(view) {
				topics[n.ID] = true
			}
		case <-ctx.Done():
			return
		}

		due := map[string]*confignote.Topic{}
		var stale []*ledger.Note
		for topic := range topics {
			switch n := confignote.TopicNote.Find(view, topic); {
			case n == nil || !lc.Owned.Has(ledger.PartitionOf(topic, 0)):
				// The topic has no configs to restore, or another instance restores them.
			case view.Partition(topic, 0) == nil:
				delete(done, topic)
				stale = append(stale, n.Tombstone())
			case done[topic] == n || !lc.restorable(topic):
				// This note has already been handled, or the topic's configs can't be restored yet.
			default:
				// The error can be ignored, because the failover's report lists each topic whose note can't be read.
				if note, _ := confignote.TopicNote.Read(n); note != nil && !note.Restored {
					due[topic] = note
				} else {
					done[topic] = n
				}
			}
		}

		lc.dropNotes(ctx, stale)
		if err := lc.restore(ctx, due); err != nil && ctx.Err() == nil {
			lc.Logger.Warn("topics that are failed over have not got their source's configs yet", "err", err)
			backoff.Sleep(ctx, restorePause)
		}
	}
}

func (lc *Local) dropNotes(ctx context.Context, notes []*ledger.Note) {
	ctx, cancel := context.WithTimeout(ctx, dropTimeout)
	defer cancel()
	if err := lc.Writer.PutNotes(ctx, notes...); err != nil {
		lc.Logger.Debug("the notes of deleted topics were not deleted", "err", err)
	}
}

// restorable reports whether a topic can now get the source's configs, in place of those that Lockstep set for mirroring. The topic must
// have failed over. And if Lockstep has turned the log cleaner off to rewrite a partition's records, it must have turned the cleaner on
// again.
func (lc *Local) restorable(topic string) bool {
	if p := lc.View.Partition(topic, 0); p != nil && p.Record != nil && p.Record.State != epoch.StateStopped {
		return false // For a mirrored topic, this shortcut avoids checking every partition.
	}
	return confignote.FailedOver(lc.View, topic) && !cleanerPaused(lc.View, topic)
}

// restore restores the source's configs on the topics in due. It batches all topics into a few requests, because clients are waiting during
// a switch.
func (lc *Local) restore(ctx context.Context, due map[string]*confignote.Topic) error {
	if len(due) == 0 {
		return nil
	}
	ctx, cancel := transit.WithTimeout(ctx, restoreTimeout, lc.Client)
	defer cancel()
	found, err := topicadmin.Describe(ctx, lc.Client, sortedKeys(due))
	if err != nil {
		return err
	}

	var errs []error
	plans := map[string]topicrules.Plan{}
	for topic, note := range due {
		switch d, ok := found[topic]; {
		case !ok || !lc.restorable(topic):
			delete(due, topic)
		case errors.Is(d.Err, kerr.UnknownTopicOrPartition), lc.View.Detachment(topic).Step != "":
			// The topic is deleted, or its detach has begun. The topic is marked as restored without any change.
		case d.Err != nil:
			errs = append(errs, fmt.Errorf("describe configs of topic %s (needs DescribeConfigs on it): %w", topic, d.Err))
			delete(due, topic)
		default:
			plans[topic] = topicrules.Facts{
				FailedOver: true, Source: topicrules.Join(note.Own, note.Inherited),
				Destination: topicrules.Destination{Topic: d.Configs, Defaults: d.Inherits, Set: lc.View.TopicConfigs(topic)},
			}.Plan()
		}
	}

	refused, err := topicadmin.AlterEach(ctx, lc.Client, plans)
	if err != nil {
		return err
	}

	var notes []*ledger.Note
	for topic, note := range due {
		note.Restored = true
		note.Set = maps.Clone(plans[topic].Alter)
		for _, key := range sortedKeys(refused[topic]) {
			delete(note.Set, key)
			text := fmt.Sprintf("topic %s keeps mirroring's %s=%s, because the destination refuses the source's value: %v",
				topic, key, found[topic].Configs[key].Value, refused[topic][key])
			lc.Logger.Warn("a topic that is failed over differs from its source", "topic", topic, "detail", text)
			note.Refused = append(note.Refused, text)
		}
		notes = append(notes, confignote.TopicNote.New(topic, *note))
	}
	return errors.Join(append(errs, lc.Writer.PutNotes(ctx, notes...))...)
}
