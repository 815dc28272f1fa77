package topics

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/archive"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/jobs"
	"github.com/lockstep-kafka/lockstep/mirror/internal/produce"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicadmin"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Kafka can't rename a topic. So if the name of a hidden copy is needed, the copy's records are written to an archive, and the copy is then
// deleted (M34). The instance that maintains the topic's deletion note does this work, which needs no source.

const (
	// archiveRetryPause is the pause before the next try, after the brokers have refused to create an archive or to delete a copy.
	archiveRetryPause = 10 * time.Second
	// archiveExpiryEvery is the longest time between two searches for expired archives.
	archiveExpiryEvery = time.Minute
	// archiveEntryBytes is the size from which batches are written. Together with one more batch of the brokers' default limit, an entry
	// stays below the smallest max.message.bytes that [topicadmin.SpoolConfigs] asks for.
	archiveEntryBytes = 768 << 10
	// archivePartitionsAtOnce is how many partitions of one topic are archived at the same time.
	archivePartitionsAtOnce = 4
)

// errCopyChanged means that the ledger has changed while a hidden copy was being archived, so the work must be planned again.
var errCopyChanged = errors.New("the hidden copy has changed")

// archiveLoop archives the hidden copies whose names are needed, and deletes expired archives, until ctx ends.
func (lc *Local) archiveLoop(ctx context.Context) {
	var work jobs.KeyedGroup
	defer work.Wait()
	slots := make(chan struct{}, maxConcurrentTopics)
	// A topic has one job at a time, so that its archive is never written and deleted at once.
	start := func(topic string, f func()) {
		work.Start(topic, func() {
			select {
			case slots <- struct{}{}:
				f()
				<-slots
			case <-ctx.Done():
			}
		})
	}
	for ctx.Err() == nil {
		changed := lc.View.Changed()
		began := time.Now()
		pause := archiveExpiryEvery
		for _, topic := range deletenote.HiddenTopics(lc.View) {
			if lc.mustArchive(topic) {
				start(topic, func() { lc.freeName(ctx, topic) })
				pause = time.Second // A failed try changes nothing in the ledger.
			}
		}
		for _, a := range archive.All(lc.View) {
			if isObsolete(lc.View, &a) && lc.Owned.Has(deletenote.LedgerPartition(a.Topic)) {
				start(a.Topic, func() { lc.deleteArchive(ctx, a) })
			}
		}
		backoff.Sleep(ctx, min(max(checkPause, 50*time.Since(began)), checkPauseMax))
		backoff.SleepOrWake(ctx, pause, changed)
	}
}

// mustArchive reports whether the name of a hidden copy is needed, and this instance is the one that must free it.
func (lc *Local) mustArchive(topic string) bool {
	if !lc.Owned.Has(deletenote.LedgerPartition(topic)) {
		return false
	}
	h := deletenote.HiddenCopy(lc.View, topic)
	f := deletenote.Of(lc.View, topic)
	switch {
	case h == nil || f == nil:
		return false
	case f.Step != deletenote.Orphaned:
		return false // The copy is being deleted already.
	case f.Recreated:
		return true // The source's new topic can't be mirrored until the name is free.
	}
	// Clients on this cluster may create the topic again at any moment, also directly at the brokers.
	return h.FailedOver || lc.View.ClientLocation(f.Mirror).OnThisCluster
}

// freeName archives a hidden copy, and then requests its deletion. A failure is stored in the ledger, where the verdict finds it.
func (lc *Local) freeName(ctx context.Context, topic string) {
	now, err := lc.View.Sync(ctx, time.Now()) // An operator may just have brought the copy back.
	if err != nil {
		return
	}
	l := ledgerStateOf(now.View(), topic)
	h := deletenote.HiddenCopy(now.View(), topic)
	if h == nil || !l.note.AppliesTo(l.Copy) {
		return
	}
	if l.note.Error != "" && !backoff.Sleep(ctx, archiveRetryPause) {
		return
	}

	err = lc.writeArchive(ctx, l, *h)
	if err == nil {
		err = lc.dropArchived(ctx, l)
	}
	if err == nil || errors.Is(err, errCopyChanged) || ctx.Err() != nil {
		return
	}
	lc.Logger.Warn("the records of a deleted topic are not archived yet, so its name stays taken", "topic", topic, "err", err)
	failed := *l.note
	failed.Error = "its records could not be archived: " + err.Error()
	if failed != *l.note {
		_ = lc.replaceNote(ctx, l, &failed) // The next try stores its own error.
	}
}

// dropArchived requests the deletion of a hidden copy whose records are all in the archive. was is the state that was archived.
func (lc *Local) dropArchived(ctx context.Context, was topicLedgerState) error {
	now, err := lc.View.Sync(ctx, time.Now())
	if err != nil {
		return err
	}
	l := ledgerStateOf(now.View(), was.Topic)
	if !lc.mustArchive(was.Topic) || !l.note.AppliesTo(l.Copy) || !was.note.AppliesTo(l.Copy) {
		return errCopyChanged
	}
	f := *l.note
	f.Step = deletenote.Dropping
	f.Error = ""
	return lc.replaceNote(ctx, l, &f)
}

// writeArchive writes the records of a hidden copy to its archive, and creates the archive if necessary. An empty copy gets no archive.
func (lc *Local) writeArchive(ctx context.Context, l topicLedgerState, h deletenote.Hidden) error {
	if time.Now().After(h.Until) {
		return nil
	}
	have, err := ask.Topic(ctx, lc.Client, l.Topic)
	switch {
	case ask.Absent(err):
		return errCopyChanged
	case err != nil:
		return err
	case !l.Here.IsZero() && ledger.ID(have.ID) != l.Here:
		return errCopyChanged // Somebody has replaced the copy at the brokers, and reconcileLoop is about to notice.
	case lc.hasBegun(l.Topic, int32(len(have.Partitions))):
		return errCopyChanged // The broker that has responded doesn't know the copy's newest partitions yet.
	}
	filled, _, err := lc.nonEmptyPartitions(ctx, have)
	if ask.Absent(err) || errors.Is(err, ErrPending) {
		return errCopyChanged
	}
	if err != nil || len(filled) == 0 {
		return err
	}

	a := archive.Archive{Topic: l.Topic, Mirror: l.Mirror, Partitions: int32(len(have.Partitions)), DeletedAt: h.DeletedAt, Until: h.Until}
	if err := lc.createArchive(ctx, a, len(have.Partitions[0].Replicas)); err != nil {
		return err
	}
	g, copying := errgroup.WithContext(ctx)
	g.SetLimit(archivePartitionsAtOnce)
	for partition := range filled {
		g.Go(func() error { return lc.archivePartition(copying, a, partition) })
	}
	if err := g.Wait(); err != nil {
		return err
	}
	lc.Logger.Info("the records of a deleted topic are archived, to free its name", "topic", l.Topic, "archive", a.Name(), "until", a.Until)
	a.Complete = true
	return lc.Writer.PutNotes(ctx, a.Note())
}

// hasBegun reports whether copying into a partition has begun, so that the destination must have it.
func (lc *Local) hasBegun(topic string, partition int32) bool {
	e := lc.View.Partition(topic, partition)
	return e != nil && e.Record != nil && e.Record.Begun()
}

func (lc *Local) createArchive(ctx context.Context, a archive.Archive, replicas int) error {
	if a.Stored(lc.View) == nil {
		if err := lc.Writer.PutNotes(ctx, a.Note()); err != nil {
			return err
		}
	}
	configs := topicadmin.SpoolConfigs(replicas, a.Until.Sub(a.DeletedAt).Round(time.Second))
	err := topicadmin.CreateWithBest(ctx, kadm.NewClient(lc.Client), a.Name(), a.Partitions, int16(replicas), configs)
	if err != nil && !errors.Is(err, kerr.TopicAlreadyExists) {
		return fmt.Errorf("create topic %s (Lockstep's user needs Create, Describe, Read, Write and Delete on the prefix %s): %w",
			a.Name(), ledger.SpoolPrefix, err)
	}
	return nil
}

// archivePartition appends to the archive those records of a partition that the archive doesn't have yet.
func (lc *Local) archivePartition(ctx context.Context, a archive.Archive, partition int32) error {
	hidden, err := archive.HiddenPartitionOf(lc.Client, lc.View, a.Topic, partition)
	if err != nil {
		return err
	}
	from, err := a.End(ctx, lc.Client, partition)
	if err != nil {
		return err
	}
	var entry archive.Entry
	flush := func() error {
		// A failover that was under way when the topic was deleted may replace a compacted log, and the log cleaner then removes the
		// batches that are being read here. An entry from before and after that change could lack records.
		now, err := archive.HiddenPartitionOf(lc.Client, lc.View, a.Topic, partition)
		if err != nil {
			return err
		}
		if !lc.mustArchive(a.Topic) || !slices.Equal(now.Log.Spans, hidden.Log.Spans) {
			return errCopyChanged
		}
		if len(entry.Batches) == 0 {
			return nil
		}
		batch := produce.OneRecordBatch(entry.Key(), entry.Batches, time.Now())
		entry.Batches = entry.Batches[:0]
		return lc.appendToArchive(ctx, a.Name(), partition, batch)
	}
	err = hidden.EachBatch(ctx, from, func(b protocol.Batch) error {
		entry.Add(b)
		if len(entry.Batches) < archiveEntryBytes {
			return nil
		}
		return flush()
	})
	if err != nil {
		return err
	}
	return flush()
}

// appendToArchive writes a batch with acks=all. A retry may write it twice, which readers of an archive tolerate.
func (lc *Local) appendToArchive(ctx context.Context, name string, partition int32, b protocol.Batch) error {
	err := ask.AtLeader(ctx, lc.Client, name, partition, func(ctx context.Context, leader kmsg.Requestor, t logread.Target) error {
		req := kmsg.NewPtrProduceRequest()
		req.Acks = -1
		req.TimeoutMillis = int32(brokersTimeout.Milliseconds())
		req.Topics = []kmsg.ProduceRequestTopic{{
			Topic:      name,
			TopicID:    t.TopicID,
			Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: partition, Records: b}},
		}}
		resp, err := req.RequestWith(ctx, leader)
		if err != nil {
			return err
		}
		if len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1 {
			return errors.New("the broker's response lacks the partition")
		}
		return kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode)
	})
	if err != nil {
		return fmt.Errorf("write to topic %s: %w", name, err)
	}
	return nil
}

// isObsolete reports whether an archive has expired, or will never be completed. a may be nil.
func isObsolete(view *ledger.View, a *archive.Archive) bool {
	switch {
	case a == nil:
		return false
	case time.Now().After(a.Until):
		return true
	case a.Complete:
		return false
	}
	// An operator may have deleted the copy or brought it back before it was archived.
	h := deletenote.HiddenCopy(view, a.Topic)
	return h == nil || !h.DeletedAt.Equal(a.DeletedAt)
}

// deleteArchive deletes an obsolete archive, and then its note.
func (lc *Local) deleteArchive(ctx context.Context, a archive.Archive) {
	// This instance may have read that the copy is gone, but not yet that another instance had completed the archive before.
	now, err := lc.View.Sync(ctx, time.Now())
	if err != nil || !isObsolete(now.View(), a.Stored(now.View())) {
		return
	}
	err = lc.deleteByID(ctx, a.Name(), ledger.ID{})
	if err == nil {
		err = lc.Writer.PutNotes(ctx, a.Tombstone())
	}
	if err != nil && ctx.Err() == nil {
		lc.Logger.Warn("the obsolete archive of a deleted topic is not deleted yet", "topic", a.Topic, "archive", a.Name(), "err", err)
		backoff.Sleep(ctx, archiveRetryPause)
	}
}
