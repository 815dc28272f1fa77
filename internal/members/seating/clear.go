package seating

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupmove"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/members/seatnote"
)

// endedAttempts returns the switch attempts that have ended, and whose seats the ledger still lists as vacant (not taken over by clients).
func (c Destination) endedAttempts() (all []seatnote.Attempt) {
	for _, n := range seatnote.VacantNote.All(c.Notes.View) {
		if a, _ := seatnote.VacantNote.Read(n); a != nil && c.hasEnded(*a) {
			// a is nil if the ledger entry is unreadable. That attempt is left out, and its seats leave their groups when their sessions
			// expire.
			all = append(all, *a)
		}
	}
	return all
}

// hasEnded reports whether a switch attempt has ended. Until then, clients may still take over the attempt's seats.
func (c Destination) hasEnded(a seatnote.Attempt) bool {
	st := c.Notes.View.ClientLocation(a.Mirror)
	laterAttemptBegun := st.Attempt > a.Number
	movedOrGivenUp := st.Attempt == a.Number && !st.Moving
	return laterAttemptBegun || movedOrGivenUp
}

// Clear removes the seats of the switch attempts that were given up. The seats of successful attempts remain for their clients. Any
// instance may call Clear at any time.
func (c Destination) Clear(ctx context.Context) (err error) {
	for _, a := range c.endedAttempts() {
		err = errors.Join(err, c.clearAttempt(ctx, a))
	}
	return err
}

func (c Destination) clearAttempt(ctx context.Context, a seatnote.Attempt) error {
	var over []*ledger.Note
	if c.Notes.HasVacantSeats(a) {
		own := func(name string) bool {
			g := c.Notes.Group(name)
			return g != nil && g.Attempt == a
		}
		groups, unlisted := groupmove.ActiveGroups(ctx, c.Client, own)
		// Only members that are unused seats of this switch attempt may be removed. To check that, the ledger is read to its end after the
		// groups were described. If the ledger still says that no client has taken these seats over, the described members can't include a
		// client or a seat of a later attempt.
		now, err := c.Notes.View.Sync(ctx, time.Now())
		if err != nil {
			return err
		}
		c.Notes.View = now.View() // All later reads use the updated copy of the ledger, including those in the function own.
		groups = slices.DeleteFunc(groups, func(g groupmove.Group) bool { return !own(g.Name) || !c.Notes.HasVacantSeats(a) })
		if _, err := groupmove.RemoveMembers(ctx, c.Client, groups); err != nil || unlisted != nil {
			return cmp.Or(err, unlisted)
		}
		over = seatnote.GroupNote.Expired(c.Notes.View, func(_ string, g *seatnote.Group) bool { return g.Attempt == a })
	}
	return c.Writer.PutNotes(ctx, append(over, seatnote.UnconfirmedCommitNote.Tombstone(a.ID()), seatnote.VacantNote.Tombstone(a.ID()))...)
}

// Sweep cleans up the ledger entries that list each group's seats. It deletes a group's entry once all of these seats have left the group.
func (c Destination) Sweep(ctx context.Context) error {
	view := c.Notes.View
	noted := map[*ledger.Note]*seatnote.Group{}
	done := func(a seatnote.Attempt) bool { return seatnote.VacantNote.Find(view, a.ID()) == nil }
	var names []string
	for _, n := range seatnote.GroupNote.All(view) {
		if g, _ := seatnote.GroupNote.Read(n); g != nil && done(g.Attempt) { // an unreadable note is kept
			noted[n] = g
			names = append(names, g.Name)
		}
	}
	// The groups are described by name, because ListGroups silently omits the groups of an unavailable coordinator.
	members, err := groupmove.MembersOf(ctx, c.Client, names)
	over := seatnote.UnconfirmedCommitNote.Expired(view, func(_ string, a *seatnote.Attempt) bool { return done(*a) })
	for n, g := range noted {
		if ids, known := members[g.Name]; known && !slices.ContainsFunc(ids, func(id string) bool { return g.Seat(id) != nil }) {
			over = append(over, n.Tombstone())
		}
	}
	return errors.Join(err, c.Writer.PutNotes(ctx, over...))
}
