package attempt

import (
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/repair/latenote"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completeness"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/internal/topics/systopic"
)

// This file sorts all topics of a mirror's source for package completeness, and gathers the evidence about those that have moved before.

// gates runs those of a mirror. The topics that are to move get their proof only behind the fence.
func (s *leader) gates(ctx context.Context, m *switchover.Mirror) []switchover.Gate {
	c := m.Clusters
	c.Others = func(ctx context.Context, all kadm.TopicDetails) completeness.Result {
		topics := s.places(m, all)
		s.readMoved(ctx, m, all, topics)
		hidden := s.hiddenForCheck(ctx, m, all)
		topics = append(putOff(topics, completeness.Moves), s.placeHidden(m, hidden, all)...)
		return completeness.Judge(completeness.Evidence{Listed: true, Partly: !hidden.all, Topics: topics})
	}
	var comparing sync.WaitGroup
	defer comparing.Wait()
	if !m.Regular { // an attempt may follow, and must not keep clients waiting for this
		comparing.Go(func() { s.Copier().CompareRetention(ctx, m.Mirror) })
	}
	return m.Gates(ctx, c)
}

// putOff leaves the topics of one place to another step.
func putOff(topics []completeness.Topic, place completeness.Place) []completeness.Topic {
	for i := range topics {
		if topics[i].Place == place {
			topics[i].Place = completeness.Later
		}
	}
	return topics
}

// places says what becomes of each topic of the source at a mirror's switch.
func (s *leader) places(m *switchover.Mirror, all kadm.TopicDetails) []completeness.Topic {
	moves := s.Concerns(m)
	siblings := s.Siblings(m.Mirror)
	place := func(t kadm.TopicDetail) completeness.Place {
		switch {
		case ledger.IsDrillTopic(t.Topic):
			return completeness.Unwanted
		case moves(t.Topic, t.IsInternal):
			return completeness.Moves
		}
		switch of := s.siblingWith(siblings, t); {
		case of == "" && systopic.Is(t.Topic, t.IsInternal):
			return completeness.Unwanted
		case of == "":
			return completeness.Unselected
		case s.Where(of).Side != s.Cluster.Side():
			return completeness.Later
		}
		if retired(deletenote.Of(s.View, t.Topic), t) {
			return completeness.Unwanted
		}
		return completeness.Moved
	}
	topics := make([]completeness.Topic, 0, len(all))
	for name, t := range all {
		topics = append(topics, completeness.Topic{Name: name, Place: place(t)})
	}
	return topics
}

// retired reports whether clients have deleted the copy of the source's topic t, so that a switch must not report it as missing. f is the
// ledger's entry about a deleted copy of that name, or nil. Without topic ids, t may be a later topic of the same name.
func retired(f *deletenote.Deletion, t kadm.TopicDetail) bool {
	id := ledger.ID(t.ID)
	deletedByClients := f.CopyGone() && f.Cause == deletenote.Retired
	return deletedByClients && !id.IsZero() && f.SourceID == id
}

// siblingWith returns the one that has a topic, or "".
func (s *leader) siblingWith(siblings []string, t kadm.TopicDetail) string {
	if p := s.View.Partition(t.Topic, 0); p != nil && p.Record != nil && slices.Contains(siblings, p.Record.Mirror) {
		return p.Record.Mirror
	}
	for _, name := range siblings {
		if m := s.Mirrors()[name]; m != nil && !t.IsInternal && m.Topic(t.Topic) {
			return name
		}
	}
	return ""
}

// readMoved completes the topics that have moved before. It asks nothing about those that the way back copies.
func (s *leader) readMoved(ctx context.Context, m *switchover.Mirror, all kadm.TopicDetails, topics []completeness.Topic) {
	var moved []completeness.Topic // they share their partitions with topics
	for i := range topics {
		if t := &topics[i]; t.Place == completeness.Moved {
			t.Partitions = make([]completeness.Partition, len(all[t.Name].Partitions))
			moved = append(moved, *t)
		}
	}
	if len(moved) == 0 {
		return
	}
	doubtful := func() []string {
		return completeness.Judge(completeness.Evidence{Topics: moved}).Topics(completeness.Unread,
			completeness.Late, completeness.Stranded)
	}
	_ = s.findCopies(ctx, m, all, moved, time.Time{})                           // whatever stays in doubt gets a second look
	starts, ends, _ := ask.Bounds(ctx, m.Source, logread.LogEnd, doubtful()...) // each partition has its own error
	eachPartition(moved, func(topic string, n int32, p *completeness.Partition) {
		start := starts.Of(topic, n)
		end := ends.Of(topic, n)
		p.Read = start.Err == nil && end.Err == nil
		p.Start = start.Offset
		p.End = end.Offset
	})
	// The way back may have begun since the first look, and a log then grows by this cluster's own records.
	if left := doubtful(); len(left) > 0 && s.findCopies(ctx, m, all, moved, time.Now()) != nil {
		eachPartition(moved, func(topic string, _ int32, p *completeness.Partition) {
			_, doubted := slices.BinarySearch(left, topic)
			p.Read = p.Read && !doubted
		})
	}
}

func eachPartition(topics []completeness.Topic, f func(topic string, n int32, p *completeness.Partition)) {
	for _, t := range topics {
		for n := range t.Partitions {
			f(t.Name, int32(n), &t.Partitions[n])
		}
	}
}

// findCopies notes how much this cluster has of each partition, by both ledgers. The error is that of the source's.
func (s *leader) findCopies(
	ctx context.Context,
	m *switchover.Mirror,
	all kadm.TopicDetails,
	topics []completeness.Topic,
	since time.Time,
) error {
	echoed, err := s.Copier().EchoedUpTo(ctx, m.Mirror, since)
	eachPartition(topics, func(topic string, n int32, p *completeness.Partition) {
		if here := s.View.Partition(topic, n); here != nil && here.Record != nil && copies(here.Record, all[topic]) {
			p.Copy = completeness.Copy{Exists: true, End: s.kept(here)}
		}
		if err != nil {
			return
		}
		if end, _ := echoed(topic, n); end > 0 {
			p.Echo = end == math.MaxInt64
			p.Copy = completeness.Copy{Exists: true, End: max(p.Copy.End, end)}
		}
	})
	return err
}

// kept returns the first offset of the source that a partition has neither copied nor appended as a late record. One that is still
// being copied will get them all.
func (s *leader) kept(p *ledger.Partition) int64 {
	switch {
	case p.Flows() && s.View.Role(p).Follows():
		return math.MaxInt64
	case !latenote.Stopped(p.Record):
		return p.Position()
	}
	appended, _ := latenote.AppendedOf(s.View, p.Record) // without the note, more records count as missing
	return max(latenote.SeenOf(s.View, p.Record).From, appended.Next)
}

// copies reports whether a record is about a topic of the source, and not about an earlier one of its name. Kafka has no ids before 2.8.
func copies(r *ledger.PartitionState, t kadm.TopicDetail) bool {
	id := ledger.ID(t.ID)
	return id.IsZero() || r.SourceTopicID.IsZero() || id == r.SourceTopicID
}
