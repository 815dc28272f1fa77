package routing

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/groups/groupmove"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
)

// The clients that a switch moves may read topics that belong to a different mirror or wave, and so stay on the source. Lockstep normally
// copies groups' offsets one last time when it fails a topic over, but these topics are not failed over. So the switch itself waits until
// their copies have every record that the clients have read. It then copies the groups' offsets for these topics (W31).

// MoveScope describes what a switch must handle besides a mirror's own topics, when the source has other mirrors or waves. It has the
// consumer groups that move with the clients, and the other mirrors' topics that the clients read.
type MoveScope struct {
	wavenote.MoveSet
	Topology *waves.Topology
	// Read has the topics that the moving clients read, and that stay on the source. A topic's value is true if the clients may have read
	// beyond the last stable offset.
	Read map[string]bool
}

// UpdateMoveSet determines which consumer groups move when a mirror is switched. It also finds the topics that the mirror's clients read,
// but that stay on the source. It stores both lists in the ledger. With keep, the groups that are already stored remain in the result.
// listed names further groups to consider, besides those that the fronts have observed.
func (s *Service) UpdateMoveSet(ctx context.Context, mirror string, keep bool, listed ...string) (*MoveScope, error) {
	f := s.siblingIndex()
	seen := s.allUses()
	was := s.MoveSet(mirror)
	c := &MoveScope{Topology: s.topology(f, mirror, seen.Uses)}
	c.Groups = c.Topology.Groups(mirror, listed...)
	c.Read = c.Topology.Inputs(mirror)
	c.Selection = s.Selection(mirror).Digest()
	if keep {
		c.Groups = slices.Compact(slices.Sorted(slices.Values(slices.Concat(c.Groups, was.Groups))))
	}
	for topic := range c.Topology.Topics {
		if time.Since(seen.Missed) < waves.Recent && c.Topology.Staying(mirror, topic) {
			c.Read[topic] = true
		}
	}
	for _, name := range append(f.siblings(mirror), mirror) {
		c.Cluster = cmp.Or(f.cluster[name], c.Cluster)
	}
	c.Inputs = slices.Sorted(maps.Keys(c.Read))
	return c, s.StoreMoveSet(ctx, mirror, c.MoveSet)
}

// Moves returns a function that reports whether a group moves with a mirror's clients, according to what the fronts have observed so far.
func (s *Service) Moves(mirror string) func(group string) bool {
	if len(s.Siblings(mirror)) == 0 {
		return func(string) bool { return true }
	}
	e := s.topology(s.siblingIndex(), mirror, s.allUses().Uses)
	used := MoveScope{MoveSet: wavenote.MoveSet{Groups: e.Groups(mirror)}}
	stored := MoveScope{}
	if waves.Leaving(s.EffectiveState(mirror)) {
		stored.MoveSet = *s.MoveSet(mirror)
	}
	return func(group string) bool {
		if used.Has(group) || stored.Has(group) {
			// Fronts have observed the mirror's clients using the group, or the mirror's switch has listed the group in the ledger as
			// moving.
			return true
		}
		// The parameter mirror may name a wave. A group that matches this wave's patterns moves too, even if no front has observed the
		// group.
		return e.WaveOfGroup != nil && e.WaveOfGroup(group) == mirror
	}
}

// StoreMoveSet writes to the ledger which groups move with a mirror's clients, and which other mirrors' topics the clients read. It writes
// nothing if the ledger already has the same value.
func (s *Service) StoreMoveSet(ctx context.Context, mirror string, set wavenote.MoveSet) error {
	if reflect.DeepEqual(set, *s.MoveSet(mirror)) {
		return nil
	}
	if err := s.Writer.PutNotes(ctx, wavenote.MoveSetNote.New(mirror, set)); err != nil {
		return fmt.Errorf("store the groups that move in the ledger: %w", err)
	}
	return nil
}

// Has reports whether a group moves with the mirror's clients.
func (c *MoveScope) Has(group string) bool {
	_, found := slices.BinarySearch(c.Groups, group)
	return found
}

// DismissMovedMembers removes the members of the moved groups from the cluster that they have left. Otherwise the checks of another mirror
// or wave would mistake these members for running clients, until the members' sessions expired.
func (s *Service) DismissMovedMembers(ctx context.Context, mirror string, left epoch.Side) error {
	c := MoveScope{MoveSet: *s.MoveSet(mirror)}
	m, err := s.Mirror(mirror)
	if err == nil && len(c.Groups) > 0 {
		_, err = groupmove.RemoveReaders(ctx, m.Client(left), c.Has, func(string) bool { return true })
	}
	return err
}

// StoreEnds stores in the ledger the current end offsets of the topics that stay on the source. It runs while a mirror's clients wait for
// their switch. After the switch, these clients read the topics' copies, which may lag. The proxy then reports at least the stored offsets,
// so that no client sees an end offset go back.
//
// StoreEnds skips a partition whose leader doesn't respond in time, because a topic that isn't moving must not delay the switch.
func (s *Service) StoreEnds(ctx context.Context, m *switchover.Mirror, e *waves.Topology) error {
	topics := slices.DeleteFunc(slices.Sorted(maps.Keys(e.Topics)), func(topic string) bool { return !e.Staying(m.Mirror, topic) })
	if len(topics) == 0 {
		return nil
	}
	brief, cancel := context.WithTimeout(ctx, switchover.DefaultMaxPause/2)
	defer cancel()
	var stable, high ask.ListedOffsets
	var both sync.WaitGroup
	// The result has an error for each partition that failed.
	both.Go(func() { stable, _ = ask.Offsets(brief, m.Source, logread.Stable, topics...) })
	high, _ = ask.Offsets(brief, m.Source, logread.HighWatermark, topics...)
	both.Wait()
	ends := wavenote.Ends{}
	for k, end := range high.Known() {
		p := s.View.Partition(k.Topic, k.Partition)
		if p == nil || p.Record == nil {
			// The ledger has no entry for a copy of the partition.
			continue
		}
		// Store the source's end offset only if a proxy could otherwise report a lower one for the copy. That is possible if the copy is
		// lagging. It is also possible if the copy's progress was written to the ledger only recently, because other instances may not have
		// read it yet.
		if end > p.Position() || (p.Checkpoint != nil && time.Since(p.Checkpoint.At) < time.Minute) {
			ends.Add(p, min(max(stable.Of(k.Topic, k.Partition).Offset, 0), end), end)
		}
	}
	note := wavenote.EndsNote.New(m.Mirror, ends)
	if len(note.Value) > ledger.MaxNoteBytes {
		s.Logger.Warn("too many partitions stay behind to note their ends, "+
			"so moved clients may be told lower ones until the copies have caught up", "mirror", m.Mirror)
		note = wavenote.EndsNote.Tombstone(m.Mirror)
	}
	if err := s.Writer.PutNotes(ctx, note); err != nil {
		return fmt.Errorf("store the ends of the topics that stay in the ledger: %w", err)
	}
	return nil
}
