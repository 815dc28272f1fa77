package regroup

import (
	"cmp"
	"context"
	"errors"
	"maps"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/translate"
)

// Places says where groups of all kinds stand in topics that go on growing. So a share group's start counts even if it has no lag.
type Places struct{ committed, starts Offsets }

// Find returns the places of the selected groups in the selected topics. Along with an error it returns those that it could read.
func Find(ctx context.Context, cl *kgo.Client, group, topic func(string) bool) (Places, error) {
	committed, err := Committed(ctx, cl, group, topic)
	starts, failed := startsOf(ctx, cl, group, topic)
	for _, of := range starts {
		of.KeepFunc(func(o kadm.Offset) bool { return o.At >= 0 })
	}
	return Places{committed, starts}, errors.Join(err, failed)
}

// All returns them by group. A change of a group's offsets changes p.
func (p Places) All() Offsets {
	all := Offsets{}
	maps.Copy(all, p.committed)
	maps.Copy(all, p.starts)
	return all
}

// Commit puts the groups at their places in the copies that a cluster's brokers hold. The groups must have no members there.
func (p Places) Commit(ctx context.Context, cl *kgo.Client, logs Logs) error {
	starts, err := p.starts.translated(ctx, cl, logs, translate.Partition.ToBrokers)
	return errors.Join(eachGroup(ctx, cl, p.committed, commitOffsets), err, eachGroup(ctx, cl, starts, commitStarts))
}

// CommitBack is Commit in the other direction, for places that were read at the brokers of from. It lowers those that lie beyond
// the logs of to.
func (p Places) CommitBack(ctx context.Context, from, to *kgo.Client, logs Logs) error {
	starts, err := p.starts.translated(ctx, from, logs, translate.Partition.FromBrokers)
	return errors.Join(commitAll(ctx, to, p.committed, commitOffsets), err, commitAll(ctx, to, starts, commitStarts))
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
