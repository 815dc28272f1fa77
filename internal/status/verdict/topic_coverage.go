package verdict

import (
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/timing"
)

// A bound on the loss is about every topic that the mirror selects. The partitions' readings cover only those that the ledger
// has, so each instance also compares the ledger with the source's list of topics.

// Coverage is the result of that comparison.
type Coverage struct {
	// Listed is when the list was asked for. It is zero if there is none. Nothing is known about topics that were created later.
	Listed time.Time `json:"listed,omitzero"`
	// Uncopied counts the listed topics with a partition that nothing copies, and Names has the first few of them.
	Uncopied int      `json:"uncopied,omitempty"`
	Names    []string `json:"names,omitempty"`
	// Since is a time before which those partitions had no records. It is zero if that is not known of all of them.
	Since time.Time `json:"since,omitzero"`
}

// Add counts a topic whose uncopied partitions were created after since, which is zero if they may be of any age.
func (c *Coverage) Add(topic string, since time.Time) {
	if c.Uncopied == 0 || since.Before(c.Since) {
		c.Since = since
	}
	c.Uncopied++
	if len(c.Names) < maxWhere {
		c.Names = append(c.Names, topic)
	}
}

// Until returns the time before which the source acknowledged records only in partitions that the ledger has. It is zero if
// there is no such time.
func (c Coverage) Until() time.Time {
	if c.Uncopied == 0 {
		return c.Listed
	}
	return earliest(c.Listed, c.Since)
}

// Topics words the uncopied topics.
func (c Coverage) Topics() string {
	names := problem.Some(c.Names, maxWhere)
	if c.Uncopied > len(c.Names) {
		return fmt.Sprintf("%s, such as %s", plural.Of(c.Uncopied, "topic"), names)
	}
	return "topic " + names
}

// newestCoverage returns the comparison with the newest list.
func newestCoverage(reports []*Report, mirror string) (newest Coverage) {
	for _, r := range reports {
		c := r.Shares[mirror].Coverage
		if c.Listed.After(newest.Listed) {
			newest = c
		}
	}
	return newest
}

// CoverageOf joins the instances' comparisons. The newest list tells the most, but its instance may have died, and the ledger may have
// changed since. So a worse result of a living instance counts too.
func CoverageOf(reports []*Report, mirror string, now time.Time) Coverage {
	joined := newestCoverage(reports, mirror)
	for _, r := range byInstance(reports) {
		c := r.Shares[mirror].Coverage
		if c.Uncopied == 0 || now.Sub(r.At) > timing.ReportLife {
			continue
		}
		if joined.Uncopied == 0 || c.Since.Before(joined.Since) {
			c.Listed = joined.Listed
			joined = c
		}
	}
	return joined
}

// NotCopiedYet describes a topic of the source that the mirror is about to take on, and that is not new.
func NotCopiedYet() Trouble {
	return Trouble{
		Kind: KindUnmeasured, Blocks: true, Title: "not copied yet", Cause: "the source has them, and the mirror is still setting them up",
		Remedy: "This ends within seconds. If it doesn't, test connections and rights.", Command: problem.Run("check"),
	}
}

// LeftOnSource describes a topic that was failed over by itself, while a front passes its clients to the source.
func LeftOnSource(topic string) Trouble {
	return Trouble{
		Kind: KindSelection, Blocks: true, Title: "failed over without its clients",
		Cause:  "the fronts still pass its clients to the source, and what they write there is not copied",
		Remedy: "List it in topics.exclude, or mirror it again.", Command: problem.Run("failback --topic", topic),
	}
}

// HiddenTopic describes a selected topic that only the source's log directories name.
func HiddenTopic() Trouble {
	return Trouble{
		Kind:   KindSelection,
		Blocks: true,
		Title:  "hidden from Lockstep",
		Cause:  "Lockstep's user may not describe them on the source, so nothing copies them",
		Remedy: "Grant that user Describe, DescribeConfigs and Read on them, or list them in topics.exclude.",
	}
}
