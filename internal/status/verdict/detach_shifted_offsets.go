package verdict

import (
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// KindShifted is the kind of the trouble that partitions have lost the source's offsets at the brokers.
const KindShifted = "shifted"

// countShift warns until the detach. A batch can be repeated in the last moment before a failover, or by the failover itself,
// and whoever stores offsets elsewhere must hear of that before planning the detach.
func (c *Census) countShift(e Entry) {
	if ledger.IsDrillTopic(e.Topic) || !e.Fill.Shifted(e.Partition) {
		return
	}
	t := Trouble{
		Kind: KindShifted, Title: "with other offsets at the brokers",
		Cause: "a batch was written twice, records were cut, or somebody wrote past Lockstep. " +
			"Clients of Lockstep see the right offsets, but after a detach an old offset would name another record",
		Remedy:  "If offsets are stored outside of groups, copy these topics again before the failover.",
		Command: c.Run("recopy", "--shifted"),
	}
	if !Measured(e.Partition) { // the source can no longer bring the offsets back
		t.Remedy = "Groups are not affected. Clients that store offsets elsewhere must keep using Lockstep until this lets them move:"
		t.Command = problem.Run("detach --check --topic", e.Topic)
	}
	c.Findings.Add("partition", nameOf(e.Partition), t)
}
