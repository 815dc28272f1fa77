package mirror

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// holdRecreated fails a topic that the source has deleted and created again.
// The new topic's further partitions would show readers a mixture of two topics,
// and its retention could delete what is left of the old one, so neither follows.
// The old partitions stay planned, so that each records its failure in the ledger.
func (s *source) holdRecreated(ctx context.Context, t *topicSync, have *kadm.TopicDetail) error {
	name := t.source.Topic
	old, evidence, err := s.recreated(ctx, t.source)
	if evidence == "" && err == nil {
		return nil
	}
	planned := kadm.PartitionDetails{}
	for p := range old {
		planned[p] = t.source.Partitions[p]
	}
	t.source.Partitions = planned
	if err != nil {
		return err
	}
	if t.dest == nil {
		if t.dest, err = s.admin.destinationOnly(ctx, have); err != nil {
			return err
		}
	}
	return topicFailed(reasonRecreated, "topic %s %s. Its new partitions and configs are not mirrored. "+
		"`lockstep stop --topic %s` keeps the old records; after that, `lockstep start --topic %s --discard-local` replaces them with the new topic's",
		name, evidence, name, name)
}

// recreated returns the evidence that the source's topic is not the mirrored one,
// or "", and the number of partitions that the mirrored topic had.
func (s *source) recreated(ctx context.Context, now kadm.TopicDetail) (partitions int32, evidence string, err error) {
	id := ledger.ID(now.ID)
	var active []*ledger.Partition
	var recorded int32
	s.m.opts.View.EachOf(now.Topic, func(e *ledger.Partition) {
		recorded = max(recorded, e.Partition+1)
		if bound(e) {
			active = append(active, e)
		}
	})
	if !id.IsZero() {
		for _, e := range active {
			if was := e.Record.SourceTopicID; !was.IsZero() && was != id {
				partitions = max(partitions, e.Partition+1)
				evidence = fmt.Sprintf("was deleted and created again on the source (its id is %s, and %s was mirrored)", id, was)
			}
		}
		return partitions, evidence, nil
	}
	if len(active) == 0 || len(now.Partitions) <= int(recorded) {
		return recorded, "", nil
	}
	// Kafka before 2.8 has no topic ids. Before partitions are added, the old ones
	// must therefore show that they still continue what was mirrored.
	mirrored := map[int32]int64{} // noted before the source is asked, because they grow
	for _, e := range active {
		mirrored[e.Partition] = mirroredEnd(e)
	}
	ends, err := s.admin.src.ListEndOffsets(ctx, now.Topic)
	if err == nil {
		err = ends.Error()
	}
	if err != nil {
		return recorded, "", fmt.Errorf("list end offsets of topic %s on the source: %w", now.Topic, err)
	}
	for _, e := range active {
		end, ok := ends.Lookup(now.Topic, e.Partition)
		if e.Record.State == epoch.StateFailed || ok && end.Offset < mirrored[e.Partition] {
			return recorded, fmt.Sprintf("may have been deleted and created again on the source (it has more partitions, and partition %d has failed or ends below what was mirrored)", e.Partition), nil
		}
	}
	return recorded, "", nil
}

// failIfRecreated fails the partition, and reports true, if the source's topic is
// not the mirrored one. New metadata only fails a partition that is copying at that
// moment. One that is resumed, recovered or restarted must check before it fetches,
// or it would append the new topic's records to the old ones. The caller holds mu.
func (p *pipeline) failIfRecreated() bool {
	mirrored := p.mirroredID()
	if p.src.id.IsZero() || p.src.id == mirrored {
		return false
	}
	p.setTodoErr(failForGood(reasonRecreated, "the source topic was deleted and created again (its id is %s, and %s was mirrored): `lockstep stop --topic %s` keeps the old records", p.src.id, mirrored, p.topic))
	return true
}
