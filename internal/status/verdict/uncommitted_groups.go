package verdict

import (
	"github.com/lockstep-kafka/lockstep/internal/members/seats"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// KindUncommitted is the kind of the warning that running consumers own partitions for which their group has committed no offset.
const KindUncommitted = "uncommitted"

// CountUncommitted adds a warning for each group whose consumers own partitions without a committed offset. After a failover, these
// consumers would begin where auto.offset.reset says, and so may skip records. That doesn't block a failover, because an ordinary restart
// of the consumers has the same risk.
func (c *LedgerCounts) CountUncommitted(groups []string) {
	for _, name := range groups {
		c.Findings.Add("group", problem.Name(name, 200), problem.Problem{
			Kind: KindUncommitted, Title: "that may skip records at a failover",
			Cause:  "running consumers own partitions for which they have committed no offset, and would begin there where auto.offset.reset says",
			Remedy: "If they must get every record, " + seats.SkipRemedy + ", or set auto.offset.reset=earliest.",
		})
	}
}
