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

// freezeRecreated refuses to mirror a topic that the source has deleted and created again. The parameter sure is false if that is only
// suspected.
//
// The new topic's additional partitions are not mirrored, because readers would see a mixture of two topics. The new topic's configs are
// not copied, because the new retention could delete the old topic's remaining records. t, the result for this topic, still lists the old
// partitions, so that the mirror can mark each of them as FAILED in the ledger.
func (s *Syncer) freezeRecreated(ctx context.Context, t *Topic, l topicLedgerState, have *kadm.TopicDetail, sure bool) (err error) {
	t.limitToLedger(l)
	if sure && s.hidesCopy(l) {
		t.Dest = nil // The partitions stay idle until the copy is deleted.
		return refuse(fault.Recreated, "topic %s was %w, and %w", l.Topic, errReplaced, errArchiving)
	}
	if t.Dest == nil {
		t.Dest, err = s.describeDestination(ctx, have)
		if err != nil {
			return err
		}
	}
	if sure {
		return refuse(fault.Recreated, "topic %s was %w, and the new one is not mirrored. %s",
			l.Topic, errReplaced, DeletedTopicAdvice(l.Topic))
	}
	return refuse(fault.Recreated,
		"topic %s may have been deleted and created again on the source, so its new partitions and configs are not mirrored. "+
			"%s keeps the old records; after that, %s follows the source's present topic",
		l.Topic, problem.Run("failover --topic", l.Topic), problem.Run("failback --topic", l.Topic, "--discard-local"))
}

// DeletedTopicAdvice returns a text that tells an operator what can be done with the copy of a topic that the source has deleted.
func DeletedTopicAdvice(topic string) string {
	return problem.Say("%s keeps the old records; %s drops them, and mirrors a new topic of that name",
		problem.Run("failover --topic", topic), problem.Run("delete --topic", topic)).Words
}

// limitToLedger removes from t.Source the partitions that are not in the ledger.
func (t *Topic) limitToLedger(l topicLedgerState) {
	planned := kadm.PartitionDetails{}
	for p := range l.Partitions {
		planned[p] = t.Source.Partitions[p]
	}
	t.Source.Partitions = planned
}

// sourceContinuesCopy reports whether a source topic without an id still appears to be the topic that was mirrored. Kafka before 2.8 has no
// topic ids, so new partitions could also mean a recreated topic. This check must therefore pass before partitions are added to the copy.
func (s *Syncer) sourceContinuesCopy(ctx context.Context, topic string) (bool, error) {
	var active []*ledger.Partition
	// Read how far each partition is mirrored before querying the source's end offsets. In the opposite order, mirroring could pass the
	// queried end in between, and the source's log would look too short.
	mirrored := map[int32]int64{}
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
		// If the source's log ends below the mirrored offset, it can't be the log that was copied.
		return end.Err == nil && end.Offset < mirrored[e.Partition]
	}
	return !slices.ContainsFunc(active, mayBeReplaced), nil
}
