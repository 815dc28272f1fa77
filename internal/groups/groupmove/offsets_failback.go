package groupmove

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
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupdelete"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// groupsPerFetch is the most groups whose offsets one request fetches. It limits the size of the response.
const groupsPerFetch = 500

// Offsets maps the names of Kafka groups to their committed offsets on one cluster. It is the form in which offsets are read, compared and
// copied to another cluster.
type Offsets map[string]kadm.Offsets

// Committed returns the offsets that the selected groups have committed for the selected topics. It skips share groups, which commit
// nothing. If it returns an error, it also returns the groups that it could read.
func Committed(ctx context.Context, cl *kgo.Client, group, topic func(string) bool) (Offsets, error) {
	adm := kadm.NewClient(cl)
	listed, err := adm.ListGroups(ctx)
	maps.DeleteFunc(listed, func(name string, g kadm.ListedGroup) bool { return kindOf(g) == Share || !group(name) })
	out := Offsets{}
	for names := range slices.Chunk(listed.Groups(), groupsPerFetch) {
		for name, r := range adm.FetchManyOffsets(ctx, names...) {
			maps.DeleteFunc(r.Fetched, func(t string, _ map[int32]kadm.OffsetResponse) bool { return !topic(t) })
			err = cmp.Or(err, groupError(name, cmp.Or(r.Err, r.Fetched.Error())))
			r.Fetched.KeepFunc(func(o kadm.OffsetResponse) bool { return o.Err == nil && o.At >= 0 })
			if len(r.Fetched) > 0 {
				out[name] = r.Fetched.Offsets()
			}
		}
	}
	if err != nil {
		return out, fmt.Errorf("read the groups' offsets: %w", err)
	}
	return out, nil
}

// Failback holds the parameters for copying consumer groups' offsets back to the cluster that the groups used before a failover. From is
// the cluster that the groups leave, and To is the cluster to which they return. The caller must ensure two things: the clusters' logs
// agree at every offset that both contain, and the groups have no members on the cluster To.
type Failback struct {
	From, To     *kgo.Client
	Group, Topic func(string) bool
	// Logs returns the offset mappings of From's mirrored partitions. They are needed because From's brokers store share groups' start
	// offsets in their own numbering, which differs from the offsets that clients see.
	Logs LogLookup
	// AtFailover returns a group's committed offset at the time of the failover. It returns -1 unless that offset is known to have been the
	// same on both clusters.
	AtFailover func(group, topic string, partition int32) int64
}

// CopyBack copies the groups' offsets from the cluster f.From to the cluster f.To, and returns the offsets that it has committed. If one
// group's commit is refused, the other groups are still copied.
//
// If a group's offset on f.To is unchanged since the failover, CopyBack applies any change that has happened on f.From, even a rewind or a
// deletion. If the offset on f.To has changed, the group may have gone on reading there. CopyBack then keeps the higher of the two
// clusters' offsets.
func CopyBack(ctx context.Context, f Failback) (Offsets, error) {
	fromOffsets, toOffsets, err := f.readBoth(ctx, Committed)
	if err != nil {
		return nil, err
	}
	gone := f.plan(fromOffsets, toOffsets)
	err = clampAndCommit(ctx, f.To, fromOffsets, commitOffsets)
	err = errors.Join(err, deleteAll(ctx, f.From, f.To, gone, commitOffsets))
	starts, failed := copySharesBack(ctx, f)
	maps.Copy(fromOffsets, starts)
	return fromOffsets, errors.Join(err, failed)
}

func (f Failback) readBoth(
	ctx context.Context,
	of func(context.Context, *kgo.Client, func(string) bool, func(string) bool) (Offsets, error),
) (fromOffsets, toOffsets Offsets, _ error) {
	var read errgroup.Group
	read.Go(func() (err error) {
		fromOffsets, err = of(ctx, f.From, f.Group, f.Topic)
		return err
	})
	read.Go(func() (err error) {
		toOffsets, err = of(ctx, f.To, f.Group, f.Topic)
		return err
	})
	err := read.Wait()
	return fromOffsets, toOffsets, err
}

// plan reduces fromOffsets to the offsets that must be committed in To, and returns the offsets that must be deleted in To. From is the
// cluster that the groups leave, and To is the cluster to which they return. An offset in To is untouched if it has not changed since the
// failover.
func (f Failback) plan(fromOffsets, toOffsets Offsets) map[string]kadm.TopicsSet {
	untouched := func(name string, o kadm.Offset) bool { return o.At == f.AtFailover(name, o.Topic, o.Partition) }
	gone := toOffsets.notIn(fromOffsets, func(name string, o kadm.Offset) bool { return o.At >= 0 && untouched(name, o) })
	for name, offsets := range fromOffsets {
		offsets.KeepFunc(func(o kadm.Offset) bool {
			inTo, ok := toOffsets[name].Lookup(o.Topic, o.Partition)
			switch {
			case !ok || inTo.At < 0:
				return true // The offset is committed, because To has none.
			case inTo.At < o.At:
				return true // The offset is committed, because the group has read further in From.
			}
			// If To has a higher offset that is unchanged since the failover, the group was rewound in From, and must be rewound in To as
			// well. But if the offset in To has changed, the group has gone on reading in To. A rewind would then make the group read
			// records twice.
			return inTo.At > o.At && untouched(name, inTo)
		})
	}
	return gone
}

// notIn returns, by group, the partitions that have an offset in o but not in others. It considers only the offsets for which counts
// returns true.
func (o Offsets) notIn(others Offsets, counts func(group string, o kadm.Offset) bool) map[string]kadm.TopicsSet {
	lacking := map[string]kadm.TopicsSet{}
	for name, offsets := range o {
		offsets.Each(func(x kadm.Offset) {
			if _, has := others[name].Lookup(x.Topic, x.Partition); !has && counts(name, x) {
				partitions := lacking[name]
				partitions.Add(x.Topic, x.Partition)
				lacking[name] = partitions
			}
		})
	}
	return lacking
}

// clampAndCommit lowers offsets that lie beyond the ends of a cluster's logs, and then commits all the offsets on that cluster.
func clampAndCommit(ctx context.Context, cl *kgo.Client, groups Offsets, commit commitFunc) error {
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
		fitted[name] = clampToEnds(offsets, ends)
	}
	if err := commitGroups(ctx, cl, fitted, commit); err != nil || unknown == nil {
		return err
	}
	return fmt.Errorf("read the ends of the groups' topics: %w", unknown)
}

// commitGroups commits the groups' offsets without adjusting them. If one group's commit is refused, the other groups are still committed.
func commitGroups(ctx context.Context, cl *kgo.Client, groups Offsets, commit commitFunc) error {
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
			if err := commit(ctx, kadm.NewClient(cl), name, plain); err != nil {
				return fmt.Errorf("commit the offsets of group %s: %w", problem.Name(name, 255), err)
			}
			return nil
		})
	}
	return all.Wait()
}

// deleteAll repeats on the cluster "to" the deletions of group offsets that have happened on the cluster "from". For each group, gone holds
// the partitions whose offsets "from" no longer lists.
//
// A cluster also lists no offsets for a topic that was deleted, or that Lockstep has no right to describe. The offsets of such a topic must
// stay. So deleteAll first checks that "from" still has each topic.
func deleteAll(ctx context.Context, from, to *kgo.Client, gone map[string]kadm.TopicsSet, commit commitFunc) error {
	adm := kadm.NewClient(from)
	var all errgroup.Group
	all.SetLimit(groupsAtOnce)
	for name, partitions := range gone {
		all.Go(func() error {
			topics, err := existingTopics(ctx, from, partitions.Topics())
			if err != nil {
				return groupError(name, err)
			}
			// The group is fetched by name, because ListGroups silently omits groups that the user may not describe.
			left, err := adm.FetchOffsets(ctx, name)
			if err != nil && !errors.Is(err, kerr.GroupIDNotFound) {
				return groupError(name, err)
			}
			maps.DeleteFunc(partitions, func(t string, _ map[int32]struct{}) bool { return !slices.Contains(topics, t) })
			if len(partitions) == 0 {
				return nil
			}
			return groupError(name, groupdelete.Offsets(ctx, to, name, partitions, len(left) == 0, func(none kadm.Offsets) error {
				return commit(ctx, kadm.NewClient(to), name, none)
			}))
		})
	}
	return all.Wait()
}

// existingTopics reduces a list of topics to those that exist on a cluster and that the user may describe.
func existingTopics(ctx context.Context, cl *kgo.Client, topics []string) ([]string, error) {
	p, err := ask.Topics(ctx, cl, topics...)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(topics, func(t string) bool { return p.Topic(t).Err != nil }), nil
}

// clampToEnds lowers each offset to at most the end of its partition, and drops the offsets of partitions whose end is unknown. It removes
// the leader epoch from an offset if the offset or the epoch lies beyond the end. A consumer whose committed leader epoch is above the
// partition's would otherwise wait for ever.
func clampToEnds(offsets kadm.Offsets, ends ask.ListedOffsets) (out kadm.Offsets) {
	offsets.Each(func(o kadm.Offset) {
		end := ends.Of(o.Topic, o.Partition)
		if end.Err != nil {
			return
		}
		if o.LeaderEpoch > end.Epoch || o.At > end.Offset {
			o.LeaderEpoch = -1
		}
		o.At = min(o.At, end.Offset)
		out.Add(o)
	})
	return out
}
