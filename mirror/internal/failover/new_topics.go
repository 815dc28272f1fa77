package failover

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/jobs"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

const (
	// newTopicsWait is how long a failover waits for the source's new topics to be set up on the destination.
	newTopicsWait = time.Minute
	// failoverNotesRetention is how long the notes of a failover stay in the ledger.
	failoverNotesRetention = 7 * 24 * time.Hour
)

// watchOrders watches the ledger for orders. An order is a ledger entry that extends a failover to source partitions that are not being
// mirrored yet. One instance carries out each order, and lists such partitions in the ledger. Every instance then syncs the mirror's topics
// with the source, because a partition can be set up only by the instance that will mirror it.
func (co *Coordinator) watchOrders(ctx context.Context) {
	var work jobs.KeyedGroup
	defer work.Wait()
	view := co.View
	for ctx.Err() == nil {
		changed := view.Changed()
		began := time.Now()
		for _, n := range ledger.FailoverOrderNote.All(view) {
			o, a := view.FailoverOrder(n.ID, time.Now())
			if o == nil || o.At.IsZero() {
				// The entry is missing or unreadable. An unreadable entry is left to the release that wrote it.
				continue
			}
			if s := co.mirror(o.Mirror); s != nil && !a.Done && len(a.New) > 0 {
				work.Start(s, func() {
					_ = s.Topics.SyncNow(ctx) // the sync logs its own errors
					backoff.Sleep(ctx, topics.PendingPause)
				})
			}
			switch {
			case !co.Owned.Has(o.LedgerPartition):
			case !a.Done:
				work.Start(n, func() { co.executeOrder(ctx, n.ID, o, a) })
			case time.Since(o.At) > failoverNotesRetention:
				work.Start(n, func() { co.dropOrder(ctx, n.ID) })
			}
		}
		// Each scan goes through all notes, so a ledger with many notes is scanned less often.
		backoff.Sleep(ctx, max(scanPause, 50*time.Since(began)))
		backoff.SleepOrWake(ctx, time.Second, changed)
	}
}

// dropOrder deletes the ledger entries with which a past failover searched for new source partitions: the [ledger.FailoverOrder] and its
// result. It also deletes old reports of a failover's progress, which killed instances have left in the ledger.
func (co *Coordinator) dropOrder(ctx context.Context, id string) {
	old := ledger.FailoverProgressNote.Expired(co.View, func(_ string, p *ledger.FailoverProgress) bool {
		return time.Since(p.At) > failoverNotesRetention
	})
	co.dropNotes(ctx, append(old, ledger.FailoverOrderNote.Tombstone(id), ledger.FailoverTopicsNote.Tombstone(id))...)
}

func (co *Coordinator) dropNotes(ctx context.Context, notes ...*ledger.Note) {
	ctx, cancel := context.WithTimeout(ctx, fault.PauseMax)
	defer cancel()
	if err := co.Writer.PutNotes(ctx, notes...); err != nil {
		co.Logger.Debug("the notes of a finished failover were not deleted", "err", err)
	}
}

// executeOrder extends a failover to the source's partitions that are not being mirrored yet. o is the ledger entry that requests this. If
// an earlier try was interrupted, the parameter a holds its partial result.
func (co *Coordinator) executeOrder(ctx context.Context, id string, o *ledger.FailoverOrder, a ledger.FailoverTopics) {
	ctx, cancel := context.WithDeadline(ctx, o.At.Add(ledger.FailoverOrderTTL))
	defer cancel()
	w := &newTopicsTask{co: co, s: co.mirror(o.Mirror), id: id, order: o, result: a}
	if err := w.run(ctx); err != nil && !errors.Is(err, errOrderReplaced) && ctx.Err() == nil {
		co.Logger.Warn("a failover could not take in the source's new topics, and tries again", "mirror", o.Mirror, "err", err)
		backoff.Sleep(ctx, time.Second)
	}
}

var (
	errOrderReplaced = errors.New("the order was replaced")
	errListOutdated  = errors.New("the source has deleted a topic since it was listed")
)

// newTopicsTask is the task that finds the topics and partitions which are new on the source, and includes them in one failover. It stores
// its result in the ledger.
type newTopicsTask struct {
	co     *Coordinator
	s      *Mirror // nil if this instance doesn't have the mirror
	id     string
	order  *ledger.FailoverOrder
	result ledger.FailoverTopics
	found  map[string]kadm.TopicDetail // the source's topics that the mirror selects
}

func (w *newTopicsTask) run(ctx context.Context) error {
	for {
		all, err := w.listSourceTopics(ctx)
		if err != nil {
			w.result.Error = err.Error()
			w.result.New = nil
			break
		}
		err = w.syncTopics(ctx, all)
		if err == nil {
			break
		}
		if !errors.Is(err, errListOutdated) {
			return err
		}
	}
	w.result.Done = true
	return w.storeResult(ctx)
}

// syncTopics applies the source's topic deletions, and then adds the source's new partitions to the failover. Deletions come first, because
// they free the names of topics that were created again.
func (w *newTopicsTask) syncTopics(ctx context.Context, all map[string]int32) error {
	kept, err := w.s.Topics.SyncFailoverDeletions(ctx, w.order, w.found, newTopicsWait)
	if err == nil {
		err = w.includeNewPartitions(ctx, all)
		maps.Copy(w.result.LeftOut, kept)
	}
	return err
}

func (w *newTopicsTask) checkCurrent() error {
	if o, _ := w.co.View.FailoverOrder(w.id, time.Now()); o == nil || !o.At.Equal(w.order.At) {
		return errOrderReplaced
	}
	return nil
}

func (w *newTopicsTask) storeResult(ctx context.Context) error {
	if err := w.checkCurrent(); err != nil {
		return err
	}
	return w.co.Writer.PutNotes(ctx, ledger.FailoverTopicsNote.New(w.id, w.result))
}

// listSourceTopics returns the source's topics that the failover covers, with their numbers of partitions.
func (w *newTopicsTask) listSourceTopics(ctx context.Context) (map[string]int32, error) {
	match, err := w.order.Matcher()
	if err != nil {
		return nil, err
	}
	if w.s == nil {
		return nil, errors.New("the mirror is not in the configuration of every instance")
	}
	wait := w.s.firstTimeouts()
	ctx, cancel := context.WithTimeoutCause(ctx, wait.Total, fmt.Errorf("no answer within %v", wait.Total))
	defer cancel()
	resp, err := w.s.Source.AllTopics(ctx, wait.DialAfter)
	if err != nil {
		return nil, err
	}
	if id := resp.Cluster; w.isWrongCluster(id) {
		return nil, fmt.Errorf("source.bootstrap leads to another cluster, %s", id)
	}
	w.found, _ = w.s.Topics.Select(resp.Topics)
	out := map[string]int32{}
	for name, t := range w.found {
		if match(name) {
			out[name] = int32(len(t.Partitions))
		}
	}
	return out, nil
}

// isWrongCluster reports whether the cluster id in a response shows that the response has not come from the mirror's source.
func (w *newTopicsTask) isWrongCluster(id string) bool {
	switch {
	case id == "":
		return false // The response contains no cluster id.
	case id == w.co.ClusterID():
		return true // source.bootstrap leads to the destination itself.
	}
	// Any other cluster is wrong only if the source's id is known.
	return w.s.Topics.Cluster() != "" && id != w.s.Topics.Cluster()
}

// includeNewPartitions begins to mirror the partitions that the failover has missed, and gives them the failover command too.
func (w *newTopicsTask) includeNewPartitions(ctx context.Context, all map[string]int32) error {
	a := &w.result
	before := a.New
	a.New = map[string]int32{}
	a.LeftOut = map[string]string{}
	began := time.Now()
	for topic, n := range all {
		cs, whole, err := w.missingCommands(ctx, began, topic, n)
		if err != nil {
			return err
		}
		if !whole || len(cs) > 0 || before[topic] > 0 {
			a.New[topic] = n
		}
	}
	if len(a.New) == 0 {
		return nil
	}
	if err := w.storeResult(ctx); err != nil {
		return err
	}
	limit, cancel := context.WithTimeout(ctx, newTopicsWait)
	defer cancel()
	syncErr := w.s.Topics.SyncNow(limit)
	for open := maps.Clone(a.New); len(open) > 0; backoff.Sleep(ctx, scanPause) {
		if err := errors.Join(ctx.Err(), w.checkCurrent()); err != nil {
			return err
		}
		var commands []ledger.Command
		for topic, n := range open {
			cs, whole, err := w.missingCommands(ctx, began, topic, n)
			if err != nil {
				return err
			}
			if !whole && !w.leaveOut(topic, errors.Join(syncErr, limit.Err())) {
				if w.s.Topics.DeletedOnSource(limit, w.found[topic]) {
					// The source has deleted the topic since it was listed, so the topic will never be created on the destination.
					return errListOutdated
				}
				continue
			}
			commands = append(commands, cs...)
			delete(open, topic)
		}
		if err := w.co.Writer.PutCommands(ctx, commands...); err != nil {
			return err
		}
	}
	return nil
}

// leaveOut reports whether the failover should give up waiting for a new topic to be set up on the destination. If so, it removes the topic
// from w.result.New, and stores any reason worth reporting in w.result.LeftOut.
func (w *newTopicsTask) leaveOut(topic string, trouble error) bool {
	switch err := w.s.Topics.Err(topic); {
	case topics.IsExpectedRefusal(err):
		// The operator need not act, so no reason is stored. Either the source mirrors the topic from this cluster, or the topic was
		// deleted here.
	case err != nil:
		w.result.LeftOut[topic] = err.Error()
	case w.s.Topics.AllStopped(topic):
		w.result.LeftOut[topic] = "the source's topic has partitions that the STOPPED topic here lacks"
	case trouble != nil:
		w.result.LeftOut[topic] = "it could not be set up: " + trouble.Error()
	default:
		return false
	}
	delete(w.result.New, topic)
	return true
}

// missingCommands returns the commands that must still be written to the ledger, so that all n partitions of a topic fail over. whole
// reports whether all n partitions exist on the destination.
//
// A command may be in the ledger although this instance has not read it yet. So if one seems to be missing, missingCommands first reads
// everything that was written before the time began, and then checks again.
func (w *newTopicsTask) missingCommands(
	ctx context.Context,
	began time.Time,
	topic string,
	n int32,
) (_ []ledger.Command, whole bool, _ error) {
	if parts, whole := w.partitionsWithoutCommand(w.co.View, topic, n); len(parts) == 0 {
		return nil, whole, nil
	}
	now, err := w.co.View.Sync(ctx, began)
	if err != nil {
		return nil, false, err
	}
	parts, whole := w.partitionsWithoutCommand(now.View(), topic, n)
	var cs []ledger.Command
	for _, r := range parts {
		cs = append(cs, ledger.Command{
			Mirror: w.order.Mirror, Topic: topic, Partition: r.Partition, Desired: epoch.StateStopped, CatchUp: true,
			Seq: max(w.order.At.UnixMilli(), r.CommandSeq+1), By: w.order.By, At: w.order.At,
		})
	}
	return cs, whole, nil
}

// partitionsWithoutCommand checks a topic's n partitions in view. It returns the state of each partition that still needs a failover
// command. whole reports whether all n partitions exist on the destination.
func (w *newTopicsTask) partitionsWithoutCommand(view *ledger.View, topic string, n int32) (parts []*ledger.PartitionState, whole bool) {
	o := w.order
	whole = n > 0
	for i := range n {
		e := view.Partition(topic, i)
		if e == nil || !topics.Begun(e) {
			whole = false
			continue
		}
		r, c := e.Record, e.Command
		if r.Mirror != o.Mirror && r.State != epoch.StateStopped {
			return nil, false
		}
		switch {
		case o.DiscoverOnly:
			// New partitions are only to be mirrored, and not to be failed over.
		case r.Desired == epoch.StateStopped:
			// The partition has failed over already, or is failing over.
		case e.Pending(), c != nil && !c.At.Before(o.At):
			// The ledger keeps only one command for each partition. The existing command must not be replaced, because it is still pending,
			// or is no older than this failover.
		default:
			parts = append(parts, r)
		}
	}
	return parts, whole
}
