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

// ShareGroups returns the names of the selected share groups of a listing, in order.
func ShareGroups(listed kadm.ListedGroups, group func(string) bool) []string {
	return slices.DeleteFunc(listed.Groups(), func(name string) bool { return kindOf(listed[name]) != Share || !group(name) })
}

// noLag marks the start of a group that is done with a partition. Its stored start may still lie before its last records.
const noLag = "no lag"

// Starts returns where share groups start in the selected topics, and the error of each group that can't be read. A
// start is -1 while the group has acknowledged nothing in its partition. Its metadata is set if the group has no lag.
func Starts(ctx context.Context, cl *kgo.Client, groups []string, topic func(string) bool) (Offsets, map[string]error) {
	out := Offsets{}
	failed := map[string]error{}
	for names := range slices.Chunk(groups, groupsAFetch) {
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

// Logs returns the virtual log of a partition, or nil if it is no mirror partition.
type Logs func(topic string, partition int32) *epoch.Log

// Translate turns share groups' starts at the brokers that cl reaches into those that clients see.
func (o Offsets) Translate(ctx context.Context, cl *kgo.Client, logs Logs) error {
	seen, err := o.translated(ctx, cl, logs, translate.Partition.FromBrokers)
	maps.Copy(o, seen)
	return err
}

// translated returns a copy with other starts in mirror partitions. It leaves out those that it can't translate.
func (o Offsets) translated(
	ctx context.Context,
	cl *kgo.Client,
	logs Logs,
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
						return ofGroup(name, err)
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

func startsOf(ctx context.Context, cl *kgo.Client, group, topic func(string) bool) (Offsets, error) {
	listed, err := kadm.NewClient(cl).ListGroups(ctx)
	starts, failed := Starts(ctx, cl, ShareGroups(listed, group), topic)
	for name, failure := range failed {
		err = cmp.Or(err, ofGroup(name, failure))
	}
	if err != nil {
		return nil, fmt.Errorf("read the share groups' offsets: %w", err)
	}
	return starts, nil
}

// carrySharesBack is [CarryBack] for share groups.
func carrySharesBack(ctx context.Context, w Way) (Offsets, error) {
	ours, theirs, err := w.read(ctx, startsOf)
	if err == nil {
		err = ours.Translate(ctx, w.From, w.Logs)
	}
	if err != nil {
		return nil, err
	}
	for _, starts := range ours {
		starts.Each(func(o kadm.Offset) {
			if o.Metadata == noLag {
				starts.AddOffset(o.Topic, o.Partition, epoch.MaxVirtualOffset, -1) // fit lowers it to the end
			}
		})
	}
	gone := w.plan(ours, theirs)
	for name, starts := range ours {
		beginAtEnd(ctx, w.From, name, starts, theirs[name])
	}
	err = commitAll(ctx, w.To, ours, commitStarts)
	for name, partitions := range gone {
		err = cmp.Or(err, ofGroup(name, deleteShares(ctx, w, name, partitions.Topics())))
	}
	return ours, err
}

// beginAtEnd gives a share group the log's end where neither cluster has a start offset for it, if that is where it would begin.
// Otherwise it would skip what is written before its first fetch. starts are its start offsets in the cluster that it leaves, and
// there are those in the other one. A negative offset means that it has none.
func beginAtEnd(ctx context.Context, cl *kgo.Client, group string, starts, there kadm.Offsets) {
	var asked, atEnd bool
	starts.Each(func(o kadm.Offset) {
		had, ok := there.Lookup(o.Topic, o.Partition)
		startsThere := ok && had.At >= 0
		if o.At >= 0 || startsThere {
			return // The group has a start offset on one of the clusters, and the log's end would skip its unread records.
		}
		if !asked {
			atEnd, _ = sharereset.AtEnd(ctx, cl, group) // the other cluster's config decides then
		}
		asked = true
		if atEnd {
			starts.AddOffset(o.Topic, o.Partition, epoch.MaxVirtualOffset, -1) // fit lowers it
		}
	})
	starts.KeepFunc(func(o kadm.Offset) bool { return o.At >= 0 })
}

// deleteShares deletes a group's starts in To, if From confirms that it has the topics and no start in them.
func deleteShares(ctx context.Context, w Way, group string, topics []string) error {
	topics, err := existing(ctx, w.From, topics)
	left, failed := Starts(ctx, w.From, []string{group}, func(string) bool { return true })
	topics = slices.DeleteFunc(topics, func(t string) bool { return len(left[group][t]) > 0 })
	err = cmp.Or(err, failed[group])
	if err != nil || len(topics) == 0 {
		return err
	}
	return groupdelete.ShareOffsets(ctx, w.To, group, topics, len(left) == 0)
}
