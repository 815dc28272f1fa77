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

// ended returns the attempts that have ended and still call their seats vacant.
func (c Cluster) ended() (all []seatnote.Attempt) {
	for _, n := range seatnote.VacantNote.All(c.Book.View) {
		if a, _ := seatnote.VacantNote.Read(n); a != nil && c.over(*a) { // the seats of an unreadable one expire
			all = append(all, *a)
		}
	}
	return all
}

// over reports whether an attempt, which is one try of a switch, has ended. Until then, its clients may still come for its seats.
func (c Cluster) over(a seatnote.Attempt) bool {
	st := c.Book.View.ClientLocation(a.Mirror)
	laterAttemptBegun := st.Attempt > a.Number
	movedOrGivenUp := st.Attempt == a.Number && !st.Moving
	return laterAttemptBegun || movedOrGivenUp
}

// Clear removes the seats of the attempts that were given up, and leaves those of the others to their clients. Any instance may
// call it at any time.
func (c Cluster) Clear(ctx context.Context) (err error) {
	for _, a := range c.ended() {
		err = errors.Join(err, c.clear(ctx, a))
	}
	return err
}

func (c Cluster) clear(ctx context.Context, a seatnote.Attempt) error {
	var over []*ledger.Note
	if c.Book.Untaken(a) {
		own := func(name string) bool {
			g := c.Book.Group(name)
			return g != nil && g.Attempt == a
		}
		groups, unlisted := groupmove.ActiveGroups(ctx, c.Client, own)
		// The members were described first. If the ledger still calls them vacant afterwards, none of them is a client, or the seat of a
		// later attempt.
		now, err := c.Book.View.Sync(ctx, time.Now())
		if err != nil {
			return err
		}
		c.Book.View = now.View() // all that follows reads through it, own too
		groups = slices.DeleteFunc(groups, func(g groupmove.Group) bool { return !own(g.Name) || !c.Book.Untaken(a) })
		if _, err := groupmove.RemoveMembers(ctx, c.Client, groups); err != nil || unlisted != nil {
			return cmp.Or(err, unlisted)
		}
		over = seatnote.GroupNote.Expired(c.Book.View, func(_ string, g *seatnote.Group) bool { return g.Attempt == a })
	}
	return c.Writer.PutNotes(ctx, append(over, seatnote.DoubtNote.Tombstone(a.ID()), seatnote.VacantNote.Tombstone(a.ID()))...)
}

// Sweep removes the notes of the groups in which no seat is a member any more.
func (c Cluster) Sweep(ctx context.Context) error {
	view := c.Book.View
	noted := map[*ledger.Note]*seatnote.Group{}
	done := func(a seatnote.Attempt) bool { return seatnote.VacantNote.Find(view, a.ID()) == nil }
	var names []string
	for _, n := range seatnote.GroupNote.All(view) {
		if g, _ := seatnote.GroupNote.Read(n); g != nil && done(g.Attempt) { // one that can't be read stays
			noted[n] = g
			names = append(names, g.Name)
		}
	}
	// Each coordinator is asked by name, because a list silently lacks the groups of one that is away.
	members, err := groupmove.MembersOf(ctx, c.Client, names)
	over := seatnote.DoubtNote.Expired(view, func(_ string, a *seatnote.Attempt) bool { return done(*a) })
	for n, g := range noted {
		if ids, known := members[g.Name]; known && !slices.ContainsFunc(ids, func(id string) bool { return g.Seat(id) != nil }) {
			over = append(over, n.Tombstone())
		}
	}
	return errors.Join(err, c.Writer.PutNotes(ctx, over...))
}
