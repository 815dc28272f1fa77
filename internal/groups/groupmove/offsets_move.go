package groupmove

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/translate"
)

// Snapshot holds the offsets of consumer groups and share groups that were read from one cluster, while clients may still be writing to the
// topics. It is used to commit the same offsets on the cluster to which the groups move.
type Snapshot struct {
	committed, starts Offsets
	stale             map[string]kadm.TopicsSet // by group, the offsets that exist only on the cluster to which the groups move
	// Seats may be set if some of the groups have seats on the cluster to which they move.
	Seats SeatCommitter
}

// SeatCommitter commits offsets for groups that have seats, the members that Lockstep creates before a switch. It is needed because a
// coordinator accepts a commit for a non-empty group only from a member.
type SeatCommitter interface {
	Has(group string) bool
	Commit(ctx context.Context, group string, offsets kadm.Offsets) error
}

func (s Snapshot) commit(ctx context.Context, adm *kadm.Client, group string, offsets kadm.Offsets) error {
	if s.Seats != nil && s.Seats.Has(group) {
		return s.Seats.Commit(ctx, group, offsets)
	}
	return commitOffsets(ctx, adm, group, offsets)
}

// ReadSnapshot reads the selected groups' offsets of the selected topics. from is the cluster that the groups leave, and to is the cluster
// that they move to. After an error, the result still contains the offsets that could be read.
func ReadSnapshot(ctx context.Context, from, to *kgo.Client, group, topic func(string) bool) (Snapshot, error) {
	ours, theirs, err := Failback{From: from, To: to, Group: group, Topic: topic}.readBoth(ctx, Committed)
	s := Snapshot{committed: ours, stale: theirs.notIn(ours, func(string, kadm.Offset) bool { return err == nil })}
	starts, failed := readStartsToMove(ctx, from, to, group, topic)
	s.starts = starts
	return s, errors.Join(err, failed)
}

// DeleteStale deletes the selected groups' offsets that exist only on the cluster to which the groups move (to). The cluster that they
// leave (from) no longer has those offsets.
func (s Snapshot) DeleteStale(ctx context.Context, from, to *kgo.Client, group func(string) bool) error {
	maps.DeleteFunc(s.stale, func(name string, _ kadm.TopicsSet) bool { return !group(name) })
	return deleteAll(ctx, from, to, s.stale, s.commit)
}

// AnyTopic returns, for each of the given groups, one selected topic in which the group has an offset. The groups may be of any type.
func AnyTopic(ctx context.Context, cl *kgo.Client, groups []string, topic func(string) bool) (map[string]string, error) {
	found := map[string]string{}
	for _, read := range []func(context.Context, *kgo.Client, func(string) bool, func(string) bool) (Offsets, error){Committed, listShareStarts} {
		all, err := read(ctx, cl, func(name string) bool { return slices.Contains(groups, name) }, topic)
		if err != nil {
			return nil, err
		}
		for name, offsets := range all {
			offsets.Each(func(o kadm.Offset) { found[name] = max(found[name], o.Topic) })
		}
	}
	return found, nil
}

// readStartsToMove returns the start offsets that share groups should get on the cluster to which they move. A group gets a partition's end
// offset if it has consumed the whole partition, or if it has no start offset and would begin at the end.
//
// The end offsets are read first, and the groups' state second. In the opposite order, a group would skip any record that was written
// between the two reads.
func readStartsToMove(ctx context.Context, from, to *kgo.Client, group, topic func(string) bool) (Offsets, error) {
	starts, err := listShareStarts(ctx, from, group, topic)
	if len(starts) == 0 {
		return nil, err
	}
	var topics []string
	for _, of := range starts {
		topics = slices.AppendSeq(topics, maps.Keys(of))
	}
	ends, err := ask.Offsets(ctx, from, logread.Stable, slices.Compact(slices.Sorted(slices.Values(topics)))...)
	ours, theirs, failed := Failback{From: from, To: to, Group: group, Topic: topic}.readBoth(ctx, listShareStarts)
	err = cmp.Or(err, failed)
	if err != nil {
		return nil, err
	}
	for name, of := range ours {
		beginAtEnd(ctx, from, name, of, theirs[name])
		of.Each(func(o kadm.Offset) {
			end := ends.Of(o.Topic, o.Partition)
			// beginAtEnd has put this placeholder where the group has no start offset yet, and would begin at the log's end.
			beginsAtEnd := o.At == epoch.MaxVirtualOffset
			// A broker stores a new start offset only with the next acknowledgement, so the stored value can be too low although the group
			// has no lag. Copying that value would deliver the group's last records again.
			doneBeforeEnd := o.Metadata == noLag && o.At < end.Offset
			switch {
			case end.Err == nil && (beginsAtEnd || doneBeforeEnd):
				o.At = end.Offset
				of[o.Topic][o.Partition] = o
			case beginsAtEnd: // The partition's end is unknown, because the partition appeared after the ends were read.
				of.Delete(o.Topic, o.Partition)
			}
		})
	}
	return ours, nil
}

// All returns the snapshot's offsets by group. Each group's offsets are not copied, so changing them changes the snapshot.
func (s Snapshot) All() Offsets {
	all := Offsets{}
	maps.Copy(all, s.committed)
	maps.Copy(all, s.starts)
	return all
}

// Commit commits the snapshot's offsets directly at the brokers of the cluster that holds the mirrored copies. The groups must have no
// members on that cluster other than seats.
func (s Snapshot) Commit(ctx context.Context, cl *kgo.Client, logs LogLookup) error {
	starts, err := s.starts.translated(ctx, cl, logs, translate.Partition.ToBrokers)
	return errors.Join(commitGroups(ctx, cl, s.committed, s.commit), err, commitGroups(ctx, cl, starts, commitStarts))
}

// CommitBack commits the snapshot's group offsets when the groups return from the cluster with the mirrored copies (from) to the other
// cluster (to). An offset beyond the end of the receiving cluster's log is lowered to that end.
//
// The snapshot must have been read directly from the brokers, because CommitBack converts share groups' start offsets from the brokers'
// numbering.
func (s Snapshot) CommitBack(ctx context.Context, from, to *kgo.Client, logs LogLookup) error {
	starts, err := s.starts.translated(ctx, from, logs, translate.Partition.FromBrokers)
	return errors.Join(clampAndCommit(ctx, to, s.committed, s.commit), err, clampAndCommit(ctx, to, starts, commitStarts))
}

// commitFunc is a function that commits the offsets of one Kafka group. It lets the same code write consumer groups' offsets and share
// groups' start offsets, which need different requests.
type commitFunc func(ctx context.Context, adm *kadm.Client, group string, offsets kadm.Offsets) error

func commitOffsets(ctx context.Context, adm *kadm.Client, group string, offsets kadm.Offsets) error {
	return adm.CommitAllOffsets(ctx, group, offsets)
}

func commitStarts(ctx context.Context, adm *kadm.Client, group string, starts kadm.Offsets) error {
	resp, err := adm.AlterShareGroupOffsets(ctx, group, starts)
	return cmp.Or(err, resp.Error())
}
