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

// With waves, clients are on both clusters. A consumer may ask for a topic on one of them before its producer creates it on the other. The
// consumer's brokers then create an empty topic with their defaults, which must decide nothing about the copy.

// unwritten reports whether a topic here was made in that way. No front lets a write into it while the source has the name.
func (s *Syncer) unwritten(view *ledger.View, topic string) bool {
	return wavenote.UnwrittenNote.Find(view, topic) != nil && !view.HasTopic(topic) && !view.ClientLocation(s.o.Name).OnThisCluster
}

// neverWritten reports whether each log of a topic ends at 0.
func neverWritten(ctx context.Context, cl *kgo.Client, t *kadm.TopicDetail) (bool, error) {
	ends, _ := ask.Offsets(ctx, cl, logread.HighWatermark, t.Topic) // each partition has its own error
	for p := range t.Partitions {
		if end := ends.Of(t.Topic, p); end.Err != nil || end.Offset != 0 {
			return false, end.Err
		}
	}
	return true, nil
}

// awaitHome refuses to mirror a topic that the source's brokers have created in that way. Its producers may be on this cluster, and could
// not write to a copy. It returns nil if the topic may be mirrored.
func (s *Syncer) awaitHome(ctx context.Context, t *Topic) error {
	name := t.Source.Topic
	theirs, _ := s.theirs.Followed()
	switch view := s.local.View; {
	case theirs == nil:
		return nil // The source's own ledger is not being read, and only that could tell of such a topic.
	case view.HasTopic(name):
		return nil // The ledger here has the topic already, so it is settled in which direction it is mirrored.
	case !view.ClientLocation(s.o.Name).OnThisCluster:
		return nil // This mirror's clients are on the source, so a copy here shuts none of them out.
	case len(wavenote.WaveNote.All(theirs)) == 0:
		return nil // Without waves, all clients are on one cluster.
	}

	now, err := s.theirs.Sync(ctx, theirs, time.Now())
	if err != nil || wavenote.UnwrittenNote.Find(now, name) == nil {
		return err
	}
	empty, err := neverWritten(ctx, s.o.Client, &t.Source)
	if empty {
		return refuse(fault.Loop, "a client has only named it there, and it will live where it is first written")
	}
	if wave := wavenote.Adopted(now.View())[name]; wave != "" && wave != s.o.Name { // this instance's selection is about to say so too
		return refuse(fault.Loop, "wave %s has just adopted it", wave)
	}
	return err
}

// makeWay deletes such a topic, unless it has ever had a record. It returns ErrPending then, and otherwise why the topic doesn't fit.
func (s *Syncer) makeWay(ctx context.Context, now ledger.SyncedView, have *kadm.TopicDetail, misfit error) error {
	if !s.unwritten(now.View(), have.Topic) || ledger.ID(have.ID).IsZero() {
		return misfit
	}
	if empty, _ := neverWritten(ctx, s.local.Client, have); !empty { // the next sync asks again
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
