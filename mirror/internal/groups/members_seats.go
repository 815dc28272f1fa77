package groups

import (
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/members/seatnote"
	"github.com/lockstep-kafka/lockstep/internal/members/seats"
)

// Before a planned switch, Lockstep creates seats on the destination for each running group. Seats are not clients, so the group's offsets
// are still copied from the source. They are committed in the name of one of the seats.

var errSeating = errors.New("a switch is building the group here")

// ignoreVacantSeats marks a group as empty if its only members are seats that no consumer has taken over.
func (s *Sync) ignoreVacantSeats(groups map[string]listedGroup) {
	for name, g := range groups {
		if g.active && s.o.Seats.Vacant(name) {
			g.active = false
			groups[name] = g
		}
	}
}

// commitMaybeAsSeat commits offsets in the name of a seat if the group has a seat, and otherwise without a member id.
func (s *Sync) commitMaybeAsSeat(ctx context.Context, group string, list []partitionCommit, x syncPass) []error {
	seat, attempt, seated := s.o.Seats.Committer(group, x.fenced)
	if !seated {
		seat = seats.Name{Generation: -1}
	}
	errs := s.dst.commit(ctx, group, seat, list)
	if _, responded := errors.AsType[*kerr.Error](errs[0]); seated && errs[0] != nil && !responded {
		s.mu.Lock()
		if !slices.Contains(s.unconfirmedAttempts, attempt) {
			s.unconfirmedAttempts = append(s.unconfirmedAttempts, attempt)
		}
		s.mu.Unlock()
	}
	vacant := s.o.Seats.Vacant(group)
	for i, err := range errs {
		if vacant && err != nil && commitReason(err) == HasMembers {
			errs[i] = errSeating
		}
	}
	return errs
}

// saveUnconfirmedCommits stores in the ledger that a commit in a seat's name got no response, and so may still be applied (W43). The switch
// must learn of this in time. So call saveUnconfirmedCommits before completing any step that the switch waits for.
func (s *Sync) saveUnconfirmedCommits(ctx context.Context) error {
	s.mu.Lock()
	s.unconfirmedAttempts = slices.DeleteFunc(s.unconfirmedAttempts, func(a seatnote.Attempt) bool {
		return !s.o.Seats.HasVacantSeats(a) || seatnote.UnconfirmedCommitNote.Find(s.o.Notes, a.ID()) != nil
	})
	unsaved := slices.Clone(s.unconfirmedAttempts)
	s.mu.Unlock()
	for _, a := range unsaved {
		if err := s.putNotes(ctx, seatnote.UnconfirmedCommitNote.New(a.ID(), a)); err != nil {
			return err
		}
	}
	return nil
}
