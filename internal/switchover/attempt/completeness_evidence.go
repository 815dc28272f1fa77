package attempt

import (
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/repair/latenote"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completeness"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/internal/topics/systopic"
)

// This file classifies all topics of a mirror's source for package completeness. It also gathers the evidence about the topics that an
// earlier switch has moved.

// mirrorGates runs a mirror's gates. The topics that this switch will move are checked for missing records only later, in the state FENCED.
func (s *switchLeader) mirrorGates(ctx context.Context, m *switchover.Mirror) []switchover.Gate {
	c := m.Clusters
	c.CheckOtherTopics = func(ctx context.Context, all kadm.TopicDetails) completeness.Result {
		topics := s.classifyTopics(m, all)
		s.readMoved(ctx, m, all, topics)
		unlisted := s.unlistedForCheck(ctx, m, all)
		topics = append(deferTopics(topics, completeness.Moves), s.classifyUnlisted(m, unlisted, all)...)
		return completeness.Judge(completeness.Evidence{Listed: true, MayHideTopics: !unlisted.exhaustive, Topics: topics})
	}
	if m.Periodic {
		return m.Gates(ctx, c)
	}

	// A switch may follow this check, and will need to know whether retention has deleted records from the copies. Compare the clusters' log
	// starts now, while no client has to wait.
	var comparing sync.WaitGroup
	comparing.Go(func() { s.Copier().CompareRetention(ctx, m.Mirror) })
	gates := m.Gates(ctx, c)
	comparing.Wait()
	compared := s.Copier().Oldest(m.Mirror)
	begunMeanwhile := slices.ContainsFunc(s.Partitions(m.Mirror), func(p *ledger.Partition) bool {
		_, known := compared[keyOf(p)]
		return !known && p.Record.State == epoch.StateMirroring
	})
	if begunMeanwhile {
		s.Copier().CompareRetention(ctx, m.Mirror)
	}
	return gates
}

// deferTopics excludes one class of topics from a check for missing records, because another step of the switch checks that class. The
// second parameter selects the class. deferTopics relabels these topics as completeness.MovesLater.
func deferTopics(topics []completeness.Topic, from completeness.Disposition) []completeness.Topic {
	for i := range topics {
		if topics[i].Disposition == from {
			topics[i].Disposition = completeness.MovesLater
		}
	}
	return topics
}

// classifyTopics determines what a switch of the mirror m does with each topic of the source: for example, whether the topic moves now, has
// moved earlier, or is not mirrored.
func (s *switchLeader) classifyTopics(m *switchover.Mirror, all kadm.TopicDetails) []completeness.Topic {
	moves := s.MovedTopics(m)
	siblings := s.Siblings(m.Mirror)
	classify := func(t kadm.TopicDetail) completeness.Disposition {
		switch {
		case ledger.IsDrillTopic(t.Topic):
			return completeness.Unwanted
		case moves(t.Topic, t.IsInternal):
			return completeness.Moves
		}
		switch of := s.siblingOfTopic(siblings, t); {
		case of == "" && systopic.Is(t.Topic, t.IsInternal):
			return completeness.Unwanted
		case of == "":
			return completeness.Unselected
		case s.EffectiveState(of).Side != s.Cluster.Side():
			return completeness.MovesLater
		}
		if deletedByClients(deletenote.Of(s.View, t.Topic), t) {
			return completeness.Unwanted
		}
		return completeness.Moved
	}
	topics := make([]completeness.Topic, 0, len(all))
	for name, t := range all {
		topics = append(topics, completeness.Topic{Name: name, Disposition: classify(t)})
	}
	return topics
}

// deletedByClients reports whether clients have deleted a topic on the destination, while the source still has its original, t. A switch
// must not report such a topic as missing. f is the ledger's entry about the deletion, or nil. Without topic ids the result is false,
// because t may be a later topic of the same name.
func deletedByClients(f *deletenote.Deletion, t kadm.TopicDetail) bool {
	id := ledger.ID(t.ID)
	clientsDeleted := f.CopyGone() && f.Cause == deletenote.Retired
	return clientsDeleted && !id.IsZero() && f.SourceID == id
}

// siblingOfTopic returns the mirror or wave in siblings that the topic t belongs to, or "".
func (s *switchLeader) siblingOfTopic(siblings []string, t kadm.TopicDetail) string {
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

// readMoved gathers evidence about the topics that an earlier switch has moved: how far each partition was copied, and where the source's
// log begins and ends. It stores the evidence in the elements of the last parameter. A topic that is being mirrored back into the source
// can't lack records on the destination, so its offsets are not read.
func (s *switchLeader) readMoved(ctx context.Context, m *switchover.Mirror, all kadm.TopicDetails, topics []completeness.Topic) {
	var moved []completeness.Topic // the elements share their Partitions slices with the elements of topics
	for i := range topics {
		if t := &topics[i]; t.Disposition == completeness.Moved {
			t.Partitions = make([]completeness.Partition, len(all[t.Name].Partitions))
			moved = append(moved, *t)
		}
	}
	if len(moved) == 0 {
		return
	}
	doubtful := func() []string {
		return completeness.Judge(completeness.Evidence{Topics: moved}).Topics(completeness.Unread,
			completeness.MovedThenWritten, completeness.MovedUncopied)
	}
	_ = s.findCopies(ctx, m, all, moved, time.Time{})                           // topics that remain in doubt are checked again below
	starts, ends, _ := ask.Bounds(ctx, m.Source, logread.LogEnd, doubtful()...) // each partition has its own error
	eachPartition(moved, func(topic string, n int32, p *completeness.Partition) {
		start := starts.Of(topic, n)
		end := ends.Of(topic, n)
		p.Read = start.Err == nil && end.Err == nil
		p.Start = start.Offset
		p.End = end.Offset
	})
	// A failback may have begun since the first call of findCopies, and copied the destination's records into the source. These records
	// would look as if the destination lacked them. So read the ledgers again.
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

// findCopies stores in topics how much of each partition this cluster has, according to both clusters' ledgers. It returns an error if the
// source's ledger can't be read.
func (s *switchLeader) findCopies(
	ctx context.Context,
	m *switchover.Mirror,
	all kadm.TopicDetails,
	topics []completeness.Topic,
	since time.Time,
) error {
	mirroredBack, err := s.Copier().EchoedUpTo(ctx, m.Mirror, since)
	eachPartition(topics, func(topic string, n int32, p *completeness.Partition) {
		if here := s.View.Partition(topic, n); here != nil && here.Record != nil && isCopyOf(here.Record, all[topic]) {
			p.Copy = completeness.Copy{Exists: true, End: s.firstMissingOffset(here)}
		}
		if err != nil {
			return
		}
		if end, _ := mirroredBack(topic, n); end > 0 {
			p.IsReverseCopy = end == math.MaxInt64
			p.Copy = completeness.Copy{Exists: true, End: max(p.Copy.End, end)}
		}
	})
	return err
}

// firstMissingOffset returns the first offset of the source's partition that the destination lacks. Diverged records count as present if
// the operator has appended them to the destination, with `lockstep late append`. If the partition is still being copied, it will get all
// records, and the result is math.MaxInt64.
func (s *switchLeader) firstMissingOffset(p *ledger.Partition) int64 {
	switch {
	case p.Flows() && s.View.Role(p).Follows():
		return math.MaxInt64
	case !latenote.Stopped(p.Record):
		return p.Position()
	}
	appended, _ := latenote.AppendedOf(s.View, p.Record) // Ignoring the error is safe: the appended records then count as missing.
	return max(latenote.SeenOf(s.View, p.Record).From, appended.Next)
}

// isCopyOf reports whether the partition state r belongs to a copy of the source's topic t, and not of an earlier topic with the same name.
// If a topic id is missing, as before Kafka 2.8, the result is true.
func isCopyOf(r *ledger.PartitionState, t kadm.TopicDetail) bool {
	id := ledger.ID(t.ID)
	return id.IsZero() || r.SourceTopicID.IsZero() || id == r.SourceTopicID
}
