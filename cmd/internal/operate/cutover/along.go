package cutover

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/operate/cutover/regroup"
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/wavenote"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

// A mirror's clients may read the topics of its siblings. Those are not stopped, so no last sync covers them. The attempt
// itself waits until their copies have all that the clients have read, and carries the groups' offsets for them (W31).

// company is what goes along with a mirror's clients.
type company struct {
	wavenote.Along
	estate *waves.Estate
	// inputs has the staying topics that they read. A topic's value is true if they may be beyond its last stable offset.
	inputs map[string]bool
}

// noteAlong finds a mirror's company and stores it. With keep, the groups that the note has stay in it.
func (s *Service) noteAlong(ctx context.Context, f families, mirror string, keep bool, listed ...string) (*company, error) {
	seen, was := s.seen(), s.along(mirror)
	c := &company{estate: s.estate(f, mirror, seen.Uses)}
	c.Groups, c.inputs, c.Selection = c.estate.Groups(mirror, listed...), c.estate.Inputs(mirror), s.selection(mirror).Digest()
	if keep {
		c.Groups = slices.Compact(slices.Sorted(slices.Values(slices.Concat(c.Groups, was.Groups))))
	}
	for topic := range c.estate.Topics {
		if time.Since(seen.Missed) < waves.Recent && c.estate.Staying(mirror, topic) {
			c.inputs[topic] = true
		}
	}
	for _, name := range append(f.siblings(mirror), mirror) {
		c.Cluster = cmp.Or(f.cluster[name], c.Cluster)
	}
	c.Inputs = slices.Sorted(maps.Keys(c.inputs))
	return c, s.storeAlong(ctx, mirror, c.Along)
}

func (s *Service) storeAlong(ctx context.Context, mirror string, along wavenote.Along) error {
	if reflect.DeepEqual(along, *s.along(mirror)) {
		return nil
	}
	if err := s.o.Writer.PutNotes(ctx, wavenote.AlongNote.New(mirror, along)); err != nil {
		return fmt.Errorf("store the groups that move in the ledger: %w", err)
	}
	return nil
}

func (c *company) has(group string) bool {
	_, found := slices.BinarySearch(c.Groups, group)
	return found
}

// escort is an attempt's work for its company. Whichever half leads, it has the sides of [Service.forward].
type escort struct {
	s     *Service
	m     *Mirror
	req   Request
	lead  *Service // of the attempt
	raise int32    // that the clients have on the source
}

// announce tells the siblings which groups they must leave alone from the fence on.
func (a *attempt) announce(ctx context.Context) error {
	s := a.s.forward()
	f := s.families()
	if len(f.siblings(a.m.Mirror)) == 0 {
		return nil
	}
	m, err := s.mirror(a.m.Mirror)
	if err != nil {
		return err
	}
	a.escort = &escort{s: s, m: m, req: a.s.forwardOf(a.req), lead: a.s, raise: a.st.Raise}
	if a.req.SourceLost && a.escort.req.Back { // the notes are in the lost cluster's ledger
		return nil
	}
	var listed kadm.ListedGroups
	if from, to := a.clusters(); s.isWave(m.Mirror) && a.req.SourceLost {
		listed, _ = kadm.NewClient(to).ListGroups(ctx) // nothing may keep clients on a lost source
	} else if s.isWave(m.Mirror) {
		if listed, err = kadm.NewClient(from).ListGroups(ctx); err != nil {
			return fmt.Errorf("the cluster that clients leave does not list its groups: %w", err)
		}
	}
	c, err := s.noteAlong(ctx, f, m.Mirror, a.escort.req.Back, slices.DeleteFunc(listed.Groups(), func(name string) bool { return name == ledger.Group })...)
	a.bystanders = c.estate.Bystanders(m.Mirror)
	return err
}

// bringAlong runs behind the fence. Of its result, only the warnings and the raise are set. a may be nil.
func (a *escort) bringAlong(ctx context.Context) (got arrived, err error) {
	switch {
	case a == nil:
		return got, nil
	case a.req.SourceLost:
		a.lead.awaitLostInputs(ctx, a.m, askLimit)
		return got, nil
	case a.s.pair != nil && !a.req.Back: // the fronts have acknowledged in another ledger than the one with their news
		if err := a.s.o.View.ReadSince(ctx, time.Now()); err != nil {
			return got, err
		}
	}
	c, err := a.s.noteAlong(ctx, a.s.families(), a.m.Mirror, true)
	if err != nil {
		return got, err
	}
	from, to := a.m.Source, a.m.Destination
	if a.req.Back {
		from, to = to, from
	}
	var places regroup.Places
	if len(c.Groups) > 0 {
		places, err = regroup.Find(ctx, from, to, c.has, func(topic string) bool { return c.estate.Staying(a.m.Mirror, topic) })
	}
	for _, of := range places.All() {
		for topic := range of {
			if _, read := c.inputs[topic]; !read {
				c.inputs[topic] = false
			}
		}
	}
	if c.Inputs = slices.Sorted(maps.Keys(c.inputs)); len(c.Inputs) > 0 {
		meet, commit := a.awaitInputs, func() error { return places.Commit(ctx, a.m.Destination, a.s.logOf) }
		if a.req.Back {
			meet, commit = a.outrankInputs, func() error { return a.carryBack(ctx, c, places) }
		}
		if err := meet(ctx, c, places.All(), &got); err != nil {
			return got, err
		}
		err = cmp.Or(commit(), err)
	}
	if err != nil {
		return got, got.unlessForced(a.req.Force, fmt.Sprintf("the groups' offsets in other mirrors' topics were not carried over, so consumers would read again: %v", err))
	}
	return got, nil
}

// awaitInputs waits until every instance can serve the clients' positions. That takes a checkpoint, because a position may lie in
// a hole behind the last record. The inputs' owners write them at once while the note names the topic.
func (a *escort) awaitInputs(ctx context.Context, c *company, offsets regroup.Offsets, got *arrived) error {
	if err := a.s.storeAlong(ctx, a.m.Mirror, c.Along); err != nil {
		return err
	}
	read := func(topic string, _ bool) bool { _, ok := c.inputs[topic]; return ok }
	there, err := reading{cl: a.m.Source, wanted: read, stable: true}.read(ctx)
	if err != nil {
		return fmt.Errorf("the ends of the topics that the clients read can't be read: %w", err)
	}
	here, err := ask.Topics(ctx, a.m.Destination, c.Inputs...)
	if err != nil {
		return fmt.Errorf("the destination does not describe the topics that the clients read: %w", err)
	}
	needs := map[partkey.Key]int64{}
	for k, e := range there.of {
		if needs[k] = e.stable; c.inputs[k.Topic] {
			needs[k] = e.high
		}
	}
	for _, of := range offsets {
		of.Each(func(o kadm.Offset) {
			k := partkey.Of(o.Topic, o.Partition)
			e := there.of[k]
			if e == nil {
				of.Delete(o.Topic, o.Partition)
				return
			}
			if o.LeaderEpoch > e.epoch || o.At > e.high { // a consumer would wait for that epoch for ever
				o.At, o.LeaderEpoch = min(o.At, e.high), -1
			}
			of[o.Topic][o.Partition], needs[k] = o, max(needs[k], o.At)
		})
	}
	view := a.s.o.View
	var skipped []string
	until(ctx, view.Changed, func() bool {
		maps.DeleteFunc(needs, func(k partkey.Key, need int64) bool {
			p := view.Partition(k.Topic, k.Partition)
			if p != nil && p.Record != nil && position(p) >= need &&
				p.Record.Log.Shown(here.Topic(k.Topic).Partitions[k.Partition].LeaderEpoch) >= there.of[k].epoch+a.raise {
				return true
			}
			if a.req.Force && !flows(p) {
				skipped = append(skipped, k.String())
				return true
			}
			return false
		})
		return len(needs) == 0
	})
	if len(needs) > 0 {
		k := slices.MinFunc(slices.Collect(maps.Keys(needs)), partkey.Compare)
		return fmt.Errorf("the clients read %v of mirror %s, which has not caught up", k, c.estate.Topics[k.Topic])
	}
	if slices.Sort(skipped); len(skipped) > 0 {
		got.Warnings = append(got.Warnings, "the copy of "+some(skipped)+" is behind its readers, which may reset")
	}
	return nil
}

// position returns the first offset that the ledger does not know to be mirrored.
func position(p *ledger.Partition) int64 {
	r := p.Record
	if r.Left != nil && r.State == epoch.StateStopped {
		return r.Left.Offset
	}
	if cp := p.Checkpoint; cp != nil && cp.Lineage == r.Lineage && cp.StateEpoch >= r.CutAt {
		return max(cp.Position, r.Log.Start)
	}
	return r.Log.Start
}

// flows reports whether a partition, which may be nil, is being copied.
func flows(p *ledger.Partition) bool {
	return p != nil && p.Record != nil && p.Record.Shadow == nil && (p.Record.State == epoch.StateMirroring || p.Record.State == epoch.StateEpochFencing)
}

// outrankInputs finds the raise for clients that have seen the destination's leader epochs of other mirrors' topics (W11).
func (a *escort) outrankInputs(ctx context.Context, c *company, _ regroup.Offsets, got *arrived) error {
	var epochs [2]ends
	for i, cl := range []*kgo.Client{a.m.Destination, a.m.Source} {
		p, err := ask.Topics(ctx, cl, c.Inputs...)
		if err != nil {
			return fmt.Errorf("the leader epochs of the topics that the clients read are not known: %w", err)
		}
		epochs[i].of = map[partkey.Key]*end{}
		p.Topics.EachPartition(func(d kadm.PartitionDetail) {
			epochs[i].of[partkey.Of(d.Topic, d.Partition)] = &end{epoch: d.LeaderEpoch}
		})
	}
	got.raise = a.s.raise(epochs[0], epochs[1])
	return nil
}

// carryBack replaces the source's offsets. The groups were closed there, so those are out of date even if they are higher.
func (a *escort) carryBack(ctx context.Context, c *company, places regroup.Places) error {
	// Members that can't be dismissed only matter if they keep an offset from being committed.
	_, stay := regroup.Dismiss(ctx, a.m.Source, c.has, func(string) bool { return true })
	if err := places.CommitBack(ctx, a.m.Destination, a.m.Source, a.s.logOf); err != nil {
		return cmp.Or(stay, err)
	}
	return nil
}

// dismissAlong empties the moved groups on the source. Until their sessions end, a sibling's check would take the members for
// clients that are still there.
func (s *Service) dismissAlong(ctx context.Context, mirror string) {
	c := company{Along: *s.along(mirror)}
	if m, err := s.mirror(mirror); err == nil && len(c.Groups) > 0 {
		_, _ = regroup.Dismiss(ctx, m.Source, c.has, func(string) bool { return true }) // it only saves a warning
	}
}
