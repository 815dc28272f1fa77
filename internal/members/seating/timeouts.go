package seating

import (
	"context"
	"errors"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupmove"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/members/seatnote"
	"github.com/lockstep-kafka/lockstep/internal/members/seats"
)

// StoreTimeouts stores in the ledger the groups' timeouts that a front has seen, if they are longer than the stored timeouts.
func (c Destination) StoreTimeouts(ctx context.Context, seen map[string]seats.Timeouts) error {
	var notes []*ledger.Note
	for group, timeouts := range seen {
		stored := c.Notes.Timeouts(group)
		longest := stored.Max(timeouts)
		if longest != stored {
			notes = append(notes, seatnote.GroupTimeouts{Name: group, Timeouts: longest}.Note())
		}
	}
	return c.Writer.PutNotes(ctx, notes...)
}

// SweepTimeouts removes the stored timeouts of the groups that have no members.
func (c Destination) SweepTimeouts(ctx context.Context) error {
	var names []string
	for _, n := range seatnote.TimeoutsNote.All(c.Notes.View) {
		g, _ := seatnote.TimeoutsNote.Read(n) // an unreadable note is kept
		if g != nil {
			names = append(names, g.Name)
		}
	}
	members, err := groupmove.MembersOf(ctx, c.Client, names)
	empty := seatnote.TimeoutsNote.Expired(c.Notes.View, func(_ string, g *seatnote.GroupTimeouts) bool {
		ids, known := members[g.Name]
		return known && len(ids) == 0
	})
	return errors.Join(err, c.Writer.PutNotes(ctx, empty...))
}
