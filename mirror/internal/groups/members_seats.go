package groups

import (
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/members/seatnote"
	"github.com/lockstep-kafka/lockstep/internal/members/seats"
)

// Before a planned switch, a running group has seats here. They are no clients, so its offsets go on following the source, and
// are committed as one of the seats.

var errSeating = errors.New("a switch is building the group here")

// withoutSeats takes the groups that have only vacant seats for empty.
func (s *Sync) withoutSeats(groups map[string]listedGroup) {
	for name, g := range groups {
		if g.active && s.o.Seats.Vacant(name) {
			g.active = false
			groups[name] = g
		}
	}
}

// commitAsAnybody commits as a seat if the group has one, and otherwise without a member.
func (s *Sync) commitAsAnybody(ctx context.Context, group string, list []groupCommit, x pass) []error {
	seat, attempt, seated := s.o.Seats.Committer(group, x.fenced)
	if !seated {
		seat = seats.Name{Generation: -1}
	}
	errs := s.dst.commit(ctx, group, seat, list)
	if _, answered := errors.AsType[*kerr.Error](errs[0]); seated && errs[0] != nil && !answered {
		s.mu.Lock()
		if !slices.Contains(s.doubts, attempt) {
			s.doubts = append(s.doubts, attempt)
		}
		s.mu.Unlock()
	}
	vacant := s.o.Seats.Vacant(group)
	for i, err := range errs {
		if vacant && err != nil && commitReason(err) == Active {
			errs[i] = errSeating
		}
	}
	return errs
}

// tellDoubts lets a switch know that a seat's commit may still land (W43). It must precede whatever that switch waits for.
func (s *Sync) tellDoubts(ctx context.Context) error {
	s.mu.Lock()
	s.doubts = slices.DeleteFunc(s.doubts, func(a seatnote.Attempt) bool {
		return !s.o.Seats.Untaken(a) || seatnote.DoubtNote.Find(s.o.Notes, a.ID()) != nil
	})
	untold := slices.Clone(s.doubts)
	s.mu.Unlock()
	for _, a := range untold {
		if err := s.putNotes(ctx, seatnote.DoubtNote.New(a.ID(), a)); err != nil {
			return err
		}
	}
	return nil
}
