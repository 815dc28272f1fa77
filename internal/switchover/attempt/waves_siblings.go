package attempt

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/groups/groupmove"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/members/seating"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/ends"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/waves/routing"
)

// siblingWaves is the part of a switch that handles topics which the moving clients read, but which belong to other mirrors or waves. It
// waits until the copies of these topics have caught up. It also copies the moving groups' offsets for these topics.
//
// In its methods, "source" and "destination" keep their original meaning even in a switch back: the source is the cluster that the clients
// used before any switch (see [routing.Service.Forward]).
type siblingWaves struct {
	s      *routing.Service
	m      *switchover.Mirror
	req    switchover.Move
	leader *switchLeader // the switchLeader that runs the attempt
	// raise is what the fronts add to the source's leader epochs, for clients that have seen higher epochs on the destination (W11).
	raise int32
	seats *seating.Mover // may be nil
	// slowErr is set if the other mirrors' topics have used up most of the time that clients may wait (--max-pause). It says which copy is
	// behind.
	slowErr error
}

// announceGroups stores in the ledger which groups move with this switch. From the state FENCED on, the source's other mirrors and waves
// must not copy those groups' offsets.
func (a *attempt) announceGroups(ctx context.Context) error {
	s := a.s.Forward()
	if len(s.Siblings(a.m.Mirror)) == 0 {
		return nil
	}
	m, err := s.Mirror(a.m.Mirror)
	if err != nil {
		return err
	}
	a.siblings = &siblingWaves{s: s, m: m, req: a.req.Move, leader: a.s, raise: a.st.Raise, seats: a.seats}
	returns := a.req.To == sites.First
	if a.req.Lost && returns {
		// The list of moving groups is stored in the original destination's ledger. In this switch back, that is the lost cluster.
		return nil
	}
	var listed kadm.ListedGroups
	if s.IsWave(m.Mirror) && a.req.Lost {
		// ignore the error, because no error may keep the clients on a lost source
		listed, _ = kadm.NewClient(a.to.client).ListGroups(ctx)
	} else if s.IsWave(m.Mirror) {
		listed, err = kadm.NewClient(a.from.client).ListGroups(ctx)
		if err != nil {
			return fmt.Errorf("the cluster that clients leave does not list its groups: %w", err)
		}
	}
	c, err := s.UpdateMoveSet(ctx, m.Mirror, returns, slices.DeleteFunc(listed.Groups(), func(name string) bool {
		return name == ledger.Group
	})...)
	a.unmovedTxnIDs = c.Topology.OthersTransactionalIDs(m.Mirror)
	return err
}

// syncInputs runs in the state FENCED, and handles the topics that the moving clients read from other mirrors. In a switch to the
// destination, it waits until their copies have caught up. In a switch back, it computes how much the fronts must add to the source's
// leader epochs. In both cases, it copies the groups' offsets for these topics.
//
// The result has only warnings and the amount to add. The receiver may be nil.
func (a *siblingWaves) syncInputs(ctx context.Context) (got failoverResult, err error) {
	switch {
	case a == nil:
		return got, nil
	case a.req.Lost:
		a.leader.awaitLostInputs(ctx, a.m, switchover.RequestTimeout)
		return got, nil
	case a.leader.frontsLeader().Service != a.s:
		// The fronts store what their clients read in the destination's ledger, but have acknowledged the state FENCED in the source's
		// ledger. So this instance may not have read their latest entries yet.
		if _, err := a.s.View.Sync(ctx, time.Now()); err != nil {
			// Sync serves only to wait for those entries. Its first result is needed only to act on a missing entry, and is discarded.
			return got, err
		}
	}
	c, err := a.s.UpdateMoveSet(ctx, a.m.Mirror, true)
	if err != nil {
		return got, err
	}
	var storing errgroup.Group
	defer func() { err = cmp.Or(err, storing.Wait()) }()
	var snapshot groupmove.Snapshot
	from := a.m.Source
	to := a.m.Destination
	prepareInputs := a.awaitInputs
	commit := func() error { return snapshot.Commit(ctx, a.m.Destination, a.s.LogOf) }
	if a.req.To == sites.Second {
		storing.Go(func() error { return a.s.StoreEnds(ctx, a.m, c.Topology) })
	} else {
		from, to = to, from
		prepareInputs = a.raiseAboveInputs
		commit = func() error { return a.commitOnSource(ctx, c, snapshot) }
		for topic := range c.Topology.Topics {
			if c.Topology.Staying(a.m.Mirror, topic) {
				// Assume that the moving clients have read every topic of the mirrors and waves that stay behind. The fronts only sample
				// what clients read, and may have missed a topic. For a missed topic, the leader epochs would not be raised, and a client
				// could see them decrease.
				c.Read[topic] = false
			}
		}
	}
	if len(c.Groups) > 0 {
		snapshot, err = groupmove.ReadSnapshot(ctx, from, to, c.Has, func(topic string) bool { return a.stayingMirrorOf(c, topic) != "" })
	}
	snapshot.Seats = a.seats
	if err == nil && a.m.Group != nil {
		// Delete the offsets that only the clients' new cluster has, because they are outdated. This applies only to mirrored groups. Any
		// other group's offsets were never copied, and so may rightly exist on one cluster alone.
		err = snapshot.DeleteStale(ctx, from, to, a.m.Group)
	}
	for _, of := range snapshot.All() {
		for topic := range of {
			if _, read := c.Read[topic]; !read {
				c.Read[topic] = false
			}
		}
	}
	c.Inputs = slices.Sorted(maps.Keys(c.Read))
	if len(c.Inputs) > 0 {
		if err := prepareInputs(ctx, c, snapshot.All(), &got); err != nil {
			return got, err
		}
		err = cmp.Or(commit(), err)
	}
	if err != nil {
		return got, got.failUnlessForced(a.req.Force,
			problem.Say("the groups' offsets in other mirrors' topics were not carried over, so consumers would read again: %v", err))
	}
	return got, nil
}

// stayingMirrorOf returns the mirror or wave that a topic belongs to, if its clients are on the source and this switch doesn't move them.
// Otherwise it returns "".
func (a *siblingWaves) stayingMirrorOf(c *routing.MoveScope, topic string) string {
	of := c.Topology.Topics[topic]
	sel := a.m.Waves
	ownerUnknown := of == "" && sel != nil
	if ownerUnknown && a.req.To == sites.Second && a.m.TopicOfAnyWave(topic) {
		// The topic is selected for mirroring, but is not in the ledger yet. So take its wave from the configuration. With the result "",
		// the switch would ignore the topic, and move its consumers to the destination before the copy exists.
		of = sel.OfTopic(topic)
	}
	if moved, sibling := c.Topology.Moved[of]; of == a.m.Mirror || moved || !sibling {
		return ""
	}
	return of
}

// hasCopy reports whether the destination has a copy of the source's partition k. A copy of an earlier topic with the same name doesn't
// qualify.
func (a *siblingWaves) hasCopy(k partkey.Key, source *ask.Snapshot) bool {
	p := a.s.View.Partition(k.Topic, k.Partition)
	if p == nil || p.Record == nil {
		return false // The ledger has no readable entry for the partition.
	}
	// The ledger entry is stored before the topic is created on the destination. Begun reports whether the topic has been created.
	return p.Record.Begun() && isCopyOf(p.Record, source.Topic(k.Topic))
}

// awaitInputs waits until the destination has every record that the moving consumers have read from other mirrors' topics.
//
// A consumer's position may lie in a hole after the last record. Other instances accept such a position only after the mirror has stored
// its progress in the ledger. So awaitInputs first lists the topics in a ledger note, which makes the mirror store that progress
// immediately.
func (a *siblingWaves) awaitInputs(ctx context.Context, c *routing.MoveScope, offsets groupmove.Offsets, got *failoverResult) error {
	if err := a.s.StoreMoveSet(ctx, a.m.Mirror, c.MoveSet); err != nil {
		return err
	}
	read := func(topic string, _ bool) bool {
		_, ok := c.Read[topic]
		return ok
	}
	inputs := ends.Reader{Client: a.m.Source, Wanted: read, Stable: true}
	there, err := inputs.Read(ctx)
	if err != nil {
		return fmt.Errorf("the ends of the topics that the clients read can't be read: %w", err)
	}
	unseen := map[string]bool{}
	for k := range there.Of {
		if !a.hasCopy(k, there.Topics) {
			unseen[a.stayingMirrorOf(c, k.Topic)] = true
		}
	}
	for mirror := range unseen {
		a.s.Control.SyncTopicsDuringFence(ctx, mirror)
	}
	here, err := ask.Topics(ctx, a.m.Destination, c.Inputs...)
	if err != nil {
		return fmt.Errorf("the destination does not describe the topics that the clients read: %w", err)
	}
	needs := map[partkey.Key]int64{}
	for k, e := range there.Of {
		needs[k] = e.Stable
		if c.Read[k.Topic] {
			needs[k] = e.High
		}
	}
	for _, of := range offsets {
		of.Each(func(o kadm.Offset) {
			k := partkey.Of(o.Topic, o.Partition)
			e := there.Of[k]
			if e == nil {
				of.Delete(o.Topic, o.Partition)
				return
			}
			if o.LeaderEpoch > e.Epoch || o.At > e.High {
				// The offset or its leader epoch is ahead of the source. A consumer would wait for that epoch for ever.
				o.At = min(o.At, e.High)
				o.LeaderEpoch = -1
			}
			of[o.Topic][o.Partition] = o
			needs[k] = max(needs[k], o.At)
		})
	}
	view := a.s.View
	var skipped []string
	copied := func() bool {
		maps.DeleteFunc(needs, func(k partkey.Key, need int64) bool {
			p := view.Partition(k.Topic, k.Partition)
			if a.hasCopy(k, there.Topics) && p.Position() >= need &&
				p.Record.Log.Shown(here.Topic(k.Topic).Partitions[k.Partition].LeaderEpoch) >= there.Of[k].Epoch+a.raise {
				return true
			}
			if a.req.Force && !p.Flows() {
				skipped = append(skipped, k.String())
				return true
			}
			return false
		})
		return len(needs) == 0
	}
	last := there // the newest log ends, used to distinguish a slow copy from an open transaction
	for began := time.Now(); !copied() && ctx.Err() == nil; {
		moment, cancel := context.WithTimeout(ctx, time.Second)
		view.Until(moment, copied)
		cancel()
		if copied() {
			break
		}
		err := a.failedInputError(c, needs)
		if err != nil {
			return err
		}
		if now, err := inputs.Read(ctx); err == nil {
			last = now
		}
		if deadline, ok := ctx.Deadline(); ok && time.Since(began) > time.Until(deadline) {
			a.slowErr = a.lagError(c, needs, last)
		}
	}
	if len(needs) > 0 {
		return a.lagError(c, needs, last)
	}
	slices.Sort(skipped)
	if len(skipped) > 0 {
		got.Warnings = append(got.Warnings, "the copy of "+switchover.FirstFew(skipped)+" is behind its readers, which may reset")
	}
	return nil
}

// failedInputError returns an error if the switch is waiting for the copy of a partition that is FAILED. `needs` has the awaited
// partitions. The gates would have refused the switch for such a partition, so a later failure also ends the switch at once, instead of
// keeping the clients waiting.
func (a *siblingWaves) failedInputError(c *routing.MoveScope, needs map[partkey.Key]int64) error {
	for _, k := range slices.SortedFunc(maps.Keys(needs), partkey.Compare) {
		p := a.s.View.Partition(k.Topic, k.Partition)
		if p != nil && p.Record != nil && p.Record.State == epoch.StateFailed {
			return fmt.Errorf("the clients read %v of mirror %s, whose copy has just failed: %s",
				k, a.stayingMirrorOf(c, k.Topic), p.Record.Error)
		}
	}
	return nil
}

// lagError returns an error that explains why the copy of another mirror's partition has not caught up. `needs` has the offset that each
// awaited partition must reach. `last` has the source's log end offsets.
func (a *siblingWaves) lagError(c *routing.MoveScope, needs map[partkey.Key]int64, last ends.Snapshot) error {
	k := slices.MinFunc(slices.Collect(maps.Keys(needs)), partkey.Compare)
	if e := last.Of[k]; e != nil && e.Stable < needs[k] {
		// The consumers have read beyond the last stable offset, into a transaction that is still open. The mirror can copy those records
		// only after the commit. The switch doesn't pause that transaction's producer, which belongs to another mirror.
		return fmt.Errorf("the clients read %v of mirror %s uncommitted, and a transaction there did not end within that time: "+
			"switch when it has ended, or with a longer --max-pause",
			k, a.stayingMirrorOf(c, k.Topic))
	}
	return fmt.Errorf("the clients read %v of mirror %s, which has not caught up", k, a.stayingMirrorOf(c, k.Topic))
}

// raiseAboveInputs runs in a switch back to the source, for the topics that the clients read from other mirrors. On the destination, the
// clients have seen higher leader epochs in these topics. So raiseAboveInputs computes how much the fronts must add to the source's epochs
// (W11). It also drops the groups' offsets for topics that the source has deleted and created again.
func (a *siblingWaves) raiseAboveInputs(ctx context.Context, c *routing.MoveScope, offsets groupmove.Offsets, got *failoverResult) error {
	var epochs [2]ends.Snapshot
	for i, cl := range []*kgo.Client{a.m.Destination, a.m.Source} {
		p, err := ask.Topics(ctx, cl, c.Inputs...)
		if err != nil {
			return fmt.Errorf("the leader epochs of the topics that the clients read are not known: %w", err)
		}
		epochs[i].Topics = p
		epochs[i].Of = map[partkey.Key]*ends.End{}
		p.Topics.EachPartition(func(d kadm.PartitionDetail) {
			epochs[i].Of[partkey.Of(d.Topic, d.Partition)] = &ends.End{Epoch: d.LeaderEpoch}
		})
	}
	for _, of := range offsets {
		maps.DeleteFunc(of, func(topic string, _ map[int32]kadm.Offset) bool {
			return !a.hasCopy(partkey.Of(topic, 0), epochs[1].Topics)
		})
	}
	got.raise = neededRaise(a.s.View, epochs[0], epochs[1])
	return nil
}

// commitOnSource runs in a switch back. It overwrites the moving groups' offsets on the source with their offsets on the destination. Since
// these groups left the source, the fronts have refused their requests there. So the source's offsets are out of date even if they are
// higher.
func (a *siblingWaves) commitOnSource(ctx context.Context, c *routing.MoveScope, snapshot groupmove.Snapshot) error {
	// The source's groups may still list consumers that have moved away, and these would block the offset commit below. So remove them. A
	// failure matters only if the commit then fails.
	_, removeErr := groupmove.RemoveReaders(ctx, a.m.Source, func(group string) bool {
		return c.Has(group) && !a.seats.Has(group)
	}, func(string) bool { return true })
	if err := snapshot.CommitBack(ctx, a.m.Destination, a.m.Source, a.s.LogOf); err != nil {
		return cmp.Or(removeErr, err)
	}
	return nil
}
