package seating

import (
	"context"
	"errors"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupmove"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/members/seatnote"
	"github.com/lockstep-kafka/lockstep/internal/members/seats"
)

// StoreTimeouts stores consumer groups' session and rebalance timeouts in the ledger, so that a later switch can give the groups' seats
// timeouts that are long enough. The map seen has the timeouts with which members have joined through a front, by group. A stored timeout
// is only ever raised.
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

// SweepTimeouts deletes from the ledger the session and rebalance timeouts of the groups that have no members. These timeouts were stored
// for creating seats, and an empty group needs no seats.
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
