package verdict

import (
	"fmt"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// KindInterruptions is the kind of the warning that a partition's entry in the ledger will soon be full.
const KindInterruptions = "interruptions"

// spansLeftAtWarning leaves seven weeks at ten interruptions a day. The mirror has rebuilt a compacted partition before that, if it could.
const spansLeftAtWarning = 500

// countSpans warns of a partition that is about to fail because of [epoch.MaxSpans]. Only a new copy has fewer spans. The standby lacks the
// topic while that copy is made, so a person must choose the time.
func (c *LedgerCounts) countSpans(e PartitionFacts) {
	if e.Record.State != epoch.StateMirroring || len(e.Record.Log.Spans) < epoch.MaxSpans-spansLeftAtWarning {
		return
	}
	c.Findings.Add("partition", nameOf(e.Partition), problem.Problem{
		Kind:  KindInterruptions,
		Title: "near the limit of interruptions",
		Cause: fmt.Sprintf("Lockstep keeps track of each restart until retention deletes the records from that time, "+
			"and a partition is FAILED after %d", epoch.MaxSpans),
		Remedy:  "Copy the topic again, at a time when you can do without its copy.",
		Command: problem.Run("recopy --topic", e.Topic),
	})
}
