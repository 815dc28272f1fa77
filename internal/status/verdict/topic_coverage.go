package verdict

import (
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/timing"
)

// The verdict's bound on the loss must hold for every topic that the mirror selects. The measurements cover only the partitions that are in
// the ledger. So each instance also compares the ledger with the source's list of topics.

// Coverage says which of the source's topics a mirror selects but doesn't copy yet. It results from comparing the source's list of topics
// with the ledger. The verdict needs it because a failover would lose the records of such topics.
type Coverage struct {
	// Listed is when the source's list of topics was requested, or zero if there is no list. Nothing is known about topics that were
	// created later.
	Listed time.Time `json:"listed,omitzero"`
	// Uncopied counts the listed topics that have a partition which is not being copied. Names has the first few of these topics.
	Uncopied int      `json:"uncopied,omitempty"`
	Names    []string `json:"names,omitempty"`
	// Since is a time at which none of the uncopied partitions existed yet. So leaving them out loses no record that is older than Since.
	// Since is zero if the age of any of these partitions is unknown.
	Since time.Time `json:"since,omitzero"`
}

// Add adds a topic to the topics that are not fully copied yet. The argument since is a time at which the topic's uncopied partitions did
// not exist yet, or zero if their age is unknown.
func (c *Coverage) Add(topic string, since time.Time) {
	if c.Uncopied == 0 || since.Before(c.Since) {
		c.Since = since
	}
	c.Uncopied++
	if len(c.Names) < maxWhere {
		c.Names = append(c.Names, topic)
	}
}

// Until returns the time up to which the mirror is known to have missed no partition. Every record that the source acknowledged before that
// time is in a partition that is being copied. The result is zero if there is no such time.
func (c Coverage) Until() time.Time {
	if c.Uncopied == 0 {
		return c.Listed
	}
	return earliest(c.Listed, c.Since)
}

// Topics formats the uncopied topics for a message.
func (c Coverage) Topics() string {
	names := problem.ListFirst(c.Names, maxWhere)
	if c.Uncopied > len(c.Names) {
		return fmt.Sprintf("%s, such as %s", plural.Of(c.Uncopied, "topic"), names)
	}
	return "topic " + names
}

// newestCoverage returns which of a mirror's topics are not copied yet. Each instance's report says this, based on that instance's list of
// the source's topics. newestCoverage uses the report whose list is the newest.
func newestCoverage(reports []*Report, mirror string) (newest Coverage) {
	for _, r := range reports {
		c := r.Shares[mirror].Coverage
		if c.Listed.After(newest.Listed) {
			newest = c
		}
	}
	return newest
}

// CoverageOf returns which of a mirror's topics are not copied yet, according to all instances' reports. Normally it uses the report with
// the newest list of the source's topics. That report can be outdated, because its instance may have died and the ledger may have changed
// since. So a running instance's report is used instead if it shows uncopied topics that the first report lacks altogether, or that may be
// older.
func CoverageOf(reports []*Report, mirror string, now time.Time) Coverage {
	joined := newestCoverage(reports, mirror)
	for _, r := range byInstance(reports) {
		c := r.Shares[mirror].Coverage
		if c.Uncopied == 0 || now.Sub(r.At) > timing.ReportTTL {
			continue
		}
		if joined.Uncopied == 0 || c.Since.Before(joined.Since) {
			c.Listed = joined.Listed
			joined = c
		}
	}
	return joined
}

// NotCopiedYet returns the problem to report for a source topic that the mirror is still setting up, if the topic's age is unknown. A topic
// that is known to be new needs no such problem, because its age limits what a failover would lose ([Coverage.Until]).
func NotCopiedYet() problem.Problem {
	return problem.Problem{
		Kind: KindUnmeasured, Blocks: true, Title: "not copied yet", Cause: "the source has them, and the mirror is still setting them up",
		Remedy: "This ends within seconds. If it doesn't, test connections and rights.", Command: problem.Run("check"),
	}
}

// LeftOnSource returns the trouble for a topic that was failed over individually, while a front still passes its clients to the source.
func LeftOnSource(topic string) problem.Problem {
	return problem.Problem{
		Kind: KindSelection, Blocks: true, Title: "failed over without its clients",
		Cause:  "the fronts still pass its clients to the source, and what they write there is not copied",
		Remedy: "List it in topics.exclude, or mirror it again.", Command: problem.Run("failback --topic", topic),
	}
}

// HiddenTopic returns the trouble for a selected topic that appears only in the source's log directories, because Lockstep's user may not
// describe the topic.
func HiddenTopic() problem.Problem {
	return problem.Problem{
		Kind:   KindSelection,
		Blocks: true,
		Title:  "hidden from Lockstep",
		Cause:  "Lockstep's user may not describe them on the source, so nothing copies them",
		Remedy: "Grant that user Describe, DescribeConfigs and Read on them, or list them in topics.exclude.",
	}
}
