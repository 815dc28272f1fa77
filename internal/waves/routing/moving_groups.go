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

// A mirror's clients may read the topics of its siblings. Those are not stopped, so no last sync covers them. The attempt
// itself waits until their copies have all that the clients have read, and carries the groups' offsets for them (W31).

// Company is what goes along with a mirror's clients.
type Company struct {
	wavenote.Along
	Estate *waves.Estate
	// Read has the staying topics that they read. A topic's value is true if they may be beyond its last stable offset.
	Read map[string]bool
}

// NoteAlong finds a mirror's company and stores it. With keep, the groups that the note has stay in it.
func (s *Service) NoteAlong(ctx context.Context, mirror string, keep bool, listed ...string) (*Company, error) {
	f := s.families()
	seen := s.seen()
	was := s.Along(mirror)
	c := &Company{Estate: s.estate(f, mirror, seen.Uses)}
	c.Groups = c.Estate.Groups(mirror, listed...)
	c.Read = c.Estate.Inputs(mirror)
	c.Selection = s.Selection(mirror).Digest()
	if keep {
		c.Groups = slices.Compact(slices.Sorted(slices.Values(slices.Concat(c.Groups, was.Groups))))
	}
	for topic := range c.Estate.Topics {
		if time.Since(seen.Missed) < waves.Recent && c.Estate.Staying(mirror, topic) {
			c.Read[topic] = true
		}
	}
	for _, name := range append(f.siblings(mirror), mirror) {
		c.Cluster = cmp.Or(f.cluster[name], c.Cluster)
	}
	c.Inputs = slices.Sorted(maps.Keys(c.Read))
	return c, s.StoreAlong(ctx, mirror, c.Along)
}

// Moves returns a function that reports whether a group moves with a mirror's clients, by what the fronts have noted so far.
func (s *Service) Moves(mirror string) func(group string) bool {
	if len(s.Siblings(mirror)) == 0 {
		return func(string) bool { return true }
	}
	e := s.estate(s.families(), mirror, s.seen().Uses)
	used := Company{Along: wavenote.Along{Groups: e.Groups(mirror)}}
	noted := Company{}
	if waves.Leaving(s.EffectiveState(mirror)) {
		noted.Along = *s.Along(mirror)
	}
	return func(group string) bool {
		if used.Has(group) || noted.Has(group) {
			// Fronts have seen the mirror's clients use the group, or their switch has listed it in the ledger among those that move.
			return true
		}
		// A group that the wave's patterns name moves too, even if no front has seen it.
		return e.Named != nil && e.Named(group) == mirror
	}
}

// StoreAlong stores a company, unless the ledger has it.
func (s *Service) StoreAlong(ctx context.Context, mirror string, along wavenote.Along) error {
	if reflect.DeepEqual(along, *s.Along(mirror)) {
		return nil
	}
	if err := s.Writer.PutNotes(ctx, wavenote.AlongNote.New(mirror, along)); err != nil {
		return fmt.Errorf("store the groups that move in the ledger: %w", err)
	}
	return nil
}

// Has reports whether a group goes along.
func (c *Company) Has(group string) bool {
	_, found := slices.BinarySearch(c.Groups, group)
	return found
}

// DismissAlong empties the moved groups on the side that they have left. Until their sessions end, a sibling's check would take the
// members for clients that are still there.
func (s *Service) DismissAlong(ctx context.Context, mirror string, left epoch.Side) error {
	c := Company{Along: *s.Along(mirror)}
	m, err := s.Mirror(mirror)
	if err == nil && len(c.Groups) > 0 {
		_, err = groupmove.RemoveReaders(ctx, m.Client(left), c.Has, func(string) bool { return true })
	}
	return err
}

// NoteEnds runs while a mirror's clients wait for their switch. It stores the source's end offsets of the topics that stay, so that moved
// clients never see an end go back on the copies. It leaves out a partition whose leader doesn't answer in time, because that must not hold
// up the switch of another mirror.
func (s *Service) NoteEnds(ctx context.Context, m *switchover.Mirror, e *waves.Estate) error {
	topics := slices.DeleteFunc(slices.Sorted(maps.Keys(e.Topics)), func(topic string) bool { return !e.Staying(m.Mirror, topic) })
	if len(topics) == 0 {
		return nil
	}
	brief, cancel := context.WithTimeout(ctx, switchover.DefaultMaxPause/2)
	defer cancel()
	var stable, high ask.Listed
	var both sync.WaitGroup
	both.Go(func() { stable, _ = ask.Offsets(brief, m.Source, logread.Stable, topics...) }) // each partition has its own error
	high, _ = ask.Offsets(brief, m.Source, logread.HighWatermark, topics...)
	both.Wait()
	ends := wavenote.Ends{}
	for k, end := range high.Known() {
		p := s.View.Partition(k.Topic, k.Partition)
		if p == nil || p.Record == nil {
			// The ledger knows no copy of the partition.
			continue
		}
		// Moved clients could be told a lower end if the copy lags. They could also if its progress (Position) was stored in the ledger
		// only lately, as its checkpoint, because other instances may not have read that yet.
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
