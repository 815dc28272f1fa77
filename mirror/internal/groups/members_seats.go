package groups

import (
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/members/seatnote"
	"github.com/lockstep-kafka/lockstep/internal/members/seats"
)

// errSeating is the error for a commit that was refused while the group's only members on the destination are seats. Lockstep creates seats
// for each running group before a planned switch. Seats are not clients, so Lockstep goes on copying the group's offsets, and commits with
// a seat's member id.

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

// saveUnconfirmedCommits stores in the ledger that Lockstep committed offsets with a seat's member id, and got no response. The broker may
// still apply such a commit later (W43). A switch must know this before it continues. So call saveUnconfirmedCommits before completing any
// step that the switch waits for.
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
