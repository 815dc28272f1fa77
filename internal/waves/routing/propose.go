package routing

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/groups/groupmove"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
)

// groupTopics is a cached list of the topics for which each consumer group of a source has committed offsets. It lets a proposal of waves
// include consumers that are not running.
type groupTopics struct {
	topics map[string][]string
	err    error
	at     time.Time
}

// requestedMirrors returns the mirrors that an operator's request about waves applies to. An empty name selects all mirrors that have a
// front. A mirror's name selects that mirror, and a wave's name selects the wave's mirror.
func (s *Service) requestedMirrors(name string) ([]string, error) {
	// Check this instance's own fronts too, because they appear in the ledger only after a short delay.
	hasFront := func(m string) bool { return s.HasFront(m) || s.Front(m) != nil }
	if name == "" {
		return slices.DeleteFunc(slices.Sorted(maps.Keys(s.layout.Load().selections)), func(m string) bool {
			return s.IsWave(m) || !hasFront(m)
		}), nil
	}
	m, err := s.Mirror(name)
	if err != nil {
		return nil, err
	}
	name = m.Waves.Mirror()
	if !hasFront(name) {
		return nil, &control.Error{
			Kind:   control.Refused,
			Cause:  "no listener is a front of mirror " + name + ", so nothing sees its clients",
			Remedy: "add a listener with `switch: " + name + "`",
		}
	}
	return []string{name}, nil
}

// Watch makes the fronts begin or stop tracking what their clients use, for `lockstep waves --watch`. When the tracking stops, the fronts
// discard their observations.
func (s *Service) Watch(ctx context.Context, w switchover.WatchRequest) (*switchover.Proposals, error) {
	mirrors, err := s.requestedMirrors(w.Mirror)
	if err != nil {
		return nil, err
	}
	var notes []*ledger.Note
	for _, mirror := range mirrors {
		if !w.On {
			notes = append(notes, wavenote.WatchNote.Tombstone(mirror))
		} else if !s.watchRequested(mirror) {
			notes = append(notes, wavenote.WatchNote.New(mirror, time.Now().UTC()))
		}
	}
	if err := s.Writer.PutNotes(ctx, notes...); err != nil {
		return nil, switchover.Unavailable(err)
	}
	return s.Propose(ctx, w.Mirror)
}

func (s *Service) watchRequested(mirror string) bool {
	return wavenote.WatchNote.Find(s.View, mirror) != nil
}

// Propose plans the waves of the named mirror, or of all mirrors if name is empty. It changes nothing.
func (s *Service) Propose(ctx context.Context, name string) (*switchover.Proposals, error) {
	mirrors, err := s.requestedMirrors(name)
	if err != nil {
		return nil, err
	}
	if !s.View.Fresh() {
		return nil, switchover.Unavailable(errors.New(string(sites.Unread)))
	}
	out := &switchover.Proposals{Mirrors: []switchover.Proposal{}}
	for _, mirror := range mirrors {
		p := switchover.Proposal{Mirror: mirror, At: time.Now().UTC(), Watching: s.watchRequested(mirror) || len(s.Siblings(mirror)) > 0}
		if p.Watching {
			s.buildProposal(ctx, &p)
		}
		out.Mirrors = append(out.Mirrors, p)
	}
	return out, nil
}

func (s *Service) buildProposal(ctx context.Context, p *switchover.Proposal) {
	f := s.fullSiblingIndex()
	seen := s.allUses()
	e := s.topology(f, p.Mirror, seen.Uses)
	parts := append([]string{p.Mirror}, s.Selection(p.Mirror).Waves()...)
	committed := s.readGroupTopics(ctx, p.Mirror, e)
	taken := slices.DeleteFunc(slices.Clone(f.names), func(name string) bool { return slices.Contains(parts, name) })
	p.Since = seen.Since
	p.Plan = e.Propose(parts, taken, committed.topics)
	if p.Since.IsZero() {
		p.Since = p.At
	}
	if committed.err != nil {
		p.Warnings = append(p.Warnings,
			fmt.Sprintf("readers that are asleep are missing, because the source did not tell its groups' offsets (%v)", committed.err))
	}
	if p.At.Sub(seen.Missed) < waves.Memory {
		p.Warnings = append(p.Warnings,
			fmt.Sprintf("some clients are missing, because an instance keeps at most %d uses of names", waves.MaxUses))
	}
	unreported, _ := s.unreportedInstances(f, p.Mirror)
	for _, silent := range unreported {
		p.Warnings = append(p.Warnings, silent.Cause)
	}
}

// readGroupTopics returns the topics for which each of the source's groups has committed offsets. It queries the source at most once a
// minute, because the status page keeps requesting proposals.
func (s *Service) readGroupTopics(ctx context.Context, mirror string, e *waves.Topology) groupTopics {
	s.mu.Lock()
	found := s.groupTopics[mirror]
	s.mu.Unlock()
	m, err := s.Mirror(mirror)
	if time.Since(found.at) < waves.Renewal || err != nil || m.Group == nil {
		return found
	}
	ctx, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
	defer cancel()
	offsets, err := groupmove.Committed(ctx, m.Source, s.WithoutMovedGroups(m).Group, func(topic string) bool {
		return e.Staying("", topic)
	})
	found = groupTopics{map[string][]string{}, err, time.Now()}
	for group, of := range offsets {
		if group != ledger.Group {
			found.topics[group] = slices.Sorted(maps.Keys(of))
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.groupTopics[mirror] = found
	return found
}
