package cli

import (
	"fmt"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/detach"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// maxGroupWarnings limits the warnings about consumer groups that could skip records after a detach. It doesn't apply with --wide. The
// limit is low because each warning takes several lines.
const maxGroupWarnings = 3

// addGroupWarnings warns of the groups that could skip records after a detach, and says for each group how to avoid that. Some applications
// list their finished records in a commit's metadata, relative to the committed offset. A detach can change the offsets but doesn't change
// that metadata, so such an application would treat the wrong records as finished.
func (d *detachFlags) addGroupWarnings(a *textOutput, reports []*detach.Report) {
	type entry struct {
		topic *detach.Report
		detach.GroupWait
	}
	var all []entry
	for _, r := range reports {
		for _, w := range r.GroupWaits {
			all = append(all, entry{r, w})
		}
	}
	a.addLimited(len(all), maxGroupWarnings, func(i int) {
		r, w := all[i].topic, all[i].GroupWait
		a.entry(iconWarning, fmt.Sprintf("Group %s could skip records of %s at the brokers: "+
			"its commits have metadata that may count from the old offsets, as Parallel Consumer's does",
			problem.Name(w.Group, len(w.Group)), r.Topic))
		switch {
		case r.KeepsOffsets:
			a.printf("  Leave its consumers at the address that they use now, until it has finished a record from after the detach in %s, "+
				"or commits without metadata.",
				problem.ListCounted("partition", formatPartitions(w.Partitions), maxEntries))
		case r.State == ledger.Detached:
			a.printf("  Don't start its consumers yet. Run %s, let them finish their records through Lockstep, and detach again. "+
				"Or remove the metadata, so that they repeat what they had finished beyond their offsets:",
				problem.Run("detach --undo --topic", r.Topic))
			// The suggested command lists the partitions explicitly. Otherwise kafka-consumer-groups.sh would move the group to the end of
			// every partition that has no committed offset.
			where := r.Topic + ":" + strings.Join(formatPartitions(w.Partitions), ",")
			a.command(problem.Tool("kafka-consumer-groups.sh --bootstrap-server",
				d.brokers, "--group="+w.Group, "--topic="+where, "--reset-offsets", "--to-current", "--execute"))
		default:
			a.printf("  Let its consumers finish their records through Lockstep, so that they commit without metadata. " +
				"Otherwise the detach says how to remove the metadata.")
		}
	})
}

func formatPartitions(partitions []int32) (out []string) {
	for _, p := range partitions {
		out = append(out, fmt.Sprint(p))
	}
	return out
}
