package gates

import (
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// warnOfShiftedOffsets warns of the partitions whose records have higher offsets in the destination's brokers than on the source. Clients
// would see these offsets after a detach, so offsets that they store outside Kafka would become wrong. The switch is not refused, because a
// switch changes no offset that clients see, and a detach adjusts the groups' offsets.
func (f *findings) warnOfShiftedOffsets(view *ledger.View, mirror string) {
	var names []string
	for _, p := range view.All() {
		if p.Record != nil && p.Record.Mirror == mirror && view.Fill(p.Topic, p.Partition).Shifted(p) {
			names = append(names, partitionName(p.Topic, p.Partition))
		}
	}
	if len(names) > 0 {
		f.warn("after a detach an old offset would name another record in "+some("partition", names)+
			", because of a repeated batch, a truncation or a write past Lockstep",
			f.commands.Sprintf("if offsets are stored outside of groups, bring them back before the switch with %s",
				problem.Run("recopy --mirror", mirror, "--shifted")))
	}
}
