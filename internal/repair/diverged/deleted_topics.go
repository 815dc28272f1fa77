package diverged

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/repair/writeback"
	"github.com/lockstep-kafka/lockstep/internal/topics/archive"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// DeletedTopic is a deleted topic whose records topics.undo_for still keeps on a cluster. A name can have several, if the topic was created
// and deleted more than once.
type DeletedTopic struct {
	Topic      string    `json:"topic"`
	Mirror     string    `json:"mirror"`
	Partitions int32     `json:"partitions"`
	DeletedAt  time.Time `json:"deleted_at"`
	Until      time.Time `json:"until"`
	// Archive is the topic to which the records have moved. It is empty while they are in the hidden copy.
	Archive string `json:"archive,omitempty"`

	eachBatch func(ctx context.Context, partition int32, f func(protocol.Batch) error) error
}

// DeletedTopics returns the deleted topics that a cluster keeps, in no particular order. cl must connect to the cluster's brokers, and view
// must keep reading its ledger.
func DeletedTopics(cl *kgo.Client, view *ledger.View) (all []DeletedTopic) {
	for _, a := range archive.All(view) {
		if !a.Complete {
			continue // The hidden copy still has the records.
		}
		all = append(all, DeletedTopic{
			Topic: a.Topic, Mirror: a.Mirror, Partitions: a.Partitions, DeletedAt: a.DeletedAt, Until: a.Until, Archive: a.Name(),
			eachBatch: func(ctx context.Context, partition int32, f func(protocol.Batch) error) error {
				return a.EachBatch(ctx, cl, partition, f)
			},
		})
	}
	for _, topic := range deletenote.HiddenTopics(view) {
		h := deletenote.HiddenCopy(view, topic)
		if h == nil || slices.ContainsFunc(all, func(t DeletedTopic) bool { return t.Topic == topic && t.DeletedAt.Equal(h.DeletedAt) }) {
			continue // The copy has just been archived, and is about to be deleted.
		}
		c := deletenote.CopyOf(view, topic)
		all = append(all, DeletedTopic{
			Topic: topic, Mirror: c.Mirror, Partitions: c.Partitions, DeletedAt: h.DeletedAt, Until: h.Until,
			eachBatch: func(ctx context.Context, partition int32, f func(protocol.Batch) error) error {
				return eachHiddenBatch(ctx, cl, view, topic, h.DeletedAt, partition, f)
			},
		})
	}
	return all
}

// eachHiddenBatch reads a partition of a hidden copy. The mirror may replace the copy with a new topic at any time. So the result counts only
// if the same copy is still hidden afterwards.
func eachHiddenBatch(
	ctx context.Context,
	cl *kgo.Client,
	view *ledger.View,
	topic string,
	deletedAt time.Time,
	partition int32,
	f func(protocol.Batch) error,
) error {
	hidden, err := archive.HiddenPartitionOf(cl, view, topic, partition)
	if err != nil {
		return err
	}
	err = hidden.EachBatch(ctx, 0, f)
	ctx, cancel := context.WithTimeout(ctx, ledgerWait)
	defer cancel()
	now, unread := view.Sync(ctx, time.Now())
	if unread != nil {
		return cmp.Or(err, unread)
	}
	if h := deletenote.HiddenCopy(now.View(), topic); h == nil || !h.DeletedAt.Equal(deletedAt) {
		return errors.New("the hidden copy of topic " + topic + " was archived or deleted while it was read: run this command again")
	}
	return err
}

// Compare orders deleted topics by name, and those of one name from the oldest to the newest.
func (t DeletedTopic) Compare(other DeletedTopic) int {
	return cmp.Or(cmp.Compare(t.Topic, other.Topic), t.DeletedAt.Compare(other.DeletedAt))
}

// Each calls f for every committed record of a partition, in order. The record is valid only during the call.
func (t DeletedTopic) Each(ctx context.Context, partition int32, f func(Record) error) error {
	return t.eachBatch(ctx, partition, func(b protocol.Batch) error {
		return writeback.Records(b, 0, func(r writeback.Record) error {
			r.Producer = nil // No producer will send these records again, so an import need not look for retries.
			return f(RecordOf(r, Deleted))
		})
	})
}
