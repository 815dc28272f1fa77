package late

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/repair/latenote"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
)

// gainedNote holds how far a partition has been appended that the source has gained after a stop. Its id ends in the
// source's topic id, because no stop identifies such a partition.
var gainedNote = ledger.Declare[latenote.Appended]("late-gained", ledger.PerTopic, "4ed9678")

// look holds the source's answers.
type look struct {
	meta        kadm.Metadata
	start, high offsets
	forks       map[string]int64
	ledger      *ledger.View // nil if the source has none
}

// offsets are those that the leaders have told.
type offsets map[partkey.Key]int64

// Ranges asks the source where the late records of the selected partitions lie, and returns them sorted. It fails only
// if the source as a whole can't be used.
func (s *Source) Ranges(ctx context.Context) ([]Range, error) {
	ctx, cancel := transit.WithTimeout(ctx, patience)
	defer cancel()
	cl, err := kgo.NewClient(s.Client...)
	if err != nil {
		return nil, err
	}
	defer cl.Close()
	p, err := ask.All(ctx, cl)
	if err != nil {
		return nil, fmt.Errorf("the source does not answer: %w", err)
	}
	l := look{meta: p.Metadata}
	known := false
	stopped := map[string][]*ledger.PartitionState{}
	for _, p := range s.View.All() {
		if r := p.Record; latenote.Stopped(r) && r.Mirror == s.Mirror {
			if s.Topic(p.Topic) {
				stopped[p.Topic] = append(stopped[p.Topic], r)
			}
			known = known || cmp.Or(r.SourceCluster, l.meta.Cluster) == l.meta.Cluster
		}
	}
	if !known {
		return nil, fmt.Errorf("source.bootstrap leads to cluster %s, from which no STOPPED topic was mirrored", l.meta.Cluster)
	}
	topics, led := s.choose(ctx, cl, &l, stopped)
	l.start = list(ctx, p, topics, logread.Start)
	l.high = list(ctx, p, topics, logread.HighWatermark)
	l.forks = latenote.Forks(ctx, kadm.NewClient(cl), led)
	// Its ledger is read after the ends, so it knows of any failback that moved them.
	l.ledger, err = SourceLedger(ctx, s.Client)
	if err != nil {
		return nil, err
	}
	var out []Range
	for _, topic := range topics {
		out = append(out, s.rangesOf(&l, topic, stopped[topic])...)
	}
	return slices.DeleteFunc(out, func(g Range) bool { return !s.Partition(g.Partition) }), nil
}

// choose returns the topics to look at, and the stopped partitions that have a leader on the source.
func (s *Source) choose(
	ctx context.Context,
	cl *kgo.Client,
	l *look,
	stopped map[string][]*ledger.PartitionState,
) (topics []string, led []*ledger.PartitionState) {
	topics = slices.Collect(maps.Keys(stopped))
	for name, t := range l.meta.Topics {
		f := deletenote.Of(s.View, name)
		retired := f.CopyGone() && f.Cause == deletenote.Retired && f.SourceID == ledger.ID(t.ID)
		switch {
		case s.View.HasTopic(name):
			// The topic was mirrored here. It has late records only if it has failed over, and then topics lists it already.
		case retired:
			// The records of a topic that clients have deleted here are not late.
		case s.Topic(name) && s.Mirrors(name, t.IsInternal):
			// The command selects the topic, and the mirror would have copied it, but it never came here. All its records are late.
			topics = append(topics, name)
		}
	}
	for name, recs := range stopped {
		if _, listed := l.meta.Topics[name]; !listed { // only a question by name tells a missing right from a missing topic
			t, err := ask.Topic(ctx, cl, name)
			t.Err = err
			l.meta.Topics[name] = t
		}
		for _, r := range recs {
			if p, ok := l.meta.Topics[name].Partitions[r.Partition]; ok && p.Leader >= 0 {
				led = append(led, r)
			}
		}
	}
	slices.Sort(topics)
	return topics, led
}

// list leaves out the partitions whose leader doesn't answer.
func list(ctx context.Context, p *ask.Picture, topics []string, mark logread.Which) offsets {
	ctx, cancel := context.WithTimeout(ctx, patience/5) // a silent broker must leave time for the other questions
	defer cancel()
	return maps.Collect(p.Offsets(ctx, mark, p.Keys(topics...)).Known())
}

// rangesOf returns a range for each partition of a topic that has failed over (stopped). It adds one for each that the source has gained,
// which is a partition that was never mirrored here.
func (s *Source) rangesOf(l *look, topic string, stopped []*ledger.PartitionState) (out []Range) {
	for _, r := range stopped {
		out = append(out, s.stoppedRange(l, r))
	}
	t := l.meta.Topics[topic]
	rulesOutGains := func(g Range) bool {
		// After a failback, the source's further partitions hold copies of this cluster's records. An error may concern them too, unless
		// it only says that one partition's leader doesn't respond.
		return g.FailedBack || (g.Err != nil && !errors.Is(g.Err, errSilent))
	}
	if t.Err != nil || s.copiesFromHere(l, topic) || slices.ContainsFunc(out, rulesOutGains) {
		return out
	}
	for n := range int32(len(t.Partitions)) {
		g := Range{Topic: topic, Partition: n, Gained: true, partitions: len(t.Partitions)}
		switch p := s.View.Partition(topic, n); {
		case p == nil && len(stopped) > 0:
			g.here = stopped[0]
		case p == nil:
		case p.Record != nil && p.Record.State == epoch.StateStopped && !latenote.Stopped(p.Record):
			g.here = p.Record // it was added here too, or stopped before it had mirrored anything
		default:
			continue
		}
		id := fmt.Sprintf("%s/%d/%s", topic, n, ledger.ID(t.ID))
		g.progress = func(next, records int64) *ledger.Note {
			return gainedNote.New(id, latenote.Appended{Next: next, Records: records})
		}
		g.done = func() (latenote.Appended, error) { return gainedNote.Value(s.View, id) }
		if l.ledger != nil {
			g.leaveOutOwn(s.Self, l.ledger.Partition(topic, n))
		}
		if !g.FailedBack {
			g.place(l, 0)
		}
		out = append(out, g)
	}
	return out
}

// leaveOutOwn is for a partition that was never mirrored here. What the source has copied from it is not late, and appending it would
// duplicate it. self is this cluster's id, and theirs is the partition in the source's ledger, or nil.
func (g *Range) leaveOutOwn(self string, theirs *ledger.Partition) {
	if g.here == nil {
		return // The ledger has no stopped partition of the topic here.
	}
	if theirs == nil || theirs.Record == nil || theirs.Record.SourceCluster != self {
		return // The source has not copied the partition from this cluster.
	}
	switch r := theirs.Record; {
	case r.State != epoch.StateStopped:
		g.Gained = false
		g.FailedBack = true
	case latenote.Stopped(r) && r.SourceTopicID == g.here.TopicID: // a cluster that came back empty has another topic
		g.Gained = false
		g.fork = r.Left.Offset
	}
}

// copiesFromHere reports whether the source's topic is a mirror of this cluster's, so that its records came from here.
func (s *Source) copiesFromHere(l *look, topic string) (copies bool) {
	if l.ledger == nil || s.View.HasTopic(topic) {
		return false
	}
	l.ledger.EachOf(topic, func(p *ledger.Partition) {
		copies = copies || mayCopyFrom(p, s.Self)
	})
	return copies
}

// mayCopyFrom reports whether a partition of the source's ledger may be a copy of a cluster's, directly or through other clusters.
func mayCopyFrom(p *ledger.Partition, cluster string) bool {
	if p.Record == nil {
		return true // Its entry can't be read. If it were a copy, this cluster's own records would be appended again as late ones.
	}
	return p.Record.SourceCluster == cluster || slices.Contains(p.Record.Path, cluster)
}

var (
	errRecreated = errors.New("the source's topic was deleted and created again, so its records belong to another topic")
	errHeld      = problem.Errorf("the clients use the source, or a switch is under way, so none of its records is late: "+
		"%s shows where the clients are",
		problem.Run("status"))
	errSilent = errors.New("the source does not answer for the partition: run the command again when it has a leader there")
)

func (s *Source) stoppedRange(l *look, r *ledger.PartitionState) Range {
	t := l.meta.Topics[r.Topic]
	g := Range{Topic: r.Topic, Partition: r.Partition, here: r, open: r.Left.Open, partitions: len(t.Partitions)}
	g.progress = func(next, records int64) *ledger.Note {
		return latenote.AppendedNote.New(r.Key(), latenote.Appended{Stop: r.Left.At, Next: next, Records: records})
	}
	fork, answered := l.forks[r.Key()]
	_, unread := latenote.SeenNote.Get(s.View, r.Key())
	switch {
	case r.SourceCluster != "" && l.meta.Cluster != r.SourceCluster:
		g.Err = fmt.Errorf("source.bootstrap leads to cluster %s, but the partition was mirrored from %s", l.meta.Cluster, r.SourceCluster)
	case latenote.SeenOf(s.View, r).Over, l.ledger != nil && latenote.FailedBack(s.Self, r, l.ledger.Partition(r.Topic, r.Partition)):
		g.FailedBack = true
	case s.View.WritesBlocked(s.View.Partition(r.Topic, r.Partition)): // the source's newer records are the clients' ordinary ones
		g.Err = errHeld
	case unread != nil: // it may say that the source has failed back, and its records are then our own
		g.Err = unread
	case errors.Is(t.Err, kerr.UnknownTopicOrPartition):
		g.Deleted = true
	case t.Err != nil:
		g.Err = fmt.Errorf("the topic can't be read on the source: %w", t.Err)
	case !r.SourceTopicID.IsZero() && t.ID != (kadm.TopicID{}) && ledger.ID(t.ID) != r.SourceTopicID:
		g.Err = errRecreated
	case !answered:
		g.Err = errSilent
	default:
		g.fork = fork
		g.done = func() (latenote.Appended, error) { return latenote.AppendedOf(s.View, r) }
		g.place(l, r.Left.Epoch)
	}
	return g
}

// place sets the range's offsets, unless it has an error. The source had the leader epoch e before any record was
// appended.
func (g *Range) place(l *look, e int32) {
	done, err := g.done()
	g.Err = err
	offset := func(of offsets) int64 {
		n, ok := of[partkey.Of(g.Topic, g.Partition)]
		if !ok && g.Err == nil {
			g.Err = errSilent
		}
		return n
	}
	start := offset(l.start)
	high := offset(l.high)
	if g.Err != nil {
		return
	}
	from := g.fork
	for _, t := range g.open {
		from = min(from, t.First)
	}
	// A new leader may have lost appended records and given their offsets to others. Then only the records can tell.
	g.leaderEpoch = l.meta.Topics[g.Topic].Partitions[g.Partition].LeaderEpoch
	if g.leaderEpoch == e {
		from = max(from, done.Next)
	}
	g.From = max(from, start)
	g.Appended = done.Records
	g.To = max(high, g.From)
	g.Gone = max(start-max(g.fork, done.Next), 0)
}

// walk surveys each selected range and calls f for it. If either fails, the rest of that topic gets an error too, and
// the other topics go on. walk then asks both clusters again, as it does at the beginning, so it ends soon if one has
// gone. It returns the ranges that have an error.
func (s *Source) walk(ctx context.Context, c clients, f func(*Range) error) (bad []Range, _ error) {
	seen := map[string]bool{}
	failed := map[string]error{}
	for again := true; again; {
		again = false
		ranges, err := s.Ranges(ctx)
		if err != nil {
			return bad, err
		}
		here, err := metadata(ctx, c.destination)
		if err != nil {
			return bad, err
		}
		for _, g := range ranges {
			key := ledger.PartitionKey(g.Topic, g.Partition)
			if seen[key] {
				continue
			}
			seen[key] = true
			if g.Err == nil && !g.empty() {
				g.Err = failed[g.Topic]
			}
			if g.Err == nil {
				g.Err = s.survey(ctx, c, here, &g)
				if g.Err == nil {
					g.Err = f(&g)
				}
				again = g.Err != nil
			}
			if g.Err != nil {
				bad = append(bad, g)
			}
			if again {
				failed[g.Topic] = leftOutAfter(&g)
				break
			}
		}
		if err := ctx.Err(); err != nil {
			return bad, err
		}
	}
	return bad, nil
}

func (g *Range) empty() bool { return g.From >= g.To && g.Gone == 0 }

func leftOutAfter(g *Range) error {
	return fmt.Errorf("it was left out after the error of partition %d", g.Partition)
}

func metadata(ctx context.Context, destination *kgo.Client) (kadm.Metadata, error) {
	ctx, cancel := transit.WithTimeout(ctx, patience)
	defer cancel()
	meta, err := ask.All(ctx, destination)
	if err != nil {
		err = fmt.Errorf("the destination does not answer: %w", err)
	}
	return meta.Metadata, err
}
