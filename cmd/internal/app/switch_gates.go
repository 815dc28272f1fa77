package app

import (
	"context"

	"github.com/lockstep-kafka/lockstep/cmd/internal/clients/parity"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/members/seatnote"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/gates"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
)

// switchGates runs the checks before a switch, which show whether clients can move from a mirror's source to h's cluster. running is the
// configuration in effect.
func (h *clusterPart) switchGates(ctx context.Context, running *config.Config, c switchover.Clusters) []switchover.Gate {
	if m := running.MirrorNamed(c.Mirror); m != nil {
		topics, _ := h.unmirroredTopics()
		all := gates.Run(ctx, gates.Options{
			Orphan: func(topic string) *deletenote.Deletion { return deletenote.Orphan(h.view, topic) },
			Comparer: parity.Clusters{
				Config: m, Login: running.Destination, Source: c.Source, Destination: c.Destination, Notes: h.view,
				MaxGroups: gates.GroupsCompared, Renaming: h.renaming(running),
			},
			Unfenced: h.view.ClientLocation(c.Mirror).Unfenced,
			Seats:    seatnote.Reader{View: h.view}, TwoSites: running.TwoWay(), Clients: h.clients,
			Clusters: c, Config: m, Listeners: running.Listeners, Ledger: h.view, ACLs: h.aclDiff, Groups: h.groupOffsets, Topics: topics,
		})
		if m.SameOffsets.Enabled {
			all = append(all, gates.SameOffsets(h.view, m.Name))
		}
		return all
	}
	return []switchover.Gate{
		switchover.RefuseEvenForced("mirror", "this instance's configuration has no mirror "+c.Mirror, "ask an instance that has it"),
	}
}
