package attempt

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/groups/groupmove"
	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/ends"
)

// leave lets clients leave a mirror's destination. The mirror starts again afterwards and cuts what its source lacks,
// so each topic that was written here must be among those that the source has taken over.
func (s *leader) leave(ctx context.Context, m *switchover.Mirror, mark int64, taken []string) error {
	safe := map[string]bool{}
	for _, topic := range taken {
		safe[topic] = true
	}
	var marks []ledger.Command
	unsure := false
	keep := s.State(m.Mirror).Keep
	now := time.Now()
	for _, p := range s.Partitions(m.Mirror) {
		if p.Stopped() && switchover.Moves(m, p) {
			unsure = unsure || !safe[p.Topic]
			if p.Mark() <= keep {
				marks = append(marks, stopCommand(p, mark, now))
			}
		}
	}
	if unsure {
		l, err := s.localWrites(ctx, m)
		if err != nil {
			return err
		}
		if only := slices.DeleteFunc(l.written, func(topic string) bool { return safe[topic] }); len(only) > 0 {
			return fmt.Errorf("topic %s has records that the other cluster does not mirror: give both mirrors the same topics.include",
				switchover.Some(only))
		}
	}
	return s.Writer.PutCommands(ctx, marks...)
}

// local describes what clients have done on a mirror's destination since its stop.
type local struct {
	ends    ends.Cluster
	written []string // mirror topics with records that were written here
	own     []string // other topics with records that the mirror would select
}

func (s *leader) localWrites(ctx context.Context, m *switchover.Mirror) (l local, err error) {
	l.ends, err = ends.Read(ctx, m.Destination, s.Concerns(m))
	if err != nil {
		return l, fmt.Errorf("the destination's ends can't be read: %w", err)
	}
	written := map[string]bool{}
	own := map[string]bool{}
	for k, e := range l.ends.Of {
		switch p := s.View.Partition(k.Topic, k.Partition); {
		case e.Log == 0:
		case !s.View.HasTopic(k.Topic):
			own[k.Topic] = true
		case p == nil || p.Record == nil:
			written[k.Topic] = true // The ledger has no readable entry for this partition, so nothing shows that its records are copies.
		case p.Record.Mirror == m.Mirror && writtenHere(p.Record, e.Log):
			written[k.Topic] = true // Clients have written to it since its failover.
		}
	}
	l.written = slices.Sorted(maps.Keys(written))
	l.own = slices.Sorted(maps.Keys(own))
	return l, nil
}

// writtenHere reports whether a log that ends at this offset on the broker may have records that clients have written, and that the source
// therefore lacks. Such records lie in a native span, which a failover opens as the log's newest part. r.Left has the offset at which the
// copy ended then.
func writtenHere(r *ledger.PartitionState, end int64) bool {
	if open := r.Log.Open(); open == nil || open.Kind != epoch.Native {
		return false
	}
	return r.Left == nil || r.Log.NativeEnd(end) > r.Left.Offset
}

// arrive prepares the way back to a source that has not been kept in step.
func (absent) arrive(ctx context.Context, a *attempt, _ *finalEnds) (got arrived, err error) {
	var l local
	if err := a.step(ctx, "ends", func(ctx context.Context) error {
		l, err = a.s.localWrites(ctx, a.m)
		if err != nil {
			return err
		}
		if len(l.written) > 0 && !a.req.DiscardLocal {
			return fmt.Errorf("topic %s has been written here meanwhile", switchover.Some(l.written))
		}
		if len(l.own) > 0 { // the gates can't have seen those that were written since
			err := got.unlessForced(a.req.Force, problem.Say("the records of topic %s exist only here", switchover.Some(l.own)))
			if err != nil {
				return err
			}
		}
		there, err := ends.Read(ctx, a.m.Source, a.s.Concerns(a.m))
		if err != nil {
			return fmt.Errorf("the source's ends can't be read: %w", err)
		}
		got.raise = raise(a.s.View, l.ends, there)
		return a.s.takesWrites(ctx, a.m)
	}); err != nil {
		return got, err
	}
	got.Topics = l.written
	got.Data = "No mirror topic was written here, so the source lacks nothing of them."
	if len(l.written) > 0 {
		got.Data = got.Commands.Sprintf("What was written to %s here is cut; %s shows it.",
			switchover.Some(l.written), problem.Run("diverged list --topic", l.written[0]))
		got.Warnings = append(got.Warnings,
			"restart the consumers of these topics: their positions may lie in records that the source never had")
	}
	got.Facts = got.Data
	err = a.step(ctx, "groups", func(ctx context.Context) error {
		if a.m.Group == nil {
			return nil
		}
		mirrored := func(topic string) bool { return a.m.Topic(topic) && a.s.View.HasTopic(topic) }
		// Members that can't be dismissed only matter if they keep an offset from being committed.
		_, stay := groupmove.RemoveReaders(ctx, a.m.Source, a.m.Group, mirrored)
		shared := func(topic string) bool { return mirrored(topic) && !slices.Contains(l.written, topic) }
		carried, err := groupmove.CopyBack(ctx, groupmove.Failback{
			From: a.m.Destination, To: a.m.Source, Group: a.m.Group, Topic: shared, Logs: a.s.LogOf, AtFailover: a.s.offsetsAtStop(),
		})
		if err == nil {
			err = a.s.noteCopies(ctx, carried)
		}
		if err != nil {
			return got.unlessForced(a.req.Force,
				problem.Say("the groups' offsets were not carried back, so consumers read again: %v", cmp.Or(stay, err)))
		}
		return nil
	})
	return got, err
}

// noteCopies notes that the source has the last word on offsets that were carried back. They would otherwise count as
// clients' own here, and outlive a group that is deleted on the source before the next sync.
func (s *leader) noteCopies(ctx context.Context, carried groupmove.Offsets) error {
	groups := map[partkey.Key][]string{}
	for name, offsets := range carried {
		offsets.Each(func(o kadm.Offset) {
			k := partkey.Of(o.Topic, o.Partition)
			groups[k] = append(groups[k], name)
		})
	}
	var notes []*ledger.Note
	for k, names := range groups {
		id := ledger.PartitionKey(k.Topic, k.Partition)
		had, err := groupreport.CopiesNote.Get(s.View, id) // one that can't be read stays as it is
		names = slices.DeleteFunc(names, had.Has)
		if err == nil && len(names) > 0 {
			notes = append(notes, groupreport.CopiesNote.New(id, *had.With(names)))
		}
	}
	return s.Writer.PutNotes(ctx, notes...)
}

// offsetsAtStop returns a function that tells where both clusters had a group when its partition was stopped, or -1.
func (s *leader) offsetsAtStop() func(group, topic string, partition int32) int64 {
	notes := map[partkey.Key]*groupreport.Copies{}
	return func(group, topic string, partition int32) int64 {
		p := s.View.Partition(topic, partition)
		k := partkey.Of(topic, partition)
		if p == nil || p.Record == nil {
			return -1
		}
		if _, read := notes[k]; !read {
			notes[k] = groupreport.ReadCopies(s.View, topic, partition)
		}
		return notes[k].AtFailover(group, &p.Record.Log)
	}
}

// raise returns by how much the source's leader epochs must be raised to pass all that were shown here (W11).
func raise(view *ledger.View, here, there ends.Cluster) (by int32) {
	for k, e := range here.Of {
		if p := view.Partition(k.Topic, k.Partition); p != nil && p.Record != nil && there.Of[k] != nil {
			// The headroom covers elections between this reading and the move.
			by = max(by, p.Record.Log.Shown(e.Epoch)+epoch.FenceHeadroom-there.Of[k].Epoch)
		}
	}
	return by
}

// takesWrites fails if a Lockstep in front of the source mirrors into the mirror's topics, or has done so and would be
// bypassed. Records that clients wrote there would be refused or hidden.
func (s *leader) takesWrites(ctx context.Context, m *switchover.Mirror) error {
	switch name, err := ledger.Locate(ctx, m.Source); {
	case err != nil:
		return fmt.Errorf("look for a ledger on the source: %w", err)
	case name == "":
		return nil
	}
	theirs, err := ledger.ReadOnce(ctx, ledger.ViewOptions{Client: m.SourceOptions, Logger: s.Logger})
	if err != nil {
		return fmt.Errorf("the source's ledger can't be read: %w", err)
	}
	mirrored := false
	for _, own := range s.Partitions(m.Mirror) {
		if p := theirs.Partition(own.Topic, own.Partition); p != nil && switchover.Moves(m, own) {
			mirrored = true
			if p.Record == nil || !p.Stopped() || theirs.WritesBlocked(p) {
				return fmt.Errorf("a Lockstep in front of the source keeps %s read-only: set the mirror's source_admin to its admin address", p.Topic)
			}
		}
	}
	if mirrored {
		return s.LeadsToPeer(ctx, m.Mirror)
	}
	return nil
}

func (s *leader) detached(p *ledger.Partition) bool {
	return s.View.Detachment(p.Topic).Step != "" || s.View.Rewritten(p.Topic, p.Partition)
}
