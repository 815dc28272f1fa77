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

// prepareFailback runs before the clients leave a mirror's destination, and arranges for its partitions to fail back after the switch.
// Lockstep automatically fails back only partitions whose failover command carries a recent switch's sequence number. So prepareFailback
// stores the failover commands again, with this switch's number.
//
// The failback will truncate the records that the source lacks. The last parameter lists the topics that the source has copied completely.
// If clients have written to any other topic, prepareFailback fails.
func (s *switchLeader) prepareFailback(ctx context.Context, m *switchover.Mirror, switchSeq int64, taken []string) error {
	safe := map[string]bool{}
	for _, topic := range taken {
		safe[topic] = true
	}
	var commands []ledger.Command
	unsure := false
	keep := s.State(m.Mirror).Keep
	now := time.Now()
	for _, p := range s.Partitions(m.Mirror) {
		if p.Stopped() && switchover.Moves(m, p) {
			unsure = unsure || !safe[p.Topic]
			if p.Mark() <= keep {
				commands = append(commands, failoverCommand(p, switchSeq, now))
			}
		}
	}
	if unsure {
		l, err := s.readLocalWrites(ctx, m)
		if err != nil {
			return err
		}
		if only := slices.DeleteFunc(l.written, func(topic string) bool { return safe[topic] }); len(only) > 0 {
			return fmt.Errorf("topic %s has records that the other cluster does not mirror: give both mirrors the same topics.include",
				switchover.FirstFew(only))
		}
	}
	return s.Writer.PutCommands(ctx, commands...)
}

// localWrites lists the topics that clients have written to on a mirror's destination since the failover. A switch back uses the list to
// find the records that the source lacks.
type localWrites struct {
	ends       ends.Snapshot
	written    []string // mirrored topics that contain records written on the destination
	unmirrored []string // unmirrored lists the non-empty topics that match the mirror's selection, but are not copies.
}

func (s *switchLeader) readLocalWrites(ctx context.Context, m *switchover.Mirror) (l localWrites, err error) {
	l.ends, err = ends.Read(ctx, m.Destination, s.MovedTopics(m))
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
		case p.Record.Mirror == m.Mirror && hasClientWrites(p.Record, e.Log):
			written[k.Topic] = true // Clients have written to the partition since its failover.
		}
	}
	l.written = slices.Sorted(maps.Keys(written))
	l.unmirrored = slices.Sorted(maps.Keys(own))
	return l, nil
}

// hasClientWrites reports whether clients may have written to a partition since its failover. The source lacks such records. The function
// checks whether the log has grown beyond r.Left.Offset, where the copy ended at the failover. end is the log end offset at the broker.
func hasClientWrites(r *ledger.PartitionState, end int64) bool {
	if open := r.Log.Open(); open == nil || open.Kind != epoch.Native {
		return false
	}
	return r.Left == nil || r.Log.NativeEnd(end) > r.Left.Offset
}

// completeCopy prepares a switch back to a source that has not been mirroring the destination. It copies only the groups' offsets.
func (readOnlySource) completeCopy(ctx context.Context, a *attempt, _ *endsReader) (got failoverResult, err error) {
	var l localWrites
	if err := a.runStep(ctx, "ends", func(ctx context.Context) error {
		l, err = a.s.readLocalWrites(ctx, a.m)
		if err != nil {
			return err
		}
		if len(l.written) > 0 && !a.req.DiscardLocal {
			return fmt.Errorf("topic %s has been written here meanwhile", switchover.FirstFew(l.written))
		}
		if len(l.unmirrored) > 0 {
			// Some topics exist only on the destination. The gates refuse a switch back for such topics, but clients may have written these
			// after the gates ran.
			err := got.failUnlessForced(a.req.Force,
				problem.Say("the records of topic %s exist only here", switchover.FirstFew(l.unmirrored)))
			if err != nil {
				return err
			}
		}
		there, err := ends.Read(ctx, a.m.Source, a.s.MovedTopics(a.m))
		if err != nil {
			return fmt.Errorf("the source's ends can't be read: %w", err)
		}
		got.raise = neededRaise(a.s.View, l.ends, there)
		return a.s.checkSourceWritable(ctx, a.m)
	}); err != nil {
		return got, err
	}
	got.Topics = l.written
	got.Data = "No mirror topic was written here, so the source lacks nothing of them."
	if len(l.written) > 0 {
		got.Data = got.Commands.Sprintf("What was written to %s here is hidden; %s shows it.",
			switchover.FirstFew(l.written), problem.Run("diverged list --topic", l.written[0]))
		got.Warnings = append(got.Warnings,
			"restart the consumers of these topics: their positions may lie in records that the source never had")
	}
	got.Facts = got.Data
	err = a.runStep(ctx, "groups", func(ctx context.Context) error {
		if a.m.Group == nil {
			return nil
		}
		mirrored := func(topic string) bool { return a.m.Topic(topic) && a.s.View.HasTopic(topic) }
		// The source's groups may still list consumers that have moved away, and these would block the offset commits below. So remove
		// them. A failure matters only if a commit then fails.
		_, removeErr := groupmove.RemoveReaders(ctx, a.m.Source, a.m.Group, mirrored)
		shared := func(topic string) bool { return mirrored(topic) && !slices.Contains(l.written, topic) }
		carried, err := groupmove.CopyBack(ctx, groupmove.Failback{
			From: a.m.Destination, To: a.m.Source, Group: a.m.Group, Topic: shared, Logs: a.s.LogOf, AtFailover: a.s.offsetsAtFailover(),
		})
		if err == nil {
			err = a.s.markAsCopied(ctx, carried)
		}
		if err != nil {
			return got.failUnlessForced(a.req.Force,
				problem.Say("the groups' offsets were not carried back, so consumers read again: %v", cmp.Or(removeErr, err)))
		}
		return nil
	})
	return got, err
}

// markAsCopied runs after a switch back has copied group offsets from the destination to the source. Both clusters now have the same
// offsets, and the source's are the ones in use. So markAsCopied labels the destination's offsets in the ledger as mirrored.
//
// Without the label, they would count as offsets that clients have committed on the destination. If the group were deleted on the source
// before the mirror next copies it, these offsets would never be removed.
func (s *switchLeader) markAsCopied(ctx context.Context, carried groupmove.Offsets) error {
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
		had, err := groupreport.CopiesNote.Get(s.View, id) // a ledger note that can't be read is left unchanged
		names = slices.DeleteFunc(names, had.Has)
		if err == nil && len(names) > 0 {
			notes = append(notes, groupreport.CopiesNote.New(id, *had.With(names)))
		}
	}
	return s.Writer.PutNotes(ctx, notes...)
}

// offsetsAtFailover returns a function that looks up a group's offset in a partition, as both clusters had it when the partition was failed
// over. That function returns -1 if the offset is unknown.
func (s *switchLeader) offsetsAtFailover() func(group, topic string, partition int32) int64 {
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

// neededRaise returns how much must be added to the source's leader epochs, so that they exceed all epochs that clients have seen on the
// destination (W11).
func neededRaise(view *ledger.View, here, there ends.Snapshot) (by int32) {
	for k, e := range here.Of {
		if p := view.Partition(k.Topic, k.Partition); p != nil && p.Record != nil && there.Of[k] != nil {
			// The headroom allows for leader elections that happen after the epochs were queried, and before the clients move.
			by = max(by, p.Record.Log.Shown(e.Epoch)+epoch.FenceHeadroom-there.Of[k].Epoch)
		}
	}
	return by
}

// checkSourceWritable checks that clients could write to the source after a switch back. The danger comes from a separate Lockstep
// installation that mirrors into the source. If it is still mirroring into the clients' topics, their writes would be refused or hidden. If
// it has done so earlier, the clients must connect through that installation, and checkSourceWritable fails if they would bypass it.
func (s *switchLeader) checkSourceWritable(ctx context.Context, m *switchover.Mirror) error {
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
		return s.CheckSourceIsPeer(ctx, m.Mirror)
	}
	return nil
}

func (s *switchLeader) detached(p *ledger.Partition) bool {
	return s.View.Detachment(p.Topic).Step != "" || s.View.Rewritten(p.Topic, p.Partition)
}
