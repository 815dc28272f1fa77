package verdict

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// KindDroppedCommits is the kind of the warning that fronts have acknowledged offset commits without storing them. That happens when a
// consumer commits after a failover, before it has joined its group again.
const KindDroppedCommits = "dropped_commits"

// AddDroppedCommits adds a warning about the offset commits that one instance has acknowledged without storing them. last is the time of
// the newest such commit. Nothing is added once that commit is older than [IncidentLife].
func (fs *Findings) AddDroppedCommits(count int, last, now time.Time) {
	if count == 0 || now.Sub(last) >= IncidentLife {
		return
	}
	fs.join(Finding{Noun: "commit", Trouble: problem.Problem{
		Kind: KindDroppedCommits, Count: count, Title: "acknowledged and not stored",
		Cause:  "consumers sent them after the failover, before they had joined their groups again. They then go back to the copied offsets",
		Remedy: "Nothing needs doing if these applications can process a record twice. The instances' logs name the groups.",
	}})
}
