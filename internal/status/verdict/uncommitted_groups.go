package verdict

import (
	"github.com/lockstep-kafka/lockstep/internal/members/seats"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// KindUncommitted is the kind of the trouble that running groups own partitions without an offset.
const KindUncommitted = "uncommitted"

// CountUncommitted only warns of such groups, because a restart of their consumers would skip records too.
func (c *Census) CountUncommitted(groups []string) {
	for _, name := range groups {
		c.Findings.Add("group", problem.Name(name, 200), Trouble{
			Kind: KindUncommitted, Title: "that may skip records at a failover",
			Cause:  "running consumers own partitions for which they have committed no offset, and would begin there where auto.offset.reset says",
			Remedy: "If they must get every record, " + seats.SkipRemedy + ", or set auto.offset.reset=earliest.",
		})
	}
}
