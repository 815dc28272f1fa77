package regroup

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
)

// Commit commits offsets in a cluster as they are. The groups must have no members there. One that is refused holds up no other.
func Commit(ctx context.Context, cl *kgo.Client, groups Offsets) error {
	adm := kadm.NewClient(cl)
	var all errgroup.Group
	all.SetLimit(groupsAtOnce)
	for name, offsets := range groups {
		var plain kadm.Offsets // without the topics' ids, which differ between the clusters
		offsets.Each(func(o kadm.Offset) {
			plain.Add(kadm.Offset{Topic: o.Topic, Partition: o.Partition, At: o.At, LeaderEpoch: o.LeaderEpoch, Metadata: o.Metadata})
		})
		if len(plain) == 0 {
			continue
		}
		all.Go(func() error {
			if err := adm.CommitAllOffsets(ctx, name, plain); err != nil {
				return fmt.Errorf("commit the offsets of group %.255q: %w", name, err)
			}
			return nil
		})
	}
	return all.Wait()
}

// CommitFitted is Commit for a cluster whose own offsets they are. It lowers those that lie beyond its logs.
func CommitFitted(ctx context.Context, cl *kgo.Client, groups Offsets) error {
	topics := kadm.TopicsSet{}
	for _, offsets := range groups {
		topics.Merge(offsets.TopicsSet())
	}
	if len(topics) == 0 {
		return nil
	}
	ends, unknown := ask.Offsets(ctx, cl, logread.HighWatermark, topics.Topics()...)
	fitted := Offsets{}
	for name, offsets := range groups {
		fitted[name] = fit(offsets, ends)
	}
	if err := Commit(ctx, cl, fitted); err != nil || unknown == nil {
		return err
	}
	return fmt.Errorf("read the ends of the groups' topics: %w", unknown)
}
