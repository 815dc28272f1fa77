package seating

import (
	"context"
	"errors"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupmove"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/members/seatnote"
	"github.com/lockstep-kafka/lockstep/internal/members/seats"
)

// StoreTimeouts stores those that a front has heard, as far as they are longer than the stored ones.
func (c Cluster) StoreTimeouts(ctx context.Context, heard map[string]seats.Timeouts) error {
	var notes []*ledger.Note
	for group, timeouts := range heard {
		stored := c.Book.Timeouts(group)
		longest := stored.Max(timeouts)
		if longest != stored {
			notes = append(notes, seatnote.GroupTimeouts{Name: group, Timeouts: longest}.Note())
		}
	}
	return c.Writer.PutNotes(ctx, notes...)
}

// SweepTimeouts removes those of the groups that have no members.
func (c Cluster) SweepTimeouts(ctx context.Context) error {
	var names []string
	for _, n := range seatnote.TimeoutsNote.All(c.Book.View) {
		g, _ := seatnote.TimeoutsNote.Read(n) // one that can't be read stays
		if g != nil {
			names = append(names, g.Name)
		}
	}
	members, err := groupmove.MembersOf(ctx, c.Client, names)
	empty := seatnote.TimeoutsNote.Expired(c.Book.View, func(_ string, g *seatnote.GroupTimeouts) bool {
		ids, known := members[g.Name]
		return known && len(ids) == 0
	})
	return errors.Join(err, c.Writer.PutNotes(ctx, empty...))
}
