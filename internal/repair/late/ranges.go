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

// gainedNote holds how far the diverged records of a never mirrored partition have been appended. The source got such a partition after a
// failover. The note for a mirrored partition contains the failover's time, which shows whether the note is current. This partition has no
// failover, so the note's id ends in the source's topic id instead.
var gainedNote = ledger.Declare[latenote.Appended]("late-gained", ledger.PerTopic, "4ed9678")

// sourceSnapshot holds the metadata, the log offsets and the ledger of the former source cluster, as read at one time. It is used to
// compute at which offsets that cluster has diverged records.
type sourceSnapshot struct {
	meta           kadm.Metadata
	start, high    offsetMap
	divergeOffsets map[string]int64
	ledger         *ledger.View // nil if the source has no ledger
}

// offsetMap holds the result of ListOffsets requests to the source, by partition. A partition is missing if its leader has not responded.
type offsetMap map[partkey.Key]int64

// Ranges queries the source for the offset ranges of the selected partitions' diverged records, and returns the ranges sorted. It fails
// only if the source as a whole can't be used.
func (s *Source) Ranges(ctx context.Context) ([]Range, error) {
	ctx, cancel := transit.WithTimeout(ctx, responseTimeout)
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
	l := sourceSnapshot{meta: p.Metadata}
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
	topics, led := s.chooseTopics(ctx, cl, &l, stopped)
	l.start = listOffsets(ctx, p, topics, logread.Start)
	l.high = listOffsets(ctx, p, topics, logread.HighWatermark)
	l.divergeOffsets = latenote.DivergeOffsets(ctx, kadm.NewClient(cl), led)
	// Read the source's ledger after the source's end offsets. If a failback has changed these offsets, the ledger then shows that
	// failback.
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

// chooseTopics returns two lists. The first has the topics to search for diverged records. The second has the STOPPED partitions that have
// a leader on the source.
func (s *Source) chooseTopics(
	ctx context.Context,
	cl *kgo.Client,
	l *sourceSnapshot,
	stopped map[string][]*ledger.PartitionState,
) (topics []string, led []*ledger.PartitionState) {
	topics = slices.Collect(maps.Keys(stopped))
	for name, t := range l.meta.Topics {
		f := deletenote.Of(s.View, name)
		retired := f.CopyGone() && f.Cause == deletenote.Retired && f.SourceID == ledger.ID(t.ID)
		switch {
		case s.View.HasTopic(name):
			// The topic was mirrored to this cluster. It has diverged records only if it has failed over, and then it is already in topics.
		case retired:
			// Clients have deleted the topic on this cluster, so its records on the source don't count as diverged.
		case s.Topic(name) && s.Mirrors(name, t.IsInternal):
			// The operator has selected the topic, and the mirror's configuration includes it, but it was never mirrored. So all its
			// records have diverged.
			topics = append(topics, name)
		}
	}
	for name, states := range stopped {
		if _, listed := l.meta.Topics[name]; !listed {
			// only a Metadata request that names the topic distinguishes a missing right from a missing topic
			t, err := ask.Topic(ctx, cl, name)
			t.Err = err
			l.meta.Topics[name] = t
		}
		for _, r := range states {
			if p, ok := l.meta.Topics[name].Partitions[r.Partition]; ok && p.Leader >= 0 {
				led = append(led, r)
			}
		}
	}
	slices.Sort(topics)
	return topics, led
}

// listOffsets returns one offset for each partition of the topics. It leaves out the partitions whose leader doesn't respond.
func listOffsets(ctx context.Context, p *ask.Snapshot, topics []string, which logread.OffsetSpec) offsetMap {
	ctx, cancel := context.WithTimeout(ctx, responseTimeout/5) // a broker that doesn't respond must leave time for the other requests
	defer cancel()
	return maps.Collect(p.Offsets(ctx, which, p.Keys(topics...)).Known())
}

// rangesOf returns the offset range of the diverged records for each partition of a topic. It covers the failed-over partitions, whose
// states are passed in, and the source's partitions that were never mirrored to this cluster.
func (s *Source) rangesOf(l *sourceSnapshot, topic string, stopped []*ledger.PartitionState) (out []Range) {
	for _, r := range stopped {
		out = append(out, s.stoppedRange(l, r))
	}
	t := l.meta.Topics[topic]
	rulesOutGains := func(g Range) bool {
		// g is the result for a failed-over partition. In two cases, it shows that the topic's never mirrored partitions must be skipped.
		// If the source has failed back, they hold copies of the destination's records. If g has an error, that error may concern the whole
		// topic, unless it only says that g's leader doesn't respond.
		return g.FailedBack || (g.Err != nil && !errors.Is(g.Err, errNoResponse))
	}
	if t.Err != nil || s.mirrorsFromDestination(l, topic) || slices.ContainsFunc(out, rulesOutGains) {
		return out
	}
	for n := range int32(len(t.Partitions)) {
		g := Range{Topic: topic, Partition: n, NeverMirrored: true, partitions: len(t.Partitions)}
		switch p := s.View.Partition(topic, n); {
		case p == nil && len(stopped) > 0:
			g.state = stopped[0]
		case p == nil:
		case p.Record != nil && p.Record.State == epoch.StateStopped && !latenote.Stopped(p.Record):
			// The partition is STOPPED, but has no mirrored records. It was added on both clusters after the failover, or it failed over
			// before anything was mirrored. So treat it as never mirrored.
			g.state = p.Record
		default:
			continue
		}
		id := fmt.Sprintf("%s/%d/%s", topic, n, ledger.ID(t.ID))
		g.progressNote = func(next, records int64) *ledger.Note {
			return gainedNote.New(id, latenote.Appended{Next: next, Records: records})
		}
		g.readProgress = func() (latenote.Appended, error) { return gainedNote.Value(s.View, id) }
		if l.ledger != nil {
			g.excludeOwnRecords(s.Self, l.ledger.Partition(topic, n))
		}
		if !g.FailedBack {
			g.setOffsets(l, 0)
		}
		out = append(out, g)
	}
	return out
}

// excludeOwnRecords removes the destination's own records from g, a partition's range of diverged records on the source. It is for a
// partition that was never mirrored to the destination. A failback may have mirrored that partition in the opposite direction, and
// appending those records would duplicate them. self is the destination's cluster id. theirs is the partition's entry in the source's
// ledger, or nil.
func (g *Range) excludeOwnRecords(self string, theirs *ledger.Partition) {
	if g.state == nil {
		return // This cluster's ledger has no STOPPED partition of the topic.
	}
	if theirs == nil || theirs.Record == nil || theirs.Record.SourceCluster != self {
		return // The source has not copied the partition from this cluster.
	}
	switch r := theirs.Record; {
	case r.State != epoch.StateStopped:
		g.NeverMirrored = false
		g.FailedBack = true
	case latenote.Stopped(r) && r.SourceTopicID == g.state.TopicID:
		// compare the topic ids, because a cluster that was rebuilt empty has a different topic of the same name
		g.NeverMirrored = false
		g.divergeOffset = r.Left.Offset
	}
}

// mirrorsFromDestination reports whether the former source may have got a topic by mirroring it from the destination, as after a failback.
// The topic's records on the former source have then not diverged.
func (s *Source) mirrorsFromDestination(l *sourceSnapshot, topic string) (copies bool) {
	if l.ledger == nil || s.View.HasTopic(topic) {
		return false
	}
	l.ledger.EachOf(topic, func(p *ledger.Partition) {
		copies = copies || mayCopyFrom(p, s.Self)
	})
	return copies
}

// mayCopyFrom reports whether a partition in the source's ledger may have been mirrored from the given cluster, directly or through other
// clusters.
func mayCopyFrom(p *ledger.Partition, cluster string) bool {
	if p.Record == nil {
		// The ledger entry can't be read, so assume that the partition was mirrored from that cluster. Otherwise `lockstep late append`
		// might take the cluster's own records for diverged records, and write them a second time.
		return true
	}
	return p.Record.SourceCluster == cluster || slices.Contains(p.Record.Path, cluster)
}

var (
	errRecreated   = errors.New("the source's topic was deleted and created again, so its records belong to another topic")
	errSourceInUse = problem.Errorf("the clients use the source, or a switch is under way, so none of its records has diverged: "+
		"%s shows where the clients are",
		problem.Run("status"))
	errNoResponse = errors.New("the source does not answer for the partition: run the command again when it has a leader there")
)

func (s *Source) stoppedRange(l *sourceSnapshot, r *ledger.PartitionState) Range {
	t := l.meta.Topics[r.Topic]
	g := Range{Topic: r.Topic, Partition: r.Partition, state: r, openTxns: r.Left.Open, partitions: len(t.Partitions)}
	g.progressNote = func(next, records int64) *ledger.Note {
		return latenote.AppendedNote.New(r.Key(), latenote.Appended{FailoverAt: r.Left.At, Next: next, Records: records})
	}
	divergeOffset, responded := l.divergeOffsets[r.Key()]
	_, unread := latenote.SeenNote.Get(s.View, r.Key())
	switch {
	case r.SourceCluster != "" && l.meta.Cluster != r.SourceCluster:
		g.Err = fmt.Errorf("source.bootstrap leads to cluster %s, but the partition was mirrored from %s", l.meta.Cluster, r.SourceCluster)
	case latenote.SeenOf(s.View, r).FailedBack, l.ledger != nil && latenote.FailedBack(s.Self, r, l.ledger.Partition(r.Topic, r.Partition)):
		g.FailedBack = true
	case s.View.WritesBlocked(s.View.Partition(r.Topic, r.Partition)):
		// Clients may still use the source, so its newer records don't count as diverged.
		g.Err = errSourceInUse
	case unread != nil:
		// The ledger's note about this partition's diverged records can't be read. So it is unknown whether the source has failed back. If
		// it has, the source's newer records are copies of the destination's.
		g.Err = unread
	case errors.Is(t.Err, kerr.UnknownTopicOrPartition):
		g.Deleted = true
	case t.Err != nil:
		g.Err = fmt.Errorf("the topic can't be read on the source: %w", t.Err)
	case !r.SourceTopicID.IsZero() && t.ID != (kadm.TopicID{}) && ledger.ID(t.ID) != r.SourceTopicID:
		g.Err = errRecreated
	case !responded:
		g.Err = errNoResponse
	default:
		g.divergeOffset = divergeOffset
		g.readProgress = func() (latenote.Appended, error) { return latenote.AppendedOf(s.View, r) }
		g.setOffsets(l, r.Left.Epoch)
	}
	return g
}

// setOffsets sets the source's offsets between which the partition has diverged records, or sets g.Err if they can't be determined. e is a
// leader epoch that the source had before any of these records was appended to the destination. If the source still has that epoch, the
// records that are already appended are left out.
func (g *Range) setOffsets(l *sourceSnapshot, e int32) {
	done, err := g.readProgress()
	g.Err = err
	offset := func(of offsetMap) int64 {
		n, ok := of[partkey.Of(g.Topic, g.Partition)]
		if !ok && g.Err == nil {
			g.Err = errNoResponse
		}
		return n
	}
	start := offset(l.start)
	high := offset(l.high)
	if g.Err != nil {
		return
	}
	from := g.divergeOffset
	for _, t := range g.openTxns {
		from = min(from, t.First)
	}
	// An earlier run has appended the source's records below done.Next to the destination. Skip them only if the source's leader epoch is
	// still e. Otherwise a new leader may have lost those records, and reused their offsets. Each record must then be checked by itself.
	g.leaderEpoch = l.meta.Topics[g.Topic].Partitions[g.Partition].LeaderEpoch
	if g.leaderEpoch == e {
		from = max(from, done.Next)
	}
	g.From = max(from, start)
	g.Appended = done.Records
	g.To = max(high, g.From)
	g.Gone = max(start-max(g.divergeOffset, done.Next), 0)
}

// walk prepares each selected partition's range of diverged records for reading, and calls f for it. It returns the ranges that have an
// error.
//
// If the preparation or f fails, the topic's remaining ranges get an error too, and walk continues with the other topics. Before it
// continues, walk queries both clusters again, and gives up if either doesn't respond. Otherwise each remaining topic would wait for its
// own timeout.
func (s *Source) walk(ctx context.Context, c clients, f func(*Range) error) (bad []Range, _ error) {
	seen := map[string]bool{}
	failed := map[string]error{}
	for again := true; again; {
		again = false
		ranges, err := s.Ranges(ctx)
		if err != nil {
			return bad, err
		}
		destMeta, err := metadata(ctx, c.destination)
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
				g.Err = s.prepareRange(ctx, c, destMeta, &g)
				if g.Err == nil {
					g.Err = f(&g)
				}
				again = g.Err != nil
			}
			if g.Err != nil {
				bad = append(bad, g)
			}
			if again {
				failed[g.Topic] = skippedAfterError(&g)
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

func skippedAfterError(g *Range) error {
	return fmt.Errorf("it was left out after the error of partition %d", g.Partition)
}

func metadata(ctx context.Context, destination *kgo.Client) (kadm.Metadata, error) {
	ctx, cancel := transit.WithTimeout(ctx, responseTimeout)
	defer cancel()
	meta, err := ask.All(ctx, destination)
	if err != nil {
		err = fmt.Errorf("the destination does not answer: %w", err)
	}
	return meta.Metadata, err
}
