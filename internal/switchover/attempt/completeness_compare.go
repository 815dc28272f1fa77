package attempt

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completeness"
	"github.com/lockstep-kafka/lockstep/internal/switchover/ends"
	"github.com/lockstep-kafka/lockstep/internal/topics/beginnote"
)

// A planned switch compares all topics of the source with their copies twice (W39): before and after the decision, which is the ledger
// write that moves the clients. The first comparison can still give the switch up. Clients wait for it, so it asks for few ends. The
// second one asks for all, and alone gives the assurance that nothing is missing.

// comparison is what one of them has read of the source.
type comparison struct {
	all    *ask.Picture
	listed bool // all is not left over from the comparison before
	hidden hiddenTopics
	topics []completeness.Topic // those of all; the ones that move lack their partitions
	echoes map[string]bool
	end    func(partkey.Key) (offset int64, known bool)
	oldest func(partkey.Key) completeness.Oldest
}

// atFence returns where a log ended when the fronts had passed their last write on, or nil.
func (a *arrival) atFence(k partkey.Key) *ends.End {
	if a.quiet[k.Topic] != nil {
		return a.first.survey.ends.Of[k]
	}
	return a.still.Of[k]
}

// fewEnds are so few that they may all go into the requests that are sent anyway. A record that has come past the front into a quiet
// partition then gives the attempt up. With more, only the report can name one that has come after the owner's last Fetch.
const fewEnds = 1000

// lastEnds reads the source's ends again. If they are many, it leaves out the partitions that were quiet and are complete. Their
// owners were still fetching after the first reading, and would have copied a record that came past the front.
func (a *arrival) lastEnds(ctx context.Context) (ends.Cluster, error) {
	r := ends.Reading{Client: a.m.Source, Wanted: a.s.Concerns(a.m), Without: a.without.has}
	if !a.stopsLater() {
		return r.Read(ctx)
	}
	open := maps.Clone(a.still.Of)
	for _, p := range a.complete {
		if _, listed := a.drained.End(p.Topic, p.Partition); !listed && p.Position() == open[keyOf(p)].Log {
			delete(open, keyOf(p))
		}
	}
	all := slices.Collect(maps.Keys(a.still.Of))
	for _, t := range a.quiet {
		for _, p := range t.parts {
			all = append(all, keyOf(p))
		}
	}
	if len(all) > fewEnds {
		all = slices.Collect(maps.Keys(open))
	}
	return r.Renew(ctx, a.still, all)
}

// compare fails unless the copies are whole, as far as that can be known before the decision.
func (a *arrival) compare(ctx context.Context) (err error) {
	backoff.Sleep(ctx, stillTime-time.Since(a.still.At))
	a.last, err = a.lastEnds(ctx)
	if err != nil {
		return unreadEnds(err)
	}

	c := comparison{all: a.last.Topics, listed: true, end: func(k partkey.Key) (int64, bool) {
		if e := cmp.Or(a.last.Of[k], a.atFence(k)); e != nil {
			return e.Log, true
		}
		return 0, false
	}}
	c.oldest = func(partkey.Key) completeness.Oldest { return completeness.OldestKept } // that stops no attempt, so it is left to the report
	// The fronts have closed the topics that moved before, and the check has just looked at them.
	c.topics = putOff(a.s.places(a.m, c.all.Topics), completeness.Moved)
	c.echoes, err = a.echoes(ctx, c.all)
	if err != nil {
		return err
	}

	a.noteMoving(c)
	a.judge(ctx, c)

	// When the cluster that clients leave mirrors this one, it cuts what this one lacks. So a topic that may lack a partition's
	// records must not count as taken over (see [leader.leave]).
	unsafe := a.found.Topics(completeness.Uncopied, completeness.Unread, completeness.Waived, completeness.Replaced)
	a.Topics = slices.DeleteFunc(slices.Collect(maps.Keys(a.moving)), func(topic string) bool {
		_, found := slices.BinarySearch(unsafe, topic)
		return found || a.without.inTopic(topic)
	})

	for _, f := range a.found.Findings() {
		switch {
		case f.Kind == completeness.Differs:
			return a.differs(a.found.Of(f.Kind)[0], c)
		case f.Kind.Blocks() && !a.force:
			return problem.Errorf("%s: %s, or leave those records behind with --force",
				f.Cause, problem.Text{Words: f.Before, Commands: f.Commands})
		}
	}
	return nil
}

// noteMoving keeps the partitions that will take the clients' writes. A forced switch goes without one that failed before its end.
func (a *arrival) noteMoving(c comparison) {
	a.orphans = a.s.orphans(a.m.Mirror)
	a.moving = map[string][]*ledger.Partition{}
	for name, t := range a.quiet {
		a.moving[name] = t.parts
	}
	for _, p := range a.takenOrComplete() {
		// Without --force, such a partition stays among the moving ones, so that its missing records give the switch up.
		if end, _ := c.end(keyOf(p)); a.force && failedBefore(p, end) {
			a.goWithout(keyOf(p))
		} else {
			a.moving[p.Topic] = append(a.moving[p.Topic], p)
		}
	}
}

// failedBefore reports whether a partition has stopped short of the source's end because it was FAILED.
func failedBefore(p *ledger.Partition, end int64) bool {
	return p.Stopped() && p.Position() < end && p.Record.Causes.LeftFailed
}

// differs explains why a copy ends elsewhere than its original.
func (a *arrival) differs(k partkey.Key, c comparison) error {
	of := a.moving[k.Topic]
	p := a.newest(of[slices.IndexFunc(of, func(p *ledger.Partition) bool { return keyOf(p) == k })])
	why := problem.Say("%s shows its state", problem.Run("describe --topic", k.Topic))
	if was := a.atFence(k); was == nil || was.Epoch != c.all.Topics[k.Topic].Partitions[k.Partition].LeaderEpoch {
		why = problem.Say("it is new, or its leader has changed")
	}
	if p.Stopped() && p.Record.Left.Why != "" {
		why = problem.Text{Words: p.Record.Left.Why}
	}
	end, _ := c.end(k)
	return problem.Errorf("%v ends at offset %d, but was mirrored up to %d: %s", k, end, p.Position(), why)
}

// newest returns a partition as this switch's failover has left it, which tells where the copy really ended. Otherwise it returns was, an
// earlier snapshot of the partition.
func (a *arrival) newest(was *ledger.Partition) *ledger.Partition {
	p := a.s.View.Partition(was.Topic, was.Partition)
	switch {
	case p == nil || p.Record == nil:
		return was // The partition's ledger entry is gone, or can't be read.
	case p.Record.Left == nil || !p.Stopped():
		return was // The failover has yet to store where the copy ended (Left), or the partition is to be mirrored again.
	case p.Record.TopicID != was.Record.TopicID:
		return was // The ledger entry is about a later topic of that name.
	}
	return p
}

// judge adds the copies to a comparison, and keeps what package completeness makes of it.
func (a *arrival) judge(ctx context.Context, c comparison) {
	e := completeness.Evidence{Listed: c.listed, Partly: !c.hidden.all, Topics: c.topics, Hidden: a.first.hidden(c.all, a.s.View)}
	grown := map[partkey.Key]int64{}
	for i := range e.Topics {
		if t := &e.Topics[i]; t.Place == completeness.Moves || a.moving[t.Name] != nil {
			*t = a.evidence(t.Name, c, grown)
		}
	}
	e.Topics = append(e.Topics, a.s.placeHidden(a.m, c.hidden, c.all.Topics)...)
	for _, name := range slices.AppendSeq(slices.Collect(maps.Keys(a.moving)), maps.Keys(a.orphans)) {
		if !c.all.Topics.Has(name) && !slices.Contains(c.hidden.names, name) {
			e.Topics = append(e.Topics, completeness.Topic{Name: name, Gone: true})
		}
	}
	a.found = completeness.Judge(e)
	if len(grown) > 0 {
		a.Writers = writers(ctx, a.m.Source, grown, a.still.At, c.all.Asked)
	}
}

// evidence describes a topic that moves. It adds to grown the partitions that were written to behind the fence, that is, after the fronts
// had stopped passing writes on. Their writers use the brokers directly.
func (a *arrival) evidence(name string, c comparison, grown map[partkey.Key]int64) completeness.Topic {
	there := c.all.Topics[name]
	_, known := a.still.Topics.Topics[name]
	t := completeness.Topic{Name: name, New: !known, Partitions: make([]completeness.Partition, len(there.Partitions))}
	t.Replaced = a.orphans[name]
	t.Foretold = slices.Contains(a.foretold, name)
	for _, was := range a.moving[name] {
		p := a.newest(was)
		t.Replaced = t.Replaced || !copies(p.Record, there)
		if int(p.Partition) < len(t.Partitions) {
			t.Partitions[p.Partition].Copy = copyOf(a.s.View, p, c.oldest(keyOf(p)))
		}
	}
	for n := range t.Partitions {
		k := partkey.Of(name, int32(n))
		p := &t.Partitions[n]
		p.Echo = c.echoes[name]
		p.Waived = a.without.has(k)
		p.End, p.Read = c.end(k)

		// The ends of a topic that was created again can't be compared with those of its predecessor.
		was := a.atFence(k)
		grewBehindFence := was != nil && p.Read && p.End > was.Log
		if grewBehindFence && !t.Replaced {
			p.Grown = p.End - was.Log
			grown[k] = p.Grown
		}
	}
	return t
}

// copyOf describes a partition that is STOPPED or complete.
func copyOf(view *ledger.View, p *ledger.Partition, oldest completeness.Oldest) completeness.Copy {
	c := completeness.Copy{Exists: true, End: p.Position(), Torn: p.Record.Lacks, Oldest: oldest, Begun: beginnote.Of(view, p.Record) > 0}
	left := p.Record.Left
	if left == nil || !p.Stopped() {
		return c
	}
	c.Torn = c.Torn || left.Part
	c.Open = len(left.Open) > 0
	if left.Trimmed { // its owner may have compared later than this instance
		c.Oldest = completeness.OldestLost
	}
	return c
}

// lookBack reads all of the source once more, after the decision.
func (a *arrival) lookBack(ctx context.Context) comparison {
	ctx, cancel := context.WithTimeout(ctx, switchover.ArmLimit)
	defer cancel()
	var offsets map[partkey.Key]int64
	var reading sync.WaitGroup
	reading.Go(func() { offsets = a.endsAfterDecision(ctx) })
	c := comparison{all: a.last.Topics}
	reading.Go(func() { c.oldest = a.oldestAfterDecision(ctx) })
	_ = ask.Persist(ctx, func() error { // the report says that the list is missing
		all, err := ask.All(ctx, a.m.Source)
		if err == nil {
			c.all = all
			c.listed = true
		}
		return err
	})
	reading.Go(func() { c.hidden = findHidden(ctx, a.m, c.all.Topics, func(string) bool { return true }) })
	c.topics = a.s.places(a.m, c.all.Topics)
	a.s.readMoved(ctx, a.m, c.all.Topics, c.topics)
	var uncopied []string
	for _, t := range c.topics {
		if t.Place == completeness.Moves && a.moving[t.Name] == nil {
			uncopied = append(uncopied, t.Name)
		}
	}
	others := c.all.Offsets(ctx, logread.LogEnd, c.all.Keys(uncopied...))
	c.echoes, _ = a.echoes(ctx, c.all) // without them, those topics are named as not mirrored
	reading.Wait()
	maps.Insert(offsets, others.Known())
	c.end = func(k partkey.Key) (int64, bool) {
		end, known := offsets[k]
		return end, known
	}
	return c
}

// endsAfterDecision leaves out the logs whose ends it can't find out. The way back may begin at any moment. It cuts what has come past
// the front, and appends this cluster's records. So an answer counts only if the source's ledger has no such cut afterwards, and
// otherwise that ledger tells where the log had ended.
func (a *arrival) endsAfterDecision(ctx context.Context) map[partkey.Key]int64 {
	offsets := map[partkey.Key]int64{}
	leaders := a.last.Topics
	var keys []partkey.Key
	for _, parts := range a.moving {
		for _, p := range parts {
			keys = append(keys, keyOf(p))
		}
	}
	for began, pauses := time.Now(), backoff.New(switchover.QuickPause, switchover.RetryPause); len(keys) > 0; {
		told := leaders.Offsets(ctx, logread.LogEnd, keys)
		if echoed, err := a.s.Copier().EchoedUpTo(ctx, a.m.Mirror, time.Now()); err == nil {
			keys = slices.DeleteFunc(keys, func(k partkey.Key) (settled bool) {
				answer := told.Of(k.Topic, k.Partition)
				switch _, ownEnd := echoed(k.Topic, k.Partition); {
				case ownEnd >= 0:
					offsets[k] = ownEnd
					if a.atFence(k) != nil { // a cut doesn't count the markers at the end
						offsets[k] = max(ownEnd, a.atFence(k).Log)
					}
				case answer.Err == nil:
					offsets[k] = answer.Offset
				default:
					return ask.Absent(answer.Err) || !ask.Passing(answer.Err)
				}
				return true
			})
		}
		if len(keys) == 0 || time.Since(began) > switchover.AskLimit || !pauses.Sleep(ctx) {
			break
		}
		if now, err := ask.All(ctx, a.m.Source); err == nil {
			leaders = now
		}
	}
	return offsets
}
