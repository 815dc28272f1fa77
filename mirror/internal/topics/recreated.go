package topics

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
)

var errReplaced = errors.New("deleted and created again on the source")

// hold fails a topic whose name the source has given to another one, or may have. The new topic's further partitions
// would show readers a mixture of two topics, and its retention could delete what is left of the old one, so neither
// follows. The old partitions stay planned, so that each records its failure in the ledger.
func (s *Syncer) hold(ctx context.Context, t *Topic, l life, have *kadm.TopicDetail, sure bool) (err error) {
	t.onlyRecorded(l)
	if t.Dest == nil {
		t.Dest, err = s.destinationOnly(ctx, have)
		if err != nil {
			return err
		}
	}
	if sure {
		return refuse(fault.Recreated, "topic %s was %w, and the new one is not mirrored. %s", l.Topic, errReplaced, Choices(l.Topic))
	}
	return refuse(fault.Recreated,
		"topic %s may have been deleted and created again on the source, so its new partitions and configs are not mirrored. "+
			"%s keeps the old records; after that, %s follows the source's present topic",
		l.Topic, problem.Run("failover --topic", l.Topic), problem.Run("failback --topic", l.Topic, "--discard-local"))
}

// Choices names what an operator can do with the copy of a topic that the source has deleted.
func Choices(topic string) string {
	return problem.Say("%s keeps the old records; %s drops them, and mirrors a new topic of that name",
		problem.Run("failover --topic", topic), problem.Run("delete --topic", topic)).Words
}

// onlyRecorded limits the source's partitions to those that the ledger has.
func (t *Topic) onlyRecorded(l life) {
	planned := kadm.PartitionDetails{}
	for p := range l.Partitions {
		planned[p] = t.Source.Partitions[p]
	}
	t.Source.Partitions = planned
}

// continues reports whether a source topic without an id still continues what was mirrored. Kafka before 2.8 has no
// topic ids, so that must be shown before partitions are added.
func (s *Syncer) continues(ctx context.Context, topic string) (bool, error) {
	var active []*ledger.Partition
	mirrored := map[int32]int64{} // noted before the source is asked, because they grow
	s.local.View.EachOf(topic, func(e *ledger.Partition) {
		if Bound(e) {
			active = append(active, e)
			mirrored[e.Partition] = MirroredEnd(e)
		}
	})
	if len(active) == 0 {
		return true, nil
	}
	ends, err := ask.Offsets(ctx, s.o.Client, logread.HighWatermark, topic)
	if err != nil {
		return false, fmt.Errorf("list end offsets of topic %s on the source: %w", topic, err)
	}
	mayBeReplaced := func(e *ledger.Partition) bool {
		end := ends.Of(topic, e.Partition)
		if e.Record.State == epoch.StateFailed {
			return true // The partition may have failed because the source has another log now.
		}
		// A log that ends below what was mirrored from it can't continue the copy.
		return end.Err == nil && end.Offset < mirrored[e.Partition]
	}
	return !slices.ContainsFunc(active, mayBeReplaced), nil
}
