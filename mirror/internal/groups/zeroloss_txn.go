package groups

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// Outcomes is the journal of zero_loss, where that protects transactions. A failover then keeps a transaction only if the
// journal has its commit, so its offsets must neither come earlier nor be missing.
type Outcomes interface {
	// Decides reports whether the journal has a say now.
	Decides() bool
	// PendingGroups returns those of some groups whose offsets, as they were read before the call, may come from a
	// transaction that a failover would leave out.
	PendingGroups(ctx context.Context, read []string) (map[string]bool, error)
	// Committed returns the offsets that a failover must give the groups.
	Committed() []zeroloss.Offset
}

var errPending = errors.New("a transaction that moves its offsets has no outcome on the destination yet")

// readDecided is cluster.offsets for the source, but passes no offset on that is ahead of the journal (Z14). Behind the fence
// of a planned switch the source lives, and every marker arrives. reading bounds only the requests to the source.
func (s *Sync) readDecided(
	ctx, reading context.Context,
	names []string,
	x pass,
	take func(string, []kmsg.OffsetFetchResponseGroupTopic, error),
) {
	if s.outcomes == nil || x.fenced {
		s.src.offsets(reading, names, take)
		return
	}
	var read []string
	answers := map[string][]kmsg.OffsetFetchResponseGroupTopic{}
	s.src.offsets(reading, names, func(name string, ts []kmsg.OffsetFetchResponseGroupTopic, err error) {
		if err != nil || !s.outcomes.Decides() {
			take(name, ts, err)
		} else {
			read = append(read, name)
			answers[name] = ts
		}
	})
	if len(read) == 0 {
		return
	}
	pending, err := s.outcomes.PendingGroups(ctx, read)
	for _, name := range read {
		if pending[name] {
			take(name, nil, errPending)
		} else {
			take(name, answers[name], err)
		}
	}
}

// UseOutcomes must be called before Run.
func (s *Sync) UseOutcomes(o Outcomes) { s.outcomes = o }

// raise gives the groups of some partitions that stop the offsets of their last transactions. Those need not wait at the gate,
// because the stops append the output.
func (s *Sync) raise(parts partSet) {
	if s.outcomes == nil {
		return
	}
	for _, o := range s.outcomes.Committed() {
		p := s.find(o.Topic, o.Partition)
		switch {
		case !parts[p]:
			continue // The partition is not among those that stop.
		case p.bounds.Replaced:
			continue // The source has another topic of that name now, whose offsets mean nothing here.
		case !s.o.Match(o.Group):
			continue // The mirror doesn't select the group.
		}

		s.mu.Lock()
		if e := s.group(o.Group).add(p, s.cycles, s.now()); e.src.At < o.Offset {
			c := commit{Offset: Offset{o.Offset, -1}, meta: metaHash(&o.Metadata), text: &o.Metadata}
			if e.read.At <= o.Offset || !e.held {
				e.read = c // Only a higher offset that waits at the gate is kept.
			}
			e.told = true
			e.outdated = false
			e.absent = false
			e.unread = 0
			e.release(c)
		}
		s.mu.Unlock()
	}
}
