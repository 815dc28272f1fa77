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

// Places says where groups of all kinds stand in topics that go on growing.
type Places struct {
	committed, starts Offsets
	gone              map[string]kadm.TopicsSet // by group, the offsets that only the other cluster has
	// Seats may be set if some of the groups have seats on that cluster.
	Seats Seats
}

// Seats commits the offsets of groups whose members are seats.
type Seats interface {
	Has(group string) bool
	Commit(ctx context.Context, group string, offsets kadm.Offsets) error
}

func (p Places) commit(ctx context.Context, adm *kadm.Client, group string, offsets kadm.Offsets) error {
	if p.Seats != nil && p.Seats.Has(group) {
		return p.Seats.Commit(ctx, group, offsets)
	}
	return commitOffsets(ctx, adm, group, offsets)
}

// Find returns the places of the selected groups in the selected topics of from, for a move to another cluster. Along with an
// error it returns those that it could read.
func Find(ctx context.Context, from, to *kgo.Client, group, topic func(string) bool) (Places, error) {
	ours, theirs, err := Way{From: from, To: to, Group: group, Topic: topic}.read(ctx, Committed)
	p := Places{committed: ours, gone: theirs.notIn(ours, func(string, kadm.Offset) bool { return err == nil })}
	starts, failed := growingStarts(ctx, from, to, group, topic)
	p.starts = starts
	return p, errors.Join(err, failed)
}

// Clear deletes the offsets in to that the selected groups no longer have in from.
func (p Places) Clear(ctx context.Context, from, to *kgo.Client, group func(string) bool) error {
	maps.DeleteFunc(p.gone, func(name string, _ kadm.TopicsSet) bool { return !group(name) })
	return deleteAll(ctx, from, to, p.gone, p.commit)
}

// AnyTopic returns for each of some groups of any kind one of the selected topics in which it has an offset.
func AnyTopic(ctx context.Context, cl *kgo.Client, groups []string, topic func(string) bool) (map[string]string, error) {
	found := map[string]string{}
	for _, read := range []func(context.Context, *kgo.Client, func(string) bool, func(string) bool) (Offsets, error){Committed, startsOf} {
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

// growingStarts puts a share group that is done with a partition, or would begin at its end, at an end that was read before the
// group's state. A later end would skip the records in between.
func growingStarts(ctx context.Context, from, to *kgo.Client, group, topic func(string) bool) (Offsets, error) {
	starts, err := startsOf(ctx, from, group, topic)
	if len(starts) == 0 {
		return nil, err
	}
	var topics []string
	for _, of := range starts {
		topics = slices.AppendSeq(topics, maps.Keys(of))
	}
	ends, err := ask.Offsets(ctx, from, logread.Stable, slices.Compact(slices.Sorted(slices.Values(topics)))...)
	ours, theirs, failed := Way{From: from, To: to, Group: group, Topic: topic}.read(ctx, startsOf)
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
			// A group without lag has consumed everything, but its stored start offset may be lower. It would get those records
			// again.
			doneBeforeEnd := o.Metadata == noLag && o.At < end.Offset
			switch {
			case end.Err == nil && (beginsAtEnd || doneBeforeEnd):
				o.At = end.Offset
				of[o.Topic][o.Partition] = o
			case beginsAtEnd: // The partition's end is unknown, because it is newer than the reading of the ends.
				of.Delete(o.Topic, o.Partition)
			}
		})
	}
	return ours, nil
}

// All returns them by group. A change of a group's offsets changes p.
func (p Places) All() Offsets {
	all := Offsets{}
	maps.Copy(all, p.committed)
	maps.Copy(all, p.starts)
	return all
}

// Commit puts the groups at their places in the copies that a cluster's brokers hold. The groups must have no members there but seats.
func (p Places) Commit(ctx context.Context, cl *kgo.Client, logs Logs) error {
	starts, err := p.starts.translated(ctx, cl, logs, translate.Partition.ToBrokers)
	return errors.Join(eachGroup(ctx, cl, p.committed, p.commit), err, eachGroup(ctx, cl, starts, commitStarts))
}

// CommitBack is Commit in the other direction, for places that were read at the brokers of from. It lowers those that lie beyond
// the logs of to.
func (p Places) CommitBack(ctx context.Context, from, to *kgo.Client, logs Logs) error {
	starts, err := p.starts.translated(ctx, from, logs, translate.Partition.FromBrokers)
	return errors.Join(commitAll(ctx, to, p.committed, p.commit), err, commitAll(ctx, to, starts, commitStarts))
}

// committer commits the offsets of one group.
type committer func(ctx context.Context, adm *kadm.Client, group string, offsets kadm.Offsets) error

func commitOffsets(ctx context.Context, adm *kadm.Client, group string, offsets kadm.Offsets) error {
	return adm.CommitAllOffsets(ctx, group, offsets)
}

func commitStarts(ctx context.Context, adm *kadm.Client, group string, starts kadm.Offsets) error {
	answers, err := adm.AlterShareGroupOffsets(ctx, group, starts)
	return cmp.Or(err, answers.Error())
}
