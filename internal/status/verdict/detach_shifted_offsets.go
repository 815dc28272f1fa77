package verdict

import (
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// KindShifted is the kind of the warning that the brokers' offsets of some partitions no longer equal the source's offsets.
const KindShifted = "shifted"

// countShift warns if a partition's offsets at the destination's brokers differ from the source's offsets. Users who store offsets outside
// of groups must learn of such a shift before they plan a detach. A shift can arise even during the failover, if a batch is written twice.
// So the warning is also shown after the failover, until the detach.
func (c *LedgerCounts) countShift(e PartitionFacts) {
	if ledger.IsDrillTopic(e.Topic) || !e.Fill.Shifted(e.Partition) {
		return
	}
	t := problem.Problem{
		Kind: KindShifted, Title: "with other offsets at the brokers",
		Cause: "a batch was written twice, the log was truncated, or somebody wrote past Lockstep. " +
			"Clients of Lockstep see the right offsets, but after a detach an old offset would name another record",
		Remedy:  "If offsets are stored outside of groups, copy these topics again before the failover.",
		Command: c.Command("recopy", "--shifted"),
	}
	if !NeedsMeasuring(e.Partition) { // after the failover, a new copy can no longer restore the offsets
		t.Remedy = "Groups are not affected. Clients that store offsets elsewhere must keep using Lockstep until this lets them move:"
		t.Command = problem.Run("detach --check --topic", e.Topic)
	}
	c.Findings.Add("partition", nameOf(e.Partition), t)
}
