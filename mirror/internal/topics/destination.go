package topics

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/jobs"
	"github.com/lockstep-kafka/lockstep/mirror/internal/ownership"
)

// Instance is the interface through which this package calls the Lockstep process in which it runs. [Local] uses it to get the
// destination's cluster id, to refresh metadata, and to clean up after deleted topics.
type Instance interface {
	// ClusterID returns the destination's cluster id, or "" while the id is unknown.
	ClusterID() string
	// RefreshDestination requests new metadata of the destination, which is soon passed to [Local.UpdateMetadata]. RefreshDestination must
	// not block.
	RefreshDestination()
	// EndPartition ends the mirroring of a partition, whichever mirror copies it. It doesn't store the partition's final position in the
	// ledger.
	EndPartition(ctx context.Context, topic string, partition int32)
	// DropSpool deletes a topic's spool, if it has one.
	DropSpool(ctx context.Context, topic string)
}

// Destination holds the dependencies of [Local]: the Kafka client for the destination cluster, and the objects that read and write that
// cluster's ledger. All fields are required.
type Destination struct {
	Client   *kgo.Client
	View     *ledger.View
	Writer   *ledger.Writer
	Owned    *ownership.Store
	Instance Instance
	Logger   *slog.Logger
}

// Local is the component that manages mirrored topics on the destination without contacting any source. It updates the ledger when topics
// are deleted or get more partitions on the destination, and restores topic configs after a failover. Each instance has one Local.
type Local struct {
	Destination
	syncers   []*Syncer
	polled    atomic.Pointer[Listing] // the destination's latest metadata, until reconcileLoop consumes it
	wake      jobs.WakeChan
	noteLocks [ledger.Partitions]ctxsync.Lock // serialise replaceNote, one lock for each ledger partition
}

const (
	checkPause    = 50 * time.Millisecond // the shortest pause between two checks of the ledger, or of the brokers' metadata
	checkPauseMax = 3 * time.Second
)

// NewLocal returns a Local without mirrors.
func NewLocal(d Destination) *Local { return &Local{Destination: d, wake: make(jobs.WakeChan, 1)} }

// Run keeps the ledger consistent with the destination's topics, restores the configs of failed-over topics, and archives deleted topics,
// until ctx ends.
func (lc *Local) Run(ctx context.Context) {
	var loops sync.WaitGroup
	loops.Go(func() { lc.restoreConfigs(ctx) })
	loops.Go(func() { lc.archiveLoop(ctx) })
	loops.Go(func() { lc.lateNotesLoop(ctx) })
	lc.reconcileLoop(ctx)
	loops.Wait()
}

// UpdateMetadata passes newer metadata of the destination to Run. The metadata must cover all topics that are in the ledger.
func (lc *Local) UpdateMetadata(l Listing) {
	lc.polled.Store(&l)
	lc.wake.Wake()
}

// reconcileLoop keeps the ledger consistent with the destination's topics. It never contacts a source. So it also works for a failed-over
// topic whose source is gone, and for a topic whose mirror is no longer configured.
func (lc *Local) reconcileLoop(ctx context.Context) {
	view := lc.View
	var notified map[string]endedTopic
	for ctx.Err() == nil {
		changed := view.Changed()
		began := time.Now()
		notes := deletenote.All(view)
		work := lc.topicsToReconcile(notes, lc.polled.Swap(nil))
		notified = lc.wakeForEnded(notes, notified)
		// Each check scans all ledger notes, so the pause grows with the time that the scan took.
		pause := min(max(checkPause, 50*time.Since(began)), checkPauseMax)
		if err := lc.reconcile(ctx, work); err != nil && ctx.Err() == nil {
			lc.Logger.Warn("the ledger does not fit the destination's topics yet", "err", err)
			pause = time.Second
		}
		backoff.Sleep(ctx, pause)
		select {
		case <-changed:
		case <-lc.wake:
		case <-view.TopicsChanged():
			lc.Instance.RefreshDestination()
		case <-ctx.Done():
		}
	}
}

// topicsToReconcile returns the topics for which the ledger may disagree with the destination, or whose deletion is unfinished. notes are
// the ledger's deletion notes. A note's Step is Orphaned while the copy of a deleted topic is kept, and Ended when nothing is left to do.
// polled is the destination's latest metadata, and may be nil.
func (lc *Local) topicsToReconcile(notes []*deletenote.Deletion, polled *Listing) map[string]topicLedgerState {
	out := map[string]topicLedgerState{}
	for _, f := range notes {
		if f.Step == deletenote.Ended {
			continue
		}
		l := ledgerStateOf(lc.View, f.Topic)
		switch {
		case f.Step != deletenote.Orphaned:
			out[f.Topic] = l // The copy is to be deleted, or it is already gone and its ledger entries are to be removed.
		case deletenote.IsHidden(lc.View, f.Topic):
			// The copy stays hidden even if it was deleted during a failover, so its note is not obsolete.
		case l.stage == FailedOver && lc.Owned.Has(deletenote.LedgerPartition(f.Topic)):
			// An operator has kept the copy by failing it over, so the deletion note is obsolete. This instance maintains the note, and so
			// has to remove it.
			out[f.Topic] = l
		}
	}
	if polled == nil {
		return out
	}
	for topic := range lc.View.Topics() {
		meta, sure := (*polled)(topic)
		if ledger.IsDrillTopic(topic) || !sure {
			continue
		}
		l := ledgerStateOf(lc.View, topic)
		presence := compare(meta, l.Here, l.Records)
		if next := Next(Facts{Source: l.assumedSource(), Destination: presence, Stage: l.stage}); next != Wait && next != NoChange {
			out[topic] = l
		}
	}
	return out
}

// endedTopic is the state of a deleted topic whose ledger entries have been removed: the time of the deletion, and whether the topic may be
// mirrored again. Whenever this state changes, the mirrors must update their topics. [Local] remembers the last state to detect such a
// change.
type endedTopic struct {
	at     int64
	barred bool
}

// wakeForEnded makes all mirrors update their topics after either of two events:
//   - A deleted topic's ledger entries have been removed, so the mirrors must no longer report the topic.
//   - A topic that clients deleted after a failover may be mirrored again, for example because an operator has requested a failback.
//
// The caller passes the previous call's result as notified, so that each event is handled once.
func (lc *Local) wakeForEnded(notes []*deletenote.Deletion, notified map[string]endedTopic) map[string]endedTopic {
	next := map[string]endedTopic{}
	for _, f := range notes {
		if f.Step != deletenote.Ended {
			continue
		}
		next[f.Topic] = (endedTopic{f.At.UnixNano(), f.BlocksMirroring(lc.View)})
		if notified[f.Topic] != next[f.Topic] {
			for _, s := range lc.syncers {
				s.RequestSync()
			}
		}
	}
	return next
}

// reconcile fetches the destination's metadata for the topics in work, and takes the next action for each topic. The metadata is fetched
// after the ledger was read, so a topic in the ledger can't be too new to appear in the metadata.
func (lc *Local) reconcile(ctx context.Context, work map[string]topicLedgerState) error {
	if len(work) == 0 || !lc.View.Fresh() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, SyncTimeout)
	defer cancel()
	var fetched ctxsync.Once[brokerListings]
	var g errgroup.Group
	g.SetLimit(maxConcurrentTopics)
	for _, l := range work {
		g.Go(func() error {
			ownsNote := lc.Owned.Has(deletenote.LedgerPartition(l.Topic)) // This instance maintains the topic's deletion note.
			f := Facts{Source: l.assumedSource(), Stage: l.stage}
			var partitions int32
			// The destination's metadata is needed in two cases:
			//   - The topic has failed over. Clients may have added partitions, and every instance must write the ledger entries of those
			//     that it is responsible for.
			//   - This instance is responsible for handling the topic's deletion, and the copy is not yet known to be gone.
			if l.stage == FailedOver || (ownsNote && l.stage != Ending) {
				listings, err := fetched.Get(ctx, func() (brokerListings, error) {
					return queryAllBrokers(ctx, lc.Client, sortedKeys(work)), nil
				})
				if err != nil {
					return err
				}
				f.Destination, partitions = listings.compare(l.Topic, l.Here, l.Records)
			}
			var err error
			switch next := Next(f); {
			case next == RemoveEntries:
				err = lc.removeLedgerEntries(ctx, l)
			case next == Adopt:
				err = lc.adoptPartitions(ctx, l, partitions)
			case next == MarkEnding && ownsNote:
				err = lc.markEnding(ctx, l)
			case next == Delete:
				err = lc.deleteCopy(ctx, l)
			case deletenote.IsHidden(lc.View, l.Topic):
				// archiveLoop deletes the copy.
			case next == NoChange && ownsNote && l.note != nil:
				// The source has deleted the topic, but an operator has kept the copy by failing it over. So the ledger entry about the
				// deletion is removed.
				err = lc.replaceNote(ctx, l, nil)
			}
			if err != nil {
				return fmt.Errorf("topic %s: %w", l.Topic, err)
			}
			return nil
		})
	}
	return g.Wait()
}

// adoptPartitions writes ledger entries for the partitions that were added to a topic after its failover. It covers only the partitions
// that this instance is responsible for. Clients see the brokers' own offsets and leader epochs in these partitions.
func (lc *Local) adoptPartitions(ctx context.Context, l topicLedgerState, partitions int32) error {
	view := lc.View
	var added []*ledger.PartitionState
	for p := range partitions {
		if view.Partition(l.Topic, p) != nil || !lc.Owned.Has(ledger.PartitionOf(l.Topic, p)) {
			continue
		}
		r := &ledger.PartitionState{
			Mirror: l.Mirror, Topic: l.Topic, Partition: p, State: epoch.StateStopped, Desired: epoch.StateStopped, StateEpoch: 1,
			Log: *epoch.Adopt(nil, 0), TopicID: l.Here, SourceTopicID: l.Source, SourceCluster: l.Cluster, Path: []string{l.Cluster},
		}
		if c := view.Command(l.Topic, p); c != nil {
			// The ledger has an older command, such as a failback, for this partition number. It was not meant for the new partition, so it
			// is marked as done.
			r.CommandSeq = c.Seq
		}
		added = append(added, r)
	}
	if len(added) == 0 {
		return nil
	}
	if err := errors.Join(lc.Owned.PutAll(ctx, added)...); err != nil {
		return err
	}
	lc.Logger.Info("partitions that were added to a failed-over topic take writes", "topic", l.Topic, "partitions", len(added))
	for _, s := range lc.syncers {
		if s.o.Name == l.Mirror {
			// The topic can now fail back only if the source has at least as many partitions. Make the mirror compare the counts again.
			s.RequestSync()
		}
	}
	return nil
}

// deleteCopy deletes a topic's copy from the destination. If that fails, deleteCopy withdraws the deletion request in the ledger, because
// the operator may then decide to keep the topic.
func (lc *Local) deleteCopy(ctx context.Context, l topicLedgerState) error {
	err := lc.deleteByID(ctx, l.Topic, l.Here)
	if err == nil {
		lc.Instance.RefreshDestination()
		return nil
	}
	kept := *l.note
	kept.Step = deletenote.Orphaned
	kept.Error = err.Error()
	return errors.Join(err, lc.replaceNote(ctx, l, &kept))
}

// deleteByID deletes a destination topic by its id, so that a later topic with the same name is safe. If the destination has no topic ids,
// the topic is deleted by name.
func (lc *Local) deleteByID(ctx context.Context, topic string, id ledger.ID) error {
	req := kmsg.NewPtrDeleteTopicsRequest()
	req.TopicNames = []string{topic}
	req.Topics = []kmsg.DeleteTopicsRequestTopic{{TopicID: id}}
	if id.IsZero() {
		req.Topics[0].Topic = &topic
	}
	resp, err := req.RequestWith(ctx, lc.Client)
	if err == nil && len(resp.Topics) == 1 {
		err = kerr.ErrorForCode(resp.Topics[0].ErrorCode)
	}
	if err == nil || errors.Is(err, kerr.UnknownTopicID) || errors.Is(err, kerr.UnknownTopicOrPartition) {
		return nil
	}
	return fmt.Errorf("the destination did not delete it (Lockstep's user needs Delete on the topic): %w", err)
}

// removeLedgerEntries removes the ledger entries of a deleted copy's partitions. It covers only the partitions that this instance is
// responsible for. The entry of partition 0 is removed last, together with everything else that is stored about the topic. So no instance
// reuses the topic's name before the cleanup is complete.
func (lc *Local) removeLedgerEntries(ctx context.Context, l topicLedgerState) error {
	view, f := lc.View, *l.note
	var old []*ledger.Partition
	view.EachOf(l.Topic, func(e *ledger.Partition) {
		if belongsToDeletedCopy(&f, e) {
			old = append(old, e)
		}
	})
	if now := deletenote.Of(view, l.Topic); now == nil || *now != f {
		return nil // The deletion note has changed in the meantime, so the ledger entries may belong to a later topic.
	}

	onlyFirstLeft := len(old) == 1 && old[0].Partition == 0
	last := len(old) == 0 || onlyFirstLeft
	finishes := last && f.Step == deletenote.Ending && lc.Owned.Has(deletenote.LedgerPartition(l.Topic))
	if finishes {
		if err := lc.dropLeftovers(ctx, f); err != nil {
			return err
		}
	}
	var g errgroup.Group
	g.SetLimit(ledger.Partitions)
	for _, e := range old {
		if lc.Owned.Has(e.LedgerPartition) && (last || e.Partition > 0) {
			g.Go(func() error { return lc.removePartition(ctx, e) })
		}
	}
	if err := g.Wait(); err != nil || !finishes {
		return err
	}
	f.Step = deletenote.Ended
	return lc.replaceNote(ctx, l, &f)
}

// belongsToDeletedCopy reports whether a partition's ledger entry belongs to the deleted topic that f describes, and so must be removed.
// The entry could instead belong to a newer topic with the same name. An instance that lags in reading the ledger can see the old topic's
// deletion together with the newer topic's entries.
func belongsToDeletedCopy(f *deletenote.Deletion, e *ledger.Partition) bool {
	switch {
	case e.Record != nil && !f.LocalID.IsZero() && e.Record.TopicID == f.LocalID:
		return true // The entry and the note have the same topic id.
	case f.Step != deletenote.Ending:
		return false // The copy's entries are not being removed now, so this entry may belong to a later topic.
	}
	// The copy's entries are being removed now. So the entry is removed too if it is unreadable, or if either topic id is missing.
	return e.Record == nil || e.Record.TopicID.IsZero() || f.LocalID.IsZero()
}

// removePartition ends the mirroring of a partition that this instance owns, and deletes the partition's ledger entries.
func (lc *Local) removePartition(ctx context.Context, e *ledger.Partition) error {
	lc.Instance.EndPartition(ctx, e.Topic, e.Partition)
	return lc.Owned.Write(ctx, e.LedgerPartition, func() error { return lc.Writer.Delete(ctx, e.Topic, e.Partition) })
}

func (lc *Local) dropLeftovers(ctx context.Context, f deletenote.Deletion) error {
	if err := lc.Writer.PutNotes(ctx, f.LeftoverTombstones(lc.View)...); err != nil {
		return err
	}
	// Deleting the spool is best effort. Few topics have a spool, and a later topic with the same name ignores the spool's old records.
	limit, cancel := context.WithTimeout(ctx, brokersTimeout)
	defer cancel()
	lc.Instance.DropSpool(limit, f.Topic)
	return lc.Writer.DeleteTopicConfigs(ctx, f.Topic)
}
