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
	// newTopicsWait is how long new topics get to be set up for a stop.
	newTopicsWait = time.Minute
	// stopNotesLife is how long the notes of a stop stay in the ledger.
	stopNotesLife = 7 * 24 * time.Hour
)

// followOrders brings the source's new partitions into a failover, or stop. An order is the ledger entry that asks for that.
// One instance carries each order out. All of them sync their topics when it has found something,
// because each writes the first records of its own partitions.
func (co *Coordinator) followOrders(ctx context.Context) {
	var work jobs.Keyed
	defer work.Wait()
	view := co.View
	for ctx.Err() == nil {
		changed := view.Changed()
		began := time.Now()
		for _, n := range ledger.FailoverOrderNote.All(view) {
			o, a := view.FailoverOrder(n.ID, time.Now())
			if o == nil || o.At.IsZero() { // an order that can't be read is left to the release that wrote it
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
				work.Start(n, func() { co.answerOrder(ctx, n.ID, o, a) })
			case time.Since(o.At) > stopNotesLife:
				work.Start(n, func() { co.dropOrder(ctx, n.ID) })
			}
		}
		// The look walks all notes, so it is rarer in a ledger that has many.
		backoff.Sleep(ctx, max(lookPause, 50*time.Since(began)))
		backoff.SleepOrWake(ctx, time.Second, changed)
	}
}

// dropOrder deletes an old order, and progress notes that killed instances left.
func (co *Coordinator) dropOrder(ctx context.Context, id string) {
	old := ledger.FailoverProgressNote.Expired(co.View, func(_ string, p *ledger.FailoverProgress) bool { return time.Since(p.At) > stopNotesLife })
	co.dropNotes(ctx, append(old, ledger.FailoverOrderNote.Tombstone(id), ledger.FailoverTopicsNote.Tombstone(id))...)
}

func (co *Coordinator) dropNotes(ctx context.Context, notes ...*ledger.Note) {
	ctx, cancel := context.WithTimeout(ctx, fault.PauseMax)
	defer cancel()
	if err := co.Writer.PutNotes(ctx, notes...); err != nil {
		co.Logger.Debug("the notes of a finished failover were not deleted", "err", err)
	}
}

// answerOrder goes on from a, which an earlier try may have written.
func (co *Coordinator) answerOrder(ctx context.Context, id string, o *ledger.FailoverOrder, a ledger.FailoverTopics) {
	ctx, cancel := context.WithDeadline(ctx, o.At.Add(ledger.FailoverOrderTTL))
	defer cancel()
	w := &orderWork{co: co, s: co.mirror(o.Mirror), id: id, order: o, answer: a}
	if err := w.run(ctx); err != nil && !errors.Is(err, errOrderReplaced) && ctx.Err() == nil {
		co.Logger.Warn("a failover could not take in the source's new topics, and tries again", "mirror", o.Mirror, "err", err)
		backoff.Sleep(ctx, time.Second)
	}
}

var (
	errOrderReplaced = errors.New("the order was replaced")
	errListOutdated  = errors.New("the source has deleted a topic since it was listed")
)

// orderWork answers one order.
type orderWork struct {
	co     *Coordinator
	s      *Mirror // nil if this instance doesn't have the mirror
	id     string
	order  *ledger.FailoverOrder
	answer ledger.FailoverTopics
	found  map[string]kadm.TopicDetail // the source's selected topics
}

func (w *orderWork) run(ctx context.Context) error {
	for {
		all, err := w.list(ctx)
		if err != nil {
			w.answer.Error = err.Error()
			w.answer.New = nil
			break
		}
		err = w.carry(ctx, all)
		if err == nil {
			break
		}
		if !errors.Is(err, errListOutdated) {
			return err
		}
	}
	w.answer.Done = true
	return w.tell(ctx)
}

// carry takes deletions first, because they free the names of topics that were created again.
func (w *orderWork) carry(ctx context.Context, all map[string]int32) error {
	kept, err := w.s.Topics.SyncFailoverDeletions(ctx, w.order, w.found, newTopicsWait)
	if err == nil {
		err = w.bringIn(ctx, all)
		maps.Copy(w.answer.LeftOut, kept)
	}
	return err
}

func (w *orderWork) current() error {
	if o, _ := w.co.View.FailoverOrder(w.id, time.Now()); o == nil || !o.At.Equal(w.order.At) {
		return errOrderReplaced
	}
	return nil
}

func (w *orderWork) tell(ctx context.Context) error {
	if err := w.current(); err != nil {
		return err
	}
	return w.co.Writer.PutNotes(ctx, ledger.FailoverTopicsNote.New(w.id, w.answer))
}

// list returns the source's topics that the order means, with their numbers of partitions.
func (w *orderWork) list(ctx context.Context) (map[string]int32, error) {
	match, err := w.order.Matcher()
	if err != nil {
		return nil, err
	}
	if w.s == nil {
		return nil, errors.New("the mirror is not in the configuration of every instance")
	}
	wait := w.s.firstPatience()
	ctx, cancel := context.WithTimeoutCause(ctx, wait.Silence, fmt.Errorf("no answer within %v", wait.Silence))
	defer cancel()
	resp, err := w.s.Source.AllTopics(ctx, wait.Knock)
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

// isWrongCluster reports whether the cluster id in a response shows that it has not come from the mirror's source.
func (w *orderWork) isWrongCluster(id string) bool {
	switch {
	case id == "":
		return false // The response names no cluster.
	case id == w.co.ClusterID():
		return true // source.bootstrap leads to the destination itself.
	}
	// Any other cluster is wrong only if the source's id is known.
	return w.s.Topics.Cluster() != "" && id != w.s.Topics.Cluster()
}

// bringIn starts to mirror the partitions that the stop missed, and gives them the stop command too.
func (w *orderWork) bringIn(ctx context.Context, all map[string]int32) error {
	a := &w.answer
	before := a.New
	a.New = map[string]int32{}
	a.LeftOut = map[string]string{}
	began := time.Now()
	for topic, n := range all {
		cs, whole, err := w.needed(ctx, began, topic, n)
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
	if err := w.tell(ctx); err != nil {
		return err
	}
	limit, cancel := context.WithTimeout(ctx, newTopicsWait)
	defer cancel()
	syncErr := w.s.Topics.SyncNow(limit)
	for open := maps.Clone(a.New); len(open) > 0; backoff.Sleep(ctx, lookPause) {
		if err := errors.Join(ctx.Err(), w.current()); err != nil {
			return err
		}
		var commands []ledger.Command
		for topic, n := range open {
			cs, whole, err := w.needed(ctx, began, topic, n)
			if err != nil {
				return err
			}
			if !whole && !w.leaveOut(topic, errors.Join(syncErr, limit.Err())) {
				if w.s.Topics.DeletedOnSource(limit, w.found[topic]) { // no sync would ever set it up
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

// leaveOut reports whether it is useless to wait for a topic, and notes why.
func (w *orderWork) leaveOut(topic string, trouble error) bool {
	switch err := w.s.Topics.Err(topic); {
	case topics.IsExpectedRefusal(err): // the source has only a copy, or a topic that was deleted here
	case err != nil:
		w.answer.LeftOut[topic] = err.Error()
	case w.s.Topics.AllStopped(topic):
		w.answer.LeftOut[topic] = "the source's topic has partitions that the STOPPED topic here lacks"
	case trouble != nil:
		w.answer.LeftOut[topic] = "it could not be set up: " + trouble.Error()
	default:
		return false
	}
	delete(w.answer.New, topic)
	return true
}

// needed returns the commands that a topic's partitions still need. whole reports whether all n partitions exist on the
// destination. The stop's own commands may reach this instance after its order, so one counts as missing only in a view that
// has been read since began. That is not waited for if none seems to be missing.
func (w *orderWork) needed(ctx context.Context, began time.Time, topic string, n int32) (_ []ledger.Command, whole bool, _ error) {
	if parts, whole := w.missed(w.co.View, topic, n); len(parts) == 0 {
		return nil, whole, nil
	}
	now, err := w.co.View.Sync(ctx, began)
	if err != nil {
		return nil, false, err
	}
	parts, whole := w.missed(now.View(), topic, n)
	var cs []ledger.Command
	for _, r := range parts {
		cs = append(cs, ledger.Command{
			Mirror: w.order.Mirror, Topic: topic, Partition: r.Partition, Desired: epoch.StateStopped, CatchUp: true,
			Seq: max(w.order.At.UnixMilli(), r.CommandSeq+1), By: w.order.By, At: w.order.At,
		})
	}
	return cs, whole, nil
}

// missed returns the ledger's records of those of a topic's n partitions that still need a stop command. view is the ledger as it was
// read. whole is as for needed.
func (w *orderWork) missed(view *ledger.View, topic string, n int32) (parts []*ledger.PartitionState, whole bool) {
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
			// The order asks only that new partitions are mirrored, and not that they are failed over.
		case r.Desired == epoch.StateStopped:
			// The partition is failed over already, or on its way there.
		case e.Pending(), c != nil && !c.At.Before(o.At):
			// The ledger keeps one command for each partition. A stop would replace one that the partition has yet to obey, or
			// one that was given with this order or after it.
		default:
			parts = append(parts, r)
		}
	}
	return parts, whole
}
