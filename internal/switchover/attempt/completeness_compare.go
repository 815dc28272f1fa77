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
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
)

// A planned switch compares all topics of the source with their copies twice (W39): before and after the ledger write that moves the
// clients. The first comparison can still make the switch give up. Clients wait during that comparison, so it reads few log ends. The
// second comparison reads all log ends, and only the second can confirm that nothing is missing.

// sourceReading holds the topics and log ends that a planned switch has read from the source. The switch compares them with the copies to
// find missing records.
type sourceReading struct {
	all       *ask.Snapshot
	freshList bool // freshList is true if the field all was read for this comparison, and not reused from the previous comparison.
	unlisted  unlistedTopics
	// topics has one element for each topic in the field all. For a topic that this switch moves, the element lists no partitions until
	// judgeCompleteness adds them.
	topics       []completeness.Topic
	mirroredBack map[string]bool
	end          func(partkey.Key) (offset int64, known bool)
	oldest       func(partkey.Key) completeness.Oldest
}

// endAtFence returns where a source partition's log ended after the fronts had forwarded their last write. It returns nil if that is
// unknown.
func (a *switchFailover) endAtFence(k partkey.Key) *ends.End {
	if a.idle[k.Topic] != nil {
		return a.endsReader.preFence.ends.Of[k]
	}
	return a.finalEnds.Of[k]
}

// maxRecheckedEnds is the largest number of partitions for which a switch reads all log end offsets again before it moves the clients. Up
// to this size, the offsets fit into requests that are sent anyway.
//
// A larger mirror skips the partitions that got no writes through the fronts. Suppose that a producer bypasses the fronts, and writes to
// such a partition after the mirror's last Fetch. In a small mirror, the switch is then given up. In a larger mirror, the switch goes on,
// and its final report mentions the record.
const maxRecheckedEnds = 1000

// recheckEnds reads the source's log end offsets again, to detect producers that bypass the fronts. With more than maxRecheckedEnds
// partitions, it omits each partition that was fully copied and has not grown during the switch. The mirror has kept fetching such a
// partition, and so would have noticed a new record.
func (a *switchFailover) recheckEnds(ctx context.Context) (ends.Snapshot, error) {
	r := ends.Reader{Client: a.m.Source, Wanted: a.s.MovedTopics(a.m), Without: a.skipped.has}
	if !a.failsOverLater() {
		return r.Read(ctx)
	}
	open := maps.Clone(a.finalEnds.Of)
	for _, p := range a.complete {
		if _, listed := a.catchUpNote.End(p.Topic, p.Partition); !listed && p.Position() == open[keyOf(p)].Log {
			delete(open, keyOf(p))
		}
	}
	all := slices.Collect(maps.Keys(a.finalEnds.Of))
	for _, t := range a.idle {
		for _, p := range t.parts {
			all = append(all, keyOf(p))
		}
	}
	if len(all) > maxRecheckedEnds {
		all = slices.Collect(maps.Keys(open))
	}
	return r.Renew(ctx, a.finalEnds, all)
}

// compare returns an error if the copies lack records, as far as that can be known before the clients move.
func (a *switchFailover) compare(ctx context.Context) (err error) {
	backoff.Sleep(ctx, minEndsWatch-time.Since(a.finalEnds.At))
	a.recheckedEnds, err = a.recheckEnds(ctx)
	if err != nil {
		return endsError(err)
	}

	c := sourceReading{all: a.recheckedEnds.Topics, freshList: true, end: func(k partkey.Key) (int64, bool) {
		if e := cmp.Or(a.recheckedEnds.Of[k], a.endAtFence(k)); e != nil {
			return e.Log, true
		}
		return 0, false
	}}
	// Missing old records never stop a switch, so they are checked only for the final report.
	c.oldest = func(partkey.Key) completeness.Oldest { return completeness.OldestKept }
	// Skip the topics of other waves and mirrors that have already been switched. The fronts let no client write to them on the source, and
	// the gates have just examined them.
	c.topics = deferTopics(a.s.classifyTopics(a.m, c.all.Topics), completeness.Moved)
	c.mirroredBack, err = a.findMirroredBack(ctx, c.all)
	if err != nil {
		return err
	}

	a.collectMoving(c)
	a.judgeCompleteness(ctx, c)

	// After the switch, the former source mirrors the topics in a.Topics from this cluster, and truncates the records that this cluster
	// lacks. So a.Topics must omit every topic whose copy may be incomplete (see [switchLeader.prepareFailback]).
	unsafe := a.found.Topics(completeness.Uncopied, completeness.Unread, completeness.Waived, completeness.Replaced)
	a.Topics = slices.DeleteFunc(slices.Collect(maps.Keys(a.moving)), func(topic string) bool {
		_, found := slices.BinarySearch(unsafe, topic)
		return found || a.skipped.inTopic(topic)
	})

	for _, reason := range a.found.Reasons() {
		p := a.found.BeforeMove(reason)
		switch {
		case reason == completeness.Differs:
			return a.endMismatchError(a.found.Of(reason)[0], c)
		case p.Blocks && !a.force:
			return problem.Errorf("%s: %s, or leave those records behind with --force",
				p.Cause, problem.Text{Words: p.Remedy, Commands: p.Named})
		}
	}
	return nil
}

// collectMoving fills a.moving with the partitions that the clients will write to after the switch. A forced switch leaves out a partition
// that was FAILED before it reached the source's log end.
func (a *switchFailover) collectMoving(c sourceReading) {
	a.sourceDeleted = a.s.topicsDeletedOnSource(a.m.Mirror)
	a.moving = map[string][]*ledger.Partition{}
	for name, t := range a.idle {
		a.moving[name] = t.parts
	}
	for _, p := range a.failedOverOrComplete() {
		// Without --force, a partition that has failed stays in a.moving, so that its missing records make the switch give up.
		if end, _ := c.end(keyOf(p)); a.force && failedBeforeEnd(p, end) {
			a.skipPartition(keyOf(p))
		} else {
			a.moving[p.Topic] = append(a.moving[p.Topic], p)
		}
	}
}

// failedBeforeEnd reports whether a partition was failed over before it reached the source's log end, because it was FAILED.
func failedBeforeEnd(p *ledger.Partition, end int64) bool {
	return p.Stopped() && p.Position() < end && p.Record.Causes.LeftFailed
}

// endMismatchError returns an error that explains why a partition's copy ends at a different offset than the source's log.
func (a *switchFailover) endMismatchError(k partkey.Key, c sourceReading) error {
	of := a.moving[k.Topic]
	p := a.afterFailover(of[slices.IndexFunc(of, func(p *ledger.Partition) bool { return keyOf(p) == k })])
	why := problem.Say("%s shows its state", problem.Run("describe --topic", k.Topic))
	if was := a.endAtFence(k); was == nil || was.Epoch != c.all.Topics[k.Topic].Partitions[k.Partition].LeaderEpoch {
		why = problem.Say("it is new, or its leader has changed")
	}
	if p.Stopped() && p.Record.Left.Why != "" {
		why = problem.Text{Words: p.Record.Left.Why}
	}
	end, _ := c.end(k)
	return problem.Errorf("%v ends at offset %d, but was mirrored up to %d: %s", k, end, p.Position(), why)
}

// afterFailover returns a partition's state after this switch's failover, which shows where the copy really ended. If that state is not
// available, afterFailover returns was, an earlier snapshot of the partition.
func (a *switchFailover) afterFailover(was *ledger.Partition) *ledger.Partition {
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

// judgeCompleteness determines whether the destination lacks any of the source's topics or records, and stores the result in a.found. c
// holds the source's topics and log end offsets. judgeCompleteness adds how far each partition is copied, and passes both to
// completeness.Judge.
func (a *switchFailover) judgeCompleteness(ctx context.Context, c sourceReading) {
	e := completeness.Evidence{
		Listed:        c.freshList,
		MayHideTopics: !c.unlisted.exhaustive,
		Topics:        c.topics,
		Hidden:        a.endsReader.countUnlisted(c.all, a.s.View),
	}
	grown := map[partkey.Key]int64{}
	for i := range e.Topics {
		if t := &e.Topics[i]; t.Disposition == completeness.Moves || a.moving[t.Name] != nil {
			*t = a.topicEvidence(t.Name, c, grown)
		}
	}
	e.Topics = append(e.Topics, a.s.classifyUnlisted(a.m, c.unlisted, c.all.Topics)...)
	for _, name := range slices.AppendSeq(slices.Collect(maps.Keys(a.moving)), maps.Keys(a.sourceDeleted)) {
		gone := !c.all.Topics.Has(name) && !slices.Contains(c.unlisted.names, name)
		if gone && a.staysVisible(name) {
			e.Topics = append(e.Topics, completeness.Topic{Name: name, Gone: true})
		}
	}
	a.found = completeness.Judge(e)
	if len(grown) > 0 {
		a.Writers = describeWriters(ctx, a.m.Source, grown, a.finalEnds.At, c.all.Asked)
	}
}

// staysVisible reports whether clients will find the copy of a topic that the source has deleted.
func (a *switchFailover) staysVisible(topic string) bool {
	return a.s.View.HasTopic(topic) && !deletenote.IsHidden(a.s.View, topic) && !deletenote.Of(a.s.View, topic).CopyGone()
}

// topicEvidence describes a moving topic and its copy for completeness.Judge. It adds to grown the partitions that have grown after the
// fronts stopped forwarding writes. The producers of those records write directly to the brokers.
func (a *switchFailover) topicEvidence(name string, c sourceReading, grown map[partkey.Key]int64) completeness.Topic {
	there := c.all.Topics[name]
	_, known := a.finalEnds.Topics.Topics[name]
	t := completeness.Topic{Name: name, New: !known, Partitions: make([]completeness.Partition, len(there.Partitions))}
	t.Replaced = a.sourceDeleted[name]
	t.Warned = slices.Contains(a.warnedRecreated, name)
	for _, was := range a.moving[name] {
		p := a.afterFailover(was)
		t.Replaced = t.Replaced || !isCopyOf(p.Record, there)
		if int(p.Partition) < len(t.Partitions) {
			t.Partitions[p.Partition].Copy = copyOf(a.s.View, p, c.oldest(keyOf(p)))
		}
	}
	for n := range t.Partitions {
		k := partkey.Of(name, int32(n))
		p := &t.Partitions[n]
		p.IsReverseCopy = c.mirroredBack[name]
		p.Waived = a.skipped.has(k)
		p.End, p.Read = c.end(k)

		// If a topic was deleted and created again, its log ends can't be compared with the log ends of the earlier topic.
		was := a.endAtFence(k)
		grewBehindFence := was != nil && p.Read && p.End > was.Log
		if grewBehindFence && !t.Replaced {
			p.Grown = p.End - was.Log
			grown[k] = p.Grown
		}
	}
	return t
}

// copyOf describes the copy of a partition for completeness.Judge. The partition must be STOPPED, or have caught up with the source.
func copyOf(view *ledger.View, p *ledger.Partition, oldest completeness.Oldest) completeness.Copy {
	c := completeness.Copy{
		Exists:      true,
		End:         p.Position(),
		Torn:        p.Record.Lacks,
		Oldest:      oldest,
		SkipsOldest: beginnote.Of(view, p.Record) > 0,
	}
	left := p.Record.Left
	if left == nil || !p.Stopped() {
		return c
	}
	c.Torn = c.Torn || left.Part
	c.Open = len(left.Open) > 0
	if left.Trimmed {
		// The failover found that the destination's retention had deleted records which the source still has. That finding may be newer
		// than the parameter oldest.
		c.Oldest = completeness.OldestLost
	}
	return c
}

// readAfterDecision reads all the source's topics and log ends once more, after the clients have moved.
func (a *switchFailover) readAfterDecision(ctx context.Context) sourceReading {
	ctx, cancel := context.WithTimeout(ctx, switchover.ArmTimeout)
	defer cancel()
	var offsets map[partkey.Key]int64
	var reading sync.WaitGroup
	reading.Go(func() { offsets = a.endsAfterDecision(ctx) })
	c := sourceReading{all: a.recheckedEnds.Topics}
	reading.Go(func() { c.oldest = a.oldestAfterDecision(ctx) })
	_ = ask.Retry(ctx, func() error { // if this fails, the report says that the topics could not be listed
		all, err := ask.All(ctx, a.m.Source)
		if err == nil {
			c.all = all
			c.freshList = true
		}
		return err
	})
	reading.Go(func() { c.unlisted = findUnlisted(ctx, a.m, c.all.Topics, func(string) bool { return true }) })
	c.topics = a.s.classifyTopics(a.m, c.all.Topics)
	a.s.readMoved(ctx, a.m, c.all.Topics, c.topics)
	var uncopied []string
	for _, t := range c.topics {
		if t.Disposition == completeness.Moves && a.moving[t.Name] == nil {
			uncopied = append(uncopied, t.Name)
		}
	}
	others := c.all.Offsets(ctx, logread.LogEnd, c.all.Keys(uncopied...))
	c.mirroredBack, _ = a.findMirroredBack(ctx, c.all) // if this fails, topics that the source mirrors from this cluster are reported as not mirrored
	reading.Wait()
	maps.Insert(offsets, others.Known())
	c.end = func(k partkey.Key) (int64, bool) {
		end, known := offsets[k]
		return end, known
	}
	return c
}

// endsAfterDecision returns the log end offsets of the moved partitions on the former source, after the clients have left it. It omits the
// offsets that it can't determine.
//
// A failback of the former source may begin at any moment. It would truncate the records that bypassed the fronts, and append new ones. So
// after querying the brokers, endsAfterDecision reads the former source's ledger. If a partition has been truncated, the ledger has the end
// offset from before the truncation, which replaces the broker's response.
func (a *switchFailover) endsAfterDecision(ctx context.Context) map[partkey.Key]int64 {
	offsets := map[partkey.Key]int64{}
	leaders := a.recheckedEnds.Topics
	var keys []partkey.Key
	for _, parts := range a.moving {
		for _, p := range parts {
			keys = append(keys, keyOf(p))
		}
	}
	for began, pauses := time.Now(), backoff.New(switchover.QuickPause, switchover.RetryPause); len(keys) > 0; {
		listed := leaders.Offsets(ctx, logread.LogEnd, keys)
		if mirroredBack, err := a.s.Copier().EchoedUpTo(ctx, a.m.Mirror, time.Now()); err == nil {
			keys = slices.DeleteFunc(keys, func(k partkey.Key) (settled bool) {
				resp := listed.Of(k.Topic, k.Partition)
				switch _, ownEnd := mirroredBack(k.Topic, k.Partition); {
				case ownEnd >= 0:
					offsets[k] = ownEnd
					if a.endAtFence(k) != nil {
						// ownEnd is where the former source's log ended before a failback truncated it. ownEnd omits trailing transaction
						// markers, so it may be below the end that this switch has read.
						offsets[k] = max(ownEnd, a.endAtFence(k).Log)
					}
				case resp.Err == nil:
					offsets[k] = resp.Offset
				default:
					return ask.Absent(resp.Err) || !ask.Retriable(resp.Err)
				}
				return true
			})
		}
		if len(keys) == 0 || time.Since(began) > switchover.RequestTimeout || !pauses.Sleep(ctx) {
			break
		}
		if now, err := ask.All(ctx, a.m.Source); err == nil {
			leaders = now
		}
	}
	return offsets
}
