package groupmove

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/groups/groupdelete"
	"github.com/lockstep-kafka/lockstep/internal/groups/sharereset"
	"github.com/lockstep-kafka/lockstep/internal/kafka/translate"
)

// ShareGroups returns the sorted names of the selected share groups in a ListGroups result.
func ShareGroups(listed kadm.ListedGroups, group func(string) bool) []string {
	return slices.DeleteFunc(listed.Groups(), func(name string) bool { return kindOf(listed[name]) != Share || !group(name) })
}

// noLag is a flag that ShareStarts puts into the otherwise unused Metadata field of a share group's start offset. It means that the group
// has consumed the whole partition. The start offset alone doesn't show that, because the broker's stored value can be too low.
const noLag = "no lag"

// ShareStarts returns share groups' start offsets in the selected topics, and an error for each group that can't be read. A start offset is
// -1 until the group has acknowledged a record in the partition. If a group has consumed the whole partition, ShareStarts flags that by
// setting the offset's Metadata field to noLag.
func ShareStarts(ctx context.Context, cl *kgo.Client, groups []string, topic func(string) bool) (Offsets, map[string]error) {
	out := Offsets{}
	failed := map[string]error{}
	for names := range slices.Chunk(groups, groupsPerFetch) {
		req := kmsg.NewPtrDescribeShareGroupOffsetsRequest()
		for _, name := range names {
			req.Groups = append(req.Groups, kmsg.DescribeShareGroupOffsetsRequestGroup{GroupID: name})
			failed[name] = kerr.CoordinatorNotAvailable
		}
		resp, err := req.RequestWith(ctx, cl)
		if err != nil {
			for _, name := range names {
				failed[name] = err
			}
			continue
		}
		for _, g := range resp.Groups {
			var starts kadm.Offsets
			code := g.ErrorCode
			for _, t := range g.Topics {
				for i := 0; topic(t.Topic) && i < len(t.Partitions); i++ {
					p := t.Partitions[i]
					start := kadm.Offset{Topic: t.Topic, Partition: p.Partition, At: p.StartOffset, LeaderEpoch: -1}
					code = cmp.Or(code, p.ErrorCode)
					if p.StartOffset >= 0 && p.Lag == 0 {
						start.Metadata = noLag
					}
					starts.Add(start)
				}
			}
			failed[g.GroupID] = kerr.ErrorForCode(code)
			if code == 0 && len(starts) > 0 {
				out[g.GroupID] = starts
			}
		}
	}
	maps.DeleteFunc(failed, func(_ string, err error) bool { return err == nil || errors.Is(err, kerr.GroupIDNotFound) })
	return out, failed
}

// LogLookup is a function that returns a mirrored partition's mapping between the broker's offsets and the offsets that clients see. It
// returns nil for a partition that is not mirrored. The mapping is needed to translate share groups' start offsets.
type LogLookup func(topic string, partition int32) *epoch.Log

// Translate converts share groups' start offsets from the numbering of the brokers that cl reaches into the offsets that clients see.
func (o Offsets) Translate(ctx context.Context, cl *kgo.Client, logs LogLookup) error {
	seen, err := o.translated(ctx, cl, logs, translate.Partition.FromBrokers)
	maps.Copy(o, seen)
	return err
}

// translated returns a copy of o in which the start offsets of mirrored partitions are converted. The parameter by is the conversion
// function. A start offset that can't be converted is missing from the result.
func (o Offsets) translated(
	ctx context.Context,
	cl *kgo.Client,
	logs LogLookup,
	by func(translate.Partition, context.Context, int64) (int64, error),
) (Offsets, error) {
	var all errgroup.Group
	var mu sync.Mutex
	all.SetLimit(groupsAtOnce)
	out := Offsets{}
	for name, starts := range o {
		starts.Each(func(s kadm.Offset) {
			all.Go(func() (err error) {
				if l := logs(s.Topic, s.Partition); s.At >= 0 && l != nil && len(l.Spans) > 0 {
					s.At, err = by(translate.Partition{Client: cl, Topic: s.Topic, Partition: s.Partition, Log: l}, ctx, s.At)
					if err != nil {
						return groupError(name, err)
					}
				}
				mu.Lock()
				defer mu.Unlock()
				own := out[name]
				own.Add(s)
				out[name] = own
				return nil
			})
		})
	}
	err := all.Wait()
	return out, err
}

func listShareStarts(ctx context.Context, cl *kgo.Client, group, topic func(string) bool) (Offsets, error) {
	listed, err := kadm.NewClient(cl).ListGroups(ctx)
	starts, failed := ShareStarts(ctx, cl, ShareGroups(listed, group), topic)
	for name, failure := range failed {
		err = cmp.Or(err, groupError(name, failure))
	}
	if err != nil {
		return nil, fmt.Errorf("read the share groups' offsets: %w", err)
	}
	return starts, nil
}

// copySharesBack does the part of [CopyBack] that concerns share groups.
func copySharesBack(ctx context.Context, f Failback) (Offsets, error) {
	ours, theirs, err := f.readBoth(ctx, listShareStarts)
	if err == nil {
		err = ours.Translate(ctx, f.From, f.Logs)
	}
	if err != nil {
		return nil, err
	}
	for _, starts := range ours {
		starts.Each(func(o kadm.Offset) {
			if o.Metadata == noLag {
				// clampToEnds lowers this placeholder to the log's end.
				starts.AddOffset(o.Topic, o.Partition, epoch.MaxVirtualOffset, -1)
			}
		})
	}
	gone := f.plan(ours, theirs)
	for name, starts := range ours {
		beginAtEnd(ctx, f.From, name, starts, theirs[name])
	}
	err = clampAndCommit(ctx, f.To, ours, commitStarts)
	for name, partitions := range gone {
		err = cmp.Or(err, groupError(name, deleteShares(ctx, f, name, partitions.Topics())))
	}
	return ours, err
}

// beginAtEnd handles a share group that is configured to begin at the log's end. In each partition where neither cluster has a start offset
// for the group, beginAtEnd sets the start offset to the log's end. Without a start offset, the group would skip the records that are
// written before its first fetch.
//
// starts holds the start offsets on the cluster that the group leaves, and other holds those on the cluster that it moves to. A negative
// offset means that the group has no start offset.
func beginAtEnd(ctx context.Context, cl *kgo.Client, group string, starts, other kadm.Offsets) {
	var configRead, atEnd bool
	starts.Each(func(o kadm.Offset) {
		had, ok := other.Lookup(o.Topic, o.Partition)
		otherHasStart := ok && had.At >= 0
		if o.At >= 0 || otherHasStart {
			return // The group has a start offset on one of the clusters, and the log's end would skip its unread records.
		}
		if !configRead {
			// After an error, no start offset is set. The config on the cluster to which the group moves then decides where the group
			// begins.
			atEnd, _ = sharereset.AtEnd(ctx, cl, group)
		}
		configRead = true
		if atEnd {
			// clampToEnds lowers this placeholder to the log's end.
			starts.AddOffset(o.Topic, o.Partition, epoch.MaxVirtualOffset, -1)
		}
	})
	starts.KeepFunc(func(o kadm.Offset) bool { return o.At >= 0 })
}

// deleteShares deletes a share group's start offsets of some topics on the cluster to which the group returns (f.To). It first checks each
// topic on the cluster that the group leaves (f.From). The topic must exist there, and the group must have no start offset in it.
func deleteShares(ctx context.Context, f Failback, group string, topics []string) error {
	topics, err := existingTopics(ctx, f.From, topics)
	left, failed := ShareStarts(ctx, f.From, []string{group}, func(string) bool { return true })
	topics = slices.DeleteFunc(topics, func(t string) bool { return len(left[group][t]) > 0 })
	err = cmp.Or(err, failed[group])
	if err != nil || len(topics) == 0 {
		return err
	}
	return groupdelete.ShareOffsets(ctx, f.To, group, topics, len(left) == 0)
}
