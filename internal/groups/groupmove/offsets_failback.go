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

// groupsAFetch bounds the size of one answer.
const groupsAFetch = 500

// Offsets holds committed offsets by group.
type Offsets map[string]kadm.Offsets

// Committed returns what the selected groups have committed for the selected
// topics. It leaves out share groups, which commit nothing. Along with an error it
// returns the groups that it could read.
func Committed(ctx context.Context, cl *kgo.Client, group, topic func(string) bool) (Offsets, error) {
	adm := kadm.NewClient(cl)
	listed, err := adm.ListGroups(ctx)
	maps.DeleteFunc(listed, func(name string, g kadm.ListedGroup) bool { return kindOf(g) == Share || !group(name) })
	out := Offsets{}
	for names := range slices.Chunk(listed.Groups(), groupsAFetch) {
		for name, r := range adm.FetchManyOffsets(ctx, names...) {
			maps.DeleteFunc(r.Fetched, func(t string, _ map[int32]kadm.OffsetResponse) bool { return !topic(t) })
			err = cmp.Or(err, ofGroup(name, cmp.Or(r.Err, r.Fetched.Error())))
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

// Way describes the way of the selected groups from one cluster back to another. Both must hold the same records at the
// offsets that both have, and the groups must have no members in To.
type Way struct {
	From, To     *kgo.Client
	Group, Topic func(string) bool
	// Logs are those of From, whose brokers keep share groups' starts in their own offsets.
	Logs Logs
	// AtStop returns the offset at which both clusters had a group when clients left To, or -1.
	AtStop func(group, topic string, partition int32) int64
}

// CarryBack commits in To how far the groups have read in From. A group that is refused holds up no other.
//
// If To still has a group's offset of the stop, the group follows whatever has happened in From: it may have been set
// back or deleted. Other groups move only forward. One that stands further in To has gone on reading there, and its offset
// in From is merely an old copy.
//
// It returns the offsets that it has committed.
func CarryBack(ctx context.Context, w Way) (Offsets, error) {
	ours, theirs, err := w.read(ctx, Committed)
	if err != nil {
		return nil, err
	}
	gone := w.plan(ours, theirs)
	err = commitAll(ctx, w.To, ours, commitOffsets)
	err = errors.Join(err, deleteAll(ctx, w.From, w.To, gone, commitOffsets))
	starts, failed := carrySharesBack(ctx, w)
	maps.Copy(ours, starts)
	return ours, errors.Join(err, failed)
}

func (w Way) read(
	ctx context.Context,
	of func(context.Context, *kgo.Client, func(string) bool, func(string) bool) (Offsets, error),
) (ours, theirs Offsets, _ error) {
	var read errgroup.Group
	read.Go(func() (err error) {
		ours, err = of(ctx, w.From, w.Group, w.Topic)
		return err
	})
	read.Go(func() (err error) {
		theirs, err = of(ctx, w.To, w.Group, w.Topic)
		return err
	})
	err := read.Wait()
	return ours, theirs, err
}

// plan leaves in ours the offsets to commit, and returns those to delete. ours are the offsets in From, which the groups leave, and
// theirs are those in To, to which they return. An offset in To is untouched if it is still the one that the group had at the
// failover.
func (w Way) plan(ours, theirs Offsets) map[string]kadm.TopicsSet {
	untouched := func(name string, o kadm.Offset) bool { return o.At == w.AtStop(name, o.Topic, o.Partition) }
	gone := theirs.notIn(ours, func(name string, o kadm.Offset) bool { return o.At >= 0 && untouched(name, o) })
	for name, offsets := range ours {
		offsets.KeepFunc(func(o kadm.Offset) bool {
			there, ok := theirs[name].Lookup(o.Topic, o.Partition)
			switch {
			case !ok || there.At < 0:
				return true // The offset is committed, because To has none.
			case there.At < o.At:
				return true // The offset is committed, because the group has read further in From.
			}
			// If To has a higher offset that is untouched, the group was set back in From, and To must follow. If that offset has
			// changed since the failover, the group has gone on reading in To, and would read records twice.
			return there.At > o.At && untouched(name, there)
		})
	}
	return gone
}

// notIn returns by group the partitions of some offsets that the others lack.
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

// commitAll fits offsets to a cluster's logs, and commits them.
func commitAll(ctx context.Context, cl *kgo.Client, groups Offsets, commit committer) error {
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
	if err := eachGroup(ctx, cl, fitted, commit); err != nil || unknown == nil {
		return err
	}
	return fmt.Errorf("read the ends of the groups' topics: %w", unknown)
}

// eachGroup commits offsets as they are. A group that is refused holds up no other.
func eachGroup(ctx context.Context, cl *kgo.Client, groups Offsets, commit committer) error {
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

// deleteAll deletes offsets in to that from does not list. It makes sure that from has their topics, because a cluster
// also lists no offsets of a topic that was deleted or that the user may not describe.
func deleteAll(ctx context.Context, from, to *kgo.Client, gone map[string]kadm.TopicsSet, commit committer) error {
	adm := kadm.NewClient(from)
	var all errgroup.Group
	all.SetLimit(groupsAtOnce)
	for name, partitions := range gone {
		all.Go(func() error {
			topics, err := existing(ctx, from, partitions.Topics())
			if err != nil {
				return ofGroup(name, err)
			}
			left, err := adm.FetchOffsets(ctx, name) // a listing silently leaves out what the user may not describe
			if err != nil && !errors.Is(err, kerr.GroupIDNotFound) {
				return ofGroup(name, err)
			}
			maps.DeleteFunc(partitions, func(t string, _ map[int32]struct{}) bool { return !slices.Contains(topics, t) })
			if len(partitions) == 0 {
				return nil
			}
			return ofGroup(name, groupdelete.Offsets(ctx, to, name, partitions, len(left) == 0, func(none kadm.Offsets) error {
				return commit(ctx, kadm.NewClient(to), name, none)
			}))
		})
	}
	return all.Wait()
}

// existing returns those of some topics that a cluster has and shows.
func existing(ctx context.Context, cl *kgo.Client, topics []string) ([]string, error) {
	p, err := ask.Topics(ctx, cl, topics...)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(topics, func(t string) bool { return p.Topic(t).Err != nil }), nil
}

// fit makes offsets valid in a cluster with these ends. A consumer whose committed
// leader epoch is above the cluster's would wait for ever.
func fit(offsets kadm.Offsets, ends ask.Listed) (out kadm.Offsets) {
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
