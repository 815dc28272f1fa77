package cli

import (
	"fmt"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/detach"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// mostGroupWaits is how many groups with metadata are shown without --wide. Each takes several lines.
const mostGroupWaits = 3

// addGroupWaits names the groups whose commits may not hold at the brokers, and says what makes each safe.
func (d *detachFlags) addGroupWaits(a *answer, reports []*detach.Report) {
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
	a.some(len(all), mostGroupWaits, func(i int) {
		r, w := all[i].topic, all[i].GroupWait
		a.entry(markWarning, fmt.Sprintf("Group %s could skip records of %s at the brokers: "+
			"its commits have metadata that may count from the old offsets, as Parallel Consumer's does",
			problem.Name(w.Group, len(w.Group)), r.Topic))
		switch {
		case r.KeepsOffsets:
			a.say("  Leave its consumers at the address that they use now, until it has finished a record from after the detach in %s, "+
				"or commits without metadata.",
				problem.ListCounted("partition", numbers(w.Partitions), mostEntries))
		case r.State == ledger.Detached:
			a.say("  Don't start its consumers yet. Run %s, let them finish their records through Lockstep, and detach again. "+
				"Or remove the metadata, so that they repeat what they had finished beyond their offsets:",
				problem.Run("detach --undo --topic", r.Topic))
			// The partitions are named, because the tool would move one without a commit to its end.
			where := r.Topic + ":" + strings.Join(numbers(w.Partitions), ",")
			a.command(problem.Tool("kafka-consumer-groups.sh --bootstrap-server",
				d.brokers, "--group="+w.Group, "--topic="+where, "--reset-offsets", "--to-current", "--execute"))
		default:
			a.say("  Let its consumers finish their records through Lockstep, so that they commit without metadata. " +
				"Otherwise the detach says how to remove the metadata.")
		}
	})
}

func numbers(partitions []int32) (out []string) {
	for _, p := range partitions {
		out = append(out, fmt.Sprint(p))
	}
	return out
}
