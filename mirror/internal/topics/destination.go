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
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/internal/turn"
	"github.com/lockstep-kafka/lockstep/mirror/internal/jobs"
	"github.com/lockstep-kafka/lockstep/mirror/internal/ownership"
)

// Instance is what [Local] needs of the instance in which it runs.
type Instance interface {
	// ClusterID returns the destination's id, or "" while that is unknown.
	ClusterID() string
	// RefreshDestination asks for a call of [Local.Polled] soon. It must not block.
	RefreshDestination()
	// End ends a partition, whichever mirror runs it, and writes no checkpoint.
	End(ctx context.Context, topic string, partition int32)
	// DropSpool deletes a topic's spool, if it has one.
	DropSpool(ctx context.Context, topic string)
}

// Destination is the destination cluster and its ledger. All fields are required.
type Destination struct {
	Client   *kgo.Client
	View     *ledger.View
	Writer   *ledger.Writer
	Owned    *ownership.Store
	Instance Instance
	Logger   *slog.Logger
}

// Local does all that needs no source. An instance has one.
type Local struct {
	Destination
	syncers []*Syncer
	polled  atomic.Pointer[Listing] // the destination's newest metadata, until the loop has taken it
	wake    jobs.Wake
	noting  [ledger.Partitions]turn.Turn // see renote
}

const (
	lookPause    = 50 * time.Millisecond // the shortest pause between two looks at the ledger
	lookPauseMax = 3 * time.Second
)

// NewLocal returns a Local without mirrors.
func NewLocal(d Destination) *Local { return &Local{Destination: d, wake: make(jobs.Wake, 1)} }

// Run follows the destination's topics, and restores the configs of those that are failed over, until ctx ends.
func (lc *Local) Run(ctx context.Context) {
	var restoring sync.WaitGroup
	restoring.Go(func() { lc.restoreConfigs(ctx) })
	lc.followTopics(ctx)
	restoring.Wait()
}

// Polled hands over newer metadata of the destination. It must cover the topics that the ledger names.
func (lc *Local) Polled(l Listing) {
	lc.polled.Store(&l)
	lc.wake.Wake()
}

// followTopics keeps the ledger true to the destination's topics. It asks no source, so it works for a failed-over
// topic whose source is gone, and for one whose mirror is no longer configured.
func (lc *Local) followTopics(ctx context.Context) {
	view := lc.View
	var told map[string]ending
	for ctx.Err() == nil {
		changed := view.Changed()
		began := time.Now()
		notes := deletenote.All(view)
		work := lc.suspects(notes, lc.polled.Swap(nil))
		told = lc.wakeForEnded(notes, told)
		// The look walks all notes, so it is rarer in a ledger that has many.
		rest := min(max(lookPause, 50*time.Since(began)), lookPauseMax)
		if err := lc.settle(ctx, work); err != nil && ctx.Err() == nil {
			lc.Logger.Warn("the ledger does not fit the destination's topics yet", "err", err)
			rest = time.Second
		}
		backoff.Sleep(ctx, rest)
		select {
		case <-changed:
		case <-lc.wake:
		case <-view.TopicsChanged():
			lc.Instance.RefreshDestination()
		case <-ctx.Done():
		}
	}
}

// suspects returns the topics about which something may have to be done. notes are the ledger's entries about deleted topics. Their Step is
// Orphaned while a copy is kept although the source has deleted its topic, and Ended when nothing is left to do. polled is the
// destination's newest metadata, and may be nil.
func (lc *Local) suspects(notes []*deletenote.Fate, polled *Listing) map[string]life {
	out := map[string]life{}
	for _, f := range notes {
		if f.Step == deletenote.Ended {
			continue
		}
		l := lifeOf(lc.View, f.Topic)
		switch {
		case f.Step != deletenote.Orphaned:
			out[f.Topic] = l // The copy is to be deleted, or it is gone and its ledger records are to be removed.
		case l.stage == Own && lc.Owned.Has(deletenote.Home(f.Topic)):
			// An operator has kept the copy by a failover (Own), so the note is obsolete. This instance looks after the note (Home), and so
			// has to remove it.
			out[f.Topic] = l
		}
	}
	if polled == nil {
		return out
	}
	for topic := range lc.View.Topics() {
		shape, sure := (*polled)(topic)
		if ledger.IsDrillTopic(topic) || !sure {
			continue
		}
		l := lifeOf(lc.View, topic)
		here := compare(shape, l.Here, l.Records)
		if next := Next(Facts{Source: l.unasked(), Destination: here, Ledger: l.stage}); next != Wait && next != Rest {
			out[topic] = l
		}
	}
	return out
}

// ending is what the mirrors have been woken for.
type ending struct {
	at     int64
	barred bool
}

// wakeForEnded has the mirrors look at their sources once for each topic that has ended, so that they stop
// reporting on it, and once more when it may be mirrored again. told is the result of the previous call.
func (lc *Local) wakeForEnded(notes []*deletenote.Fate, told map[string]ending) map[string]ending {
	next := map[string]ending{}
	for _, f := range notes {
		if f.Step != deletenote.Ended {
			continue
		}
		next[f.Topic] = (ending{f.At.UnixNano(), f.Barred(lc.View)})
		if told[f.Topic] != next[f.Topic] {
			for _, s := range lc.syncers {
				s.Soon()
			}
		}
	}
	return next
}

// settle asks the destination about topics, and takes the next step for each. It asks after the ledger was read, so a
// topic that the ledger names can't be too new for the answer.
func (lc *Local) settle(ctx context.Context, work map[string]life) error {
	if len(work) == 0 || !lc.View.Fresh() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, SyncLimit)
	defer cancel()
	var asked turn.Once[witnesses]
	var g errgroup.Group
	g.SetLimit(atOnce)
	for _, l := range work {
		g.Go(func() error {
			home := lc.Owned.Has(deletenote.Home(l.Topic)) // This instance looks after the topic's deletion note.
			f := Facts{Source: l.unasked(), Ledger: l.stage}
			var partitions int32
			// Every instance asks the destination about a failed-over topic (Own), because clients may have added partitions that it has to
			// enter in the ledger. About any other topic one instance is enough, and none asks once the copy is gone (Ending).
			if l.stage == Own || (home && l.stage != Ending) {
				said, err := asked.Get(ctx, func() (witnesses, error) { return askAll(ctx, lc.Client, sortedKeys(work)), nil })
				if err != nil {
					return err
				}
				f.Destination, partitions = said.of(l.Topic, l.Here, l.Records)
			}
			var err error
			switch next := Next(f); {
			case next == Forget:
				err = lc.forget(ctx, l)
			case next == Adopt:
				err = lc.adoptPartitions(ctx, l, partitions)
			case next == End && home:
				err = lc.noteEnd(ctx, l)
			case next == Delete:
				err = lc.deleteCopy(ctx, l)
			case next == Rest && home && l.note != nil:
				err = lc.renote(ctx, l, nil) // the operator has kept the topic
			}
			if err != nil {
				return fmt.Errorf("topic %s: %w", l.Topic, err)
			}
			return nil
		})
	}
	return g.Wait()
}

// adoptPartitions records this instance's share of the partitions that were added after a failover. Their offsets and
// epochs are the brokers' own, as in a topic that is taken over.
func (lc *Local) adoptPartitions(ctx context.Context, l life, partitions int32) error {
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
			r.CommandSeq = c.Seq // it was not meant for this partition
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
			s.Soon() // a start now needs as many partitions on the source
		}
	}
	return nil
}

// deleteCopy takes a request back if it fails, because the operator may then decide to keep the topic.
func (lc *Local) deleteCopy(ctx context.Context, l life) error {
	err := lc.deleteByID(ctx, l.Topic, l.Here)
	if err == nil {
		lc.Instance.RefreshDestination()
		return nil
	}
	kept := *l.note
	kept.Step = deletenote.Orphaned
	kept.Error = err.Error()
	return errors.Join(err, lc.renote(ctx, l, &kept))
}

// deleteByID can't hit a later topic of that name, unless the destination has no topic ids.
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

// forget removes this instance's share of the ledger records of a topic whose copy is gone. The first partition's goes last, together with
// everything else that is stored about the topic, so no instance takes the name for free too early.
func (lc *Local) forget(ctx context.Context, l life) error {
	view, f := lc.View, *l.note
	var old []*ledger.Partition
	view.EachOf(l.Topic, func(e *ledger.Partition) {
		if endsWith(&f, e) {
			old = append(old, e)
		}
	})
	if now := deletenote.Of(view, l.Topic); now == nil || *now != f {
		return nil // The note about the deletion has changed meanwhile, so the ledger records may be those of a later topic.
	}

	onlyFirstLeft := len(old) == 1 && old[0].Partition == 0
	last := len(old) == 0 || onlyFirstLeft
	finishes := last && f.Step == deletenote.Ending && lc.Owned.Has(deletenote.Home(l.Topic))
	if finishes {
		if err := lc.dropLeftovers(ctx, f); err != nil {
			return err
		}
	}
	var g errgroup.Group
	g.SetLimit(ledger.Partitions)
	for _, e := range old {
		if lc.Owned.Has(e.LedgerPartition) && (last || e.Partition > 0) {
			g.Go(func() error { return lc.remove(ctx, e) })
		}
	}
	if err := g.Wait(); err != nil || !finishes {
		return err
	}
	f.Step = deletenote.Ended
	return lc.renote(ctx, l, &f)
}

// endsWith reports whether a partition's ledger record is about the deleted copy that the note f describes, and so must be removed. This
// instance's reading of the ledger may lag, and show the note of an earlier topic beside the records of a later one. f.Here is the copy's
// topic id, and the step Ending means that its ledger records are being removed.
func endsWith(f *deletenote.Fate, e *ledger.Partition) bool {
	switch {
	case e.Record != nil && !f.Here.IsZero() && e.Record.TopicID == f.Here:
		return true // The record and the note name the same topic id.
	case f.Step != deletenote.Ending:
		return false // The records are not being removed now, so this one may be about a later topic.
	}
	// While the records are being removed, a record also goes if its topic id can't be compared with the note's.
	return e.Record == nil || e.Record.TopicID.IsZero() || f.Here.IsZero()
}

// remove ends a partition that this instance owns, and deletes its entries.
func (lc *Local) remove(ctx context.Context, e *ledger.Partition) error {
	lc.Instance.End(ctx, e.Topic, e.Partition)
	return lc.Owned.Write(ctx, e.LedgerPartition, func() error { return lc.Writer.Delete(ctx, e.Topic, e.Partition) })
}

func (lc *Local) dropLeftovers(ctx context.Context, f deletenote.Fate) error {
	if err := lc.Writer.PutNotes(ctx, f.Leftovers(lc.View)...); err != nil {
		return err
	}
	// Few topics have a spool, and a later topic ignores the entries of an earlier one.
	limit, cancel := context.WithTimeout(ctx, witnessWait)
	defer cancel()
	lc.Instance.DropSpool(limit, f.Topic)
	return lc.Writer.DeleteTopicConfigs(ctx, f.Topic)
}
