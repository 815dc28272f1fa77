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

// sleepers is the topics in which each group of a source has offsets.
type sleepers struct {
	topics map[string][]string
	err    error
	at     time.Time
}

// wholes returns the mirrors that a request is about.
func (s *Service) wholes(name string) ([]string, error) {
	hasFront := func(m string) bool { return s.HasFront(m) || s.Front(m) != nil } // the ledger learns of this instance's a moment later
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

// Watch begins or ends a watch. Its end makes the fronts forget what they have seen.
func (s *Service) Watch(ctx context.Context, w switchover.WatchRequest) (*switchover.Proposals, error) {
	mirrors, err := s.wholes(w.Mirror)
	if err != nil {
		return nil, err
	}
	var notes []*ledger.Note
	for _, mirror := range mirrors {
		if !w.On {
			notes = append(notes, wavenote.WatchNote.Tombstone(mirror))
		} else if !s.asked(mirror) {
			notes = append(notes, wavenote.WatchNote.New(mirror, time.Now().UTC()))
		}
	}
	if err := s.Writer.PutNotes(ctx, notes...); err != nil {
		return nil, switchover.Unavailable(err)
	}
	return s.Propose(ctx, w.Mirror)
}

func (s *Service) asked(mirror string) bool { return wavenote.WatchNote.Find(s.View, mirror) != nil }

// Propose plans the waves of a mirror, or of all. It changes nothing.
func (s *Service) Propose(ctx context.Context, name string) (*switchover.Proposals, error) {
	mirrors, err := s.wholes(name)
	if err != nil {
		return nil, err
	}
	if !s.View.Fresh() {
		return nil, switchover.Unavailable(errors.New(string(sites.Unread)))
	}
	out := &switchover.Proposals{Mirrors: []switchover.Proposal{}}
	for _, mirror := range mirrors {
		p := switchover.Proposal{Mirror: mirror, At: time.Now().UTC(), Watching: s.asked(mirror) || len(s.Siblings(mirror)) > 0}
		if p.Watching {
			s.fill(ctx, &p)
		}
		out.Mirrors = append(out.Mirrors, p)
	}
	return out, nil
}

func (s *Service) fill(ctx context.Context, p *switchover.Proposal) {
	f := s.survey()
	seen := s.seen()
	e := s.estate(f, p.Mirror, seen.Uses)
	parts := append([]string{p.Mirror}, s.Selection(p.Mirror).Waves()...)
	asleep := s.sleepers(ctx, p.Mirror, e)
	taken := slices.DeleteFunc(slices.Clone(f.names), func(name string) bool { return slices.Contains(parts, name) })
	p.Since = seen.Since
	p.Plan = e.Propose(parts, taken, asleep.topics)
	if p.Since.IsZero() {
		p.Since = p.At
	}
	if asleep.err != nil {
		p.Warnings = append(p.Warnings,
			fmt.Sprintf("readers that are asleep are missing, because the source did not tell its groups' offsets (%v)", asleep.err))
	}
	if p.At.Sub(seen.Missed) < waves.Memory {
		p.Warnings = append(p.Warnings,
			fmt.Sprintf("some clients are missing, because an instance keeps at most %d uses of names", waves.MostUses))
	}
	unwatched, _ := s.unwatched(f, p.Mirror)
	for _, silent := range unwatched {
		p.Warnings = append(p.Warnings, silent.Cause)
	}
}

// sleepers asks the source at most once a minute, because the page keeps asking.
func (s *Service) sleepers(ctx context.Context, mirror string, e *waves.Estate) sleepers {
	s.mu.Lock()
	found := s.asleep[mirror]
	s.mu.Unlock()
	m, err := s.Mirror(mirror)
	if time.Since(found.at) < waves.Renewal || err != nil || m.Group == nil {
		return found
	}
	ctx, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
	defer cancel()
	offsets, err := groupmove.Committed(ctx, m.Source, s.Apart(m).Group, func(topic string) bool { return e.Staying("", topic) })
	found = sleepers{map[string][]string{}, err, time.Now()}
	for group, of := range offsets {
		if group != ledger.Group {
			found.topics[group] = slices.Sorted(maps.Keys(of))
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.asleep[mirror] = found
	return found
}
