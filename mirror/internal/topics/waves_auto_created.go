package topics

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
)

// With waves, some clients use one cluster and some the other. Suppose that a consumer on cluster A requests the metadata of a topic that
// doesn't exist yet. A's brokers auto-create an empty topic with their default configs. Later, a producer creates the real topic on cluster
// B. The empty topic on A must not influence how the real topic is mirrored.

// isAutoCreated reports whether this cluster's brokers created a topic only because a consumer requested its metadata. The fronts refuse
// writes to such a topic while the source has a topic with the same name.
func (s *Syncer) isAutoCreated(view *ledger.View, topic string) bool {
	return wavenote.UnwrittenNote.Find(view, topic) != nil && !view.HasTopic(topic) && !view.ClientLocation(s.o.Name).OnThisCluster
}

// neverWritten reports whether every partition of a topic has the end offset 0.
func neverWritten(ctx context.Context, cl *kgo.Client, t *kadm.TopicDetail) (bool, error) {
	ends, _ := ask.Offsets(ctx, cl, logread.HighWatermark, t.Topic) // each partition has its own error
	for p := range t.Partitions {
		if end := ends.Of(t.Topic, p); end.Err != nil || end.Offset != 0 {
			return false, end.Err
		}
	}
	return true, nil
}

// refuseAutoCreated refuses to mirror a topic that the source's brokers created only because a consumer requested its metadata. With waves,
// the topic's producers may already have moved to this cluster. Mirroring would make the topic read-only here, so they could not write to
// it. refuseAutoCreated returns nil if the topic may be mirrored.
func (s *Syncer) refuseAutoCreated(ctx context.Context, t *Topic) error {
	name := t.Source.Topic
	theirs, _ := s.sourceLedger.Followed()
	switch view := s.local.View; {
	case theirs == nil:
		return nil // The source's ledger is not being read, and only that ledger can show that a topic was auto-created.
	case view.HasTopic(name):
		return nil // This cluster's ledger already has the topic, so the direction of mirroring is already decided.
	case !view.ClientLocation(s.o.Name).OnThisCluster:
		return nil // This mirror's clients are on the source, so a read-only copy on this cluster doesn't block their writes.
	case len(wavenote.WaveNote.All(theirs)) == 0:
		return nil // Without waves, all clients are on one cluster.
	}

	now, err := s.sourceLedger.Sync(ctx, theirs, time.Now())
	if err != nil || wavenote.UnwrittenNote.Find(now, name) == nil {
		return err
	}
	empty, err := neverWritten(ctx, s.o.Client, &t.Source)
	if empty {
		return refuse(fault.Loop, "a client has only named it there, and it will live where it is first written")
	}
	if wave := wavenote.Adopted(now.View())[name]; wave != "" && wave != s.o.Name {
		// The topic has just been assigned to another wave. This mirror's topic filter has not been updated yet, and so still selects the
		// topic.
		return refuse(fault.Loop, "wave %s has just adopted it", wave)
	}
	return err
}

// deleteAutoCreated deletes an auto-created destination topic that doesn't match the source's topic, unless it has ever had a record. It
// returns ErrPending after a deletion. Otherwise it returns misfit, the error that describes the mismatch.
func (s *Syncer) deleteAutoCreated(ctx context.Context, now ledger.SyncedView, have *kadm.TopicDetail, misfit error) error {
	if !s.isAutoCreated(now.View(), have.Topic) || ledger.ID(have.ID).IsZero() {
		return misfit
	}
	if empty, _ := neverWritten(ctx, s.local.Client, have); !empty { // after an error, the next sync retries
		return misfit
	}
	if err := s.local.deleteByID(ctx, have.Topic, ledger.ID(have.ID)); err != nil {
		return fmt.Errorf("%w; it is empty, but %w", misfit, err)
	}
	s.log.Info("an empty topic that the brokers had created on demand is deleted, because the source's has fewer partitions",
		"topic", have.Topic)
	s.local.Instance.RefreshDestination()
	return ErrPending
}
