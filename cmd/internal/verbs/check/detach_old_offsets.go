package check

import (
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// checkOldOffsets reports which topics keep their offsets after a detach. In such a topic, the destination's brokers store each record at
// the offset that it has on the source.
//
// toFill holds the partitions that are still to be filled. withRoom lists the topics in toFill that will be filled beyond the source's
// offsets, and so won't keep their offsets. view may be nil.
func (k *checker) checkOldOffsets(mirror string, view *ledger.View, selected kadm.TopicDetails, toFill kadm.TopicsSet, withRoom []string) {
	const what, shown = "old offsets", 5
	var kept, lost, shifted []string
	for _, topic := range selected.Names() {
		keeps := !slices.Contains(withRoom, topic)
		moved := false
		for n := range selected[topic].Partitions {
			var p *ledger.Partition
			var f *ledger.Fill
			if view != nil {
				p = view.Partition(topic, n)
				f = view.Fill(topic, n)
			}
			if p == nil || f == nil {
				keeps = keeps && toFill.Lookup(topic, n)
				continue
			}
			// lead is the brokers' offset minus the source's offset. A hole takes up an offset on the source but none in the copy, so each
			// hole lowers lead by one. The topic loses its offsets if lead is negative, or if the log was filled beyond the source's
			// offsets on purpose (Room). Any other positive lead counts as shifted, which a recopy can repair.
			lead, _ := p.Lead()
			keeps = keeps && f.Room == 0 && lead >= 0
			moved = moved || f.Shifted(p)
		}
		switch {
		case !keeps:
			lost = append(lost, topic)
		case moved:
			shifted = append(shifted, topic)
		default:
			kept = append(kept, topic)
		}
	}
	some := func(topics []string) string {
		if len(topics) > shown {
			return strings.Join(topics[:shown], ", ") + ", …; --wide lists all that keep them"
		}
		return strings.Join(topics, ", ")
	}
	if len(lost) > 0 {
		k.add(Warn, mirror, what,
			"at the brokers they are not kept for %d of %s (%s). "+
				"Compacted topics keep none, nor do those with transactions, with room for holes or without a fill",
			len(lost), plural.Of(len(selected), "topic"), some(lost)).
			adviseWith(afterFullStop, "A detach adjusts groups; for offsets that are stored elsewhere, see docs/how-to/detach.md")
	}
	if len(shifted) > 0 {
		k.add(Warn, mirror, what, "at the brokers they have shifted in %s (%s)", plural.Of(len(shifted), "topic"), some(shifted)).
			advise("before the failover, %s brings them back", problem.Run("recopy --mirror", mirror, "--shifted"))
	}
	if len(kept) > 0 {
		k.add(OK, mirror, what, "at the brokers they are kept for %s: %s", plural.Of(len(kept), "topic"), strings.Join(kept, ", "))
	}
}
