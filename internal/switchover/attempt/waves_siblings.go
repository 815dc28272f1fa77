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

// escort is an attempt's work for its company. Whichever half leads, it has the sides of [routing.Service.Forward].
type escort struct {
	s     *routing.Service
	m     *switchover.Mirror
	req   switchover.Move
	lead  *leader       // of the attempt
	raise int32         // that the clients have on the source
	seats *seating.Move // may be nil
	slow  error         // why the wait for the inputs has taken most of the pause, or nil
}

// announce tells the siblings which groups they must leave alone from the fence on.
func (a *attempt) announce(ctx context.Context) error {
	s := a.s.Forward()
	if len(s.Siblings(a.m.Mirror)) == 0 {
		return nil
	}
	m, err := s.Mirror(a.m.Mirror)
	if err != nil {
		return err
	}
	a.escort = &escort{s: s, m: m, req: a.req.Move, lead: a.s, raise: a.st.Raise, seats: a.seats}
	returns := a.req.To == sites.First
	if a.req.Lost && returns { // the notes are in the lost cluster's ledger
		return nil
	}
	var listed kadm.ListedGroups
	if s.IsWave(m.Mirror) && a.req.Lost {
		listed, _ = kadm.NewClient(a.to.client).ListGroups(ctx) // nothing may keep clients on a lost source
	} else if s.IsWave(m.Mirror) {
		listed, err = kadm.NewClient(a.from.client).ListGroups(ctx)
		if err != nil {
			return fmt.Errorf("the cluster that clients leave does not list its groups: %w", err)
		}
	}
	c, err := s.NoteAlong(ctx, m.Mirror, returns, slices.DeleteFunc(listed.Groups(), func(name string) bool {
		return name == ledger.Group
	})...)
	a.bystanders = c.Estate.Bystanders(m.Mirror)
	return err
}

// bringAlong runs behind the fence. Of its result, only the warnings and the raise are set. a may be nil.
func (a *escort) bringAlong(ctx context.Context) (got arrived, err error) {
	switch {
	case a == nil:
		return got, nil
	case a.req.Lost:
		a.lead.awaitLostInputs(ctx, a.m, switchover.AskLimit)
		return got, nil
	case a.lead.obeyed().Service != a.s: // the fronts have acknowledged in another ledger than the one with their news
		if _, err := a.s.View.Sync(ctx, time.Now()); err != nil { // it only waits for that news, and nothing is removed by it
			return got, err
		}
	}
	c, err := a.s.NoteAlong(ctx, a.m.Mirror, true)
	if err != nil {
		return got, err
	}
	var noting errgroup.Group
	defer func() { err = cmp.Or(err, noting.Wait()) }()
	var places groupmove.Snapshot
	from := a.m.Source
	to := a.m.Destination
	meet := a.awaitInputs
	commit := func() error { return places.Commit(ctx, a.m.Destination, a.s.LogOf) }
	if a.req.To == sites.Second {
		noting.Go(func() error { return a.s.NoteEnds(ctx, a.m, c.Estate) })
	} else {
		from, to = to, from
		meet = a.outrankInputs
		commit = func() error { return a.carryBack(ctx, c, places) }
		for topic := range c.Estate.Topics {
			if c.Estate.Staying(a.m.Mirror, topic) { // the fronts see only a sample of what is read, and no epoch may fall
				c.Read[topic] = false
			}
		}
	}
	if len(c.Groups) > 0 {
		places, err = groupmove.ReadSnapshot(ctx, from, to, c.Has, func(topic string) bool { return a.stayingWith(c, topic) != "" })
	}
	places.Seats = a.seats
	if err == nil && a.m.Group != nil { // the offsets of a group that is not mirrored may never have been on both clusters
		err = places.DeleteStale(ctx, from, to, a.m.Group)
	}
	for _, of := range places.All() {
		for topic := range of {
			if _, read := c.Read[topic]; !read {
				c.Read[topic] = false
			}
		}
	}
	c.Inputs = slices.Sorted(maps.Keys(c.Read))
	if len(c.Inputs) > 0 {
		if err := meet(ctx, c, places.All(), &got); err != nil {
			return got, err
		}
		err = cmp.Or(commit(), err)
	}
	if err != nil {
		return got, got.unlessForced(a.req.Force,
			problem.Say("the groups' offsets in other mirrors' topics were not carried over, so consumers would read again: %v", err))
	}
	return got, nil
}

// stayingWith returns the other mirror or wave that has a topic and whose clients are on the source, or "". c.Estate.Topics names the
// mirror or wave of each topic that the ledger knows.
func (a *escort) stayingWith(c *routing.Company, topic string) string {
	of := c.Estate.Topics[topic]
	sel := a.m.Waves
	ownerUnknown := of == "" && sel != nil
	if ownerUnknown && a.req.To == sites.Second && a.m.Whole(topic) {
		// The clients go to the destination (sites.Second), and the mirror or one of its waves selects the topic, but the ledger doesn't
		// know it yet. The configuration must tell its wave, or the switch would not wait for the copy that its readers need.
		of = sel.OfTopic(topic)
	}
	if moved, sibling := c.Estate.Moved[of]; of == a.m.Mirror || moved || !sibling {
		return ""
	}
	return of
}

// copies reports whether the destination has a partition of the source's topic, and not one of an earlier topic of that name.
func (a *escort) copies(k partkey.Key, source *ask.Picture) bool {
	p := a.s.View.Partition(k.Topic, k.Partition)
	if p == nil || p.Record == nil {
		return false // The ledger has no readable entry for the partition.
	}
	// The entry is stored before the topic is created on the destination, and Begun says that this has happened.
	return p.Record.Begun() && copies(p.Record, source.Topic(k.Topic))
}

// awaitInputs waits until every instance can serve the clients' positions. That takes a checkpoint, because a position may lie in
// a hole behind the last record. The inputs' owners write them at once while the note names the topic.
func (a *escort) awaitInputs(ctx context.Context, c *routing.Company, offsets groupmove.Offsets, got *arrived) error {
	if err := a.s.StoreAlong(ctx, a.m.Mirror, c.Along); err != nil {
		return err
	}
	read := func(topic string, _ bool) bool {
		_, ok := c.Read[topic]
		return ok
	}
	inputs := ends.Reading{Client: a.m.Source, Wanted: read, Stable: true}
	there, err := inputs.Read(ctx)
	if err != nil {
		return fmt.Errorf("the ends of the topics that the clients read can't be read: %w", err)
	}
	unseen := map[string]bool{}
	for k := range there.Of {
		if !a.copies(k, there.Topics) {
			unseen[a.stayingWith(c, k.Topic)] = true
		}
	}
	for mirror := range unseen {
		a.s.Control.LookAtFence(ctx, mirror)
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
			if o.LeaderEpoch > e.Epoch || o.At > e.High { // a consumer would wait for that epoch for ever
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
			if a.copies(k, there.Topics) && p.Position() >= need &&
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
	last := there // the newest reading, which tells a slow copy from an open transaction
	for began := time.Now(); !copied() && ctx.Err() == nil; {
		moment, cancel := context.WithTimeout(ctx, time.Second)
		view.Until(moment, copied)
		cancel()
		if copied() {
			break
		}
		err := a.failedInput(c, needs)
		if err != nil {
			return err
		}
		if now, err := inputs.Read(ctx); err == nil {
			last = now
		}
		if deadline, ok := ctx.Deadline(); ok && time.Since(began) > time.Until(deadline) {
			a.slow = a.lacking(c, needs, last)
		}
	}
	if len(needs) > 0 {
		return a.lacking(c, needs, last)
	}
	slices.Sort(skipped)
	if len(skipped) > 0 {
		got.Warnings = append(got.Warnings, "the copy of "+switchover.Some(skipped)+" is behind its readers, which may reset")
	}
	return nil
}

// failedInput names a copy that is waited for although it has failed. The check refuses a switch for that, so clients don't wait
// for a failure that came after the check either.
func (a *escort) failedInput(c *routing.Company, needs map[partkey.Key]int64) error {
	for _, k := range slices.SortedFunc(maps.Keys(needs), partkey.Compare) {
		p := a.s.View.Partition(k.Topic, k.Partition)
		if p != nil && p.Record != nil && p.Record.State == epoch.StateFailed {
			return fmt.Errorf("the clients read %v of mirror %s, whose copy has just failed: %s",
				k, a.stayingWith(c, k.Topic), p.Record.Error)
		}
	}
	return nil
}

// lacking says why the copies have not reached some offsets. last is a reading of the source.
func (a *escort) lacking(c *routing.Company, needs map[partkey.Key]int64, last ends.Cluster) error {
	k := slices.MinFunc(slices.Collect(maps.Keys(needs)), partkey.Compare)
	if e := last.Of[k]; e != nil && e.Stable < needs[k] { // only committed records are copied, and the fence doesn't hold that producer
		return fmt.Errorf("the clients read %v of mirror %s uncommitted, and a transaction there did not end within that time: "+
			"switch when it has ended, or with a longer --max-pause",
			k, a.stayingWith(c, k.Topic))
	}
	return fmt.Errorf("the clients read %v of mirror %s, which has not caught up", k, a.stayingWith(c, k.Topic))
}

// outrankInputs finds the raise for clients that have seen the destination's leader epochs of other mirrors' topics (W11). It drops
// the offsets in topics that the source has replaced.
func (a *escort) outrankInputs(ctx context.Context, c *routing.Company, offsets groupmove.Offsets, got *arrived) error {
	var epochs [2]ends.Cluster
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
			return !a.copies(partkey.Of(topic, 0), epochs[1].Topics)
		})
	}
	got.raise = raise(a.s.View, epochs[0], epochs[1])
	return nil
}

// carryBack replaces the source's offsets. The groups were closed there, so those are out of date even if they are higher.
func (a *escort) carryBack(ctx context.Context, c *routing.Company, places groupmove.Snapshot) error {
	// Members that can't be dismissed only matter if they keep an offset from being committed.
	_, stay := groupmove.RemoveReaders(ctx, a.m.Source, func(group string) bool {
		return c.Has(group) && !a.seats.Has(group)
	}, func(string) bool { return true })
	if err := places.CommitBack(ctx, a.m.Destination, a.m.Source, a.s.LogOf); err != nil {
		return cmp.Or(stay, err)
	}
	return nil
}
