package verdict

import (
	"fmt"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/internal/topics/lossnote"
)

// These are the kinds of troubles about data that one of the two clusters no longer has.
const (
	KindTopicDeleted = "topic_deleted"
	KindSourceLoss   = "source_loss" // the source has suddenly lost much data, and the destination still has all of that data
)

// DeletedOnSource returns the problem to report for a topic that was deleted on the source. Normally the problem is only a warning, because
// the other topics can still fail over. The problem makes the verdict "not ready" if the source has a new topic of the same name, or has
// lost many topics at once.
func DeletedOnSource(f *deletenote.Deletion, mirror string) problem.Problem {
	keep := problem.Run("failover --topic", f.Topic)
	drop := problem.Run("delete --topic", f.Topic)
	t := problem.Problem{
		Kind: KindTopicDeleted, Title: "deleted on the source", Command: keep,
		Cause: "its copy is read-only, and stays until you decide or topics.delete_after has passed. A failover would bring it back",
	}
	t.Advise("Drop it with %s, or keep it and open it for writes.", drop)
	switch {
	case f.Cause == deletenote.Disaster:
		t = problem.Problem{
			Kind: KindSourceLoss, Blocks: true, Title: "lost at once by the source",
			Cause: "no client is known to have deleted them, so their copies may be the last. " +
				"Those can still be read, and Lockstep deletes none of them. " +
				"New topics of their names are not mirrored, so a switch leaves their records behind",
		}
		t.Advise("If that was meant, %s drops the copies of all topics that the source lacks. Otherwise bring the clients to the destination.",
			problem.Run("delete --mirror", mirror, "--regex", ".*"))
	case f.Recreated:
		t.Title = "deleted and created again on the source"
		t.Blocks = true
		t.Cause = "a failover would bring the old records back, and lose all records of the new topic, which is not mirrored"
		t.Advise("Drop the old topic and mirror the new one with %s, or keep the old one and open it for writes.", drop)
	}
	if f.Error != "" {
		t.Cause += "; " + f.Error
	}
	return t
}

// HiddenCopyInTheWay returns the problem to report while the hidden copy of a deleted topic keeps a new topic from being mirrored, or can't
// be removed.
func HiddenCopyInTheWay(f *deletenote.Deletion) problem.Problem {
	t := problem.Problem{
		Kind:    KindTopicDeleted,
		Title:   "deleted on the source",
		Cause:   "its hidden copy still takes up the name",
		Remedy:  "Lockstep archives the old records and frees the name by itself. If you don't need them, the command is quicker.",
		Command: problem.Run("delete --topic", f.Topic),
	}
	if f.Recreated {
		t.Blocks = true
		t.Title = "deleted and created again on the source"
		t.Cause = "the new topic is not mirrored until the old one's records are archived, so a failover would lose the new records"
	}
	if f.Error != "" {
		t.Cause += "; " + f.Error
	}
	return t
}

// NameTaken returns the trouble for a source topic that is not mirrored, because a failed-over topic on the destination has the same name.
func NameTaken(topic string) problem.Problem {
	return problem.Problem{
		Kind: KindTopicDeleted, Blocks: true, Title: "not mirrored, because a failed-over topic has the name",
		Cause: "the source's topic is not the one that was failed over, and a failover would lose all its records",
		Remedy: "To keep the destination's topic, list it in topics.exclude. " +
			"To mirror the source's instead, delete the destination's with Kafka's tools, " +
			"or hide its records with the command.",
		Command: problem.Run("failback --topic", topic, "--discard-local"),
	}
}

// DeletedAfterFailover returns the problem to report for a topic that was failed over, and then deleted on the destination. The source
// still has the topic, but it is not mirrored.
func DeletedAfterFailover(mirror, topic string) problem.Problem {
	return problem.Problem{
		Kind:    KindTopicDeleted,
		Blocks:  true,
		Title:   "not mirrored since its deletion here",
		Cause:   "it was deleted on the destination after its failover, but the source still has it",
		Remedy:  "List it in topics.exclude, or mirror it again.",
		Command: problem.Run("failback --mirror", mirror, "--topic", topic),
	}
}

// lostRecords returns the problem to report for a partition whose source has suddenly lost records. The copy still has those records.
func lostRecords(cause, mirror string) problem.Problem {
	t := problem.Problem{Kind: KindSourceLoss, Blocks: true, Title: "with records that the source has lost", Cause: cause}
	t.Advise("If that was meant, %s gives the records up. Otherwise bring the clients to the destination.",
		problem.Run("recover --mirror", mirror, "--all", "--discard-local"))
	return t
}

// KeptRecords returns the problem to report for a partition whose copy keeps old records that the source has deleted.
func KeptRecords(kept *lossnote.Records, mirror string) problem.Problem {
	if kept.Err != nil {
		return lostRecords("the note about them can't be read: "+kept.Err.Error(), mirror)
	}
	return lostRecords("the source has deleted most records of many topics before their retention had passed, "+
		"and no client of Lockstep has asked for that. They are kept here until they expire, and new records are copied as usual", mirror)
}

// sourceLoss returns the problem to report when the source has suddenly lost many groups, ACLs, group configs or quotas.
func sourceLoss(l *lossnote.Loss, mirror string) problem.Problem {
	kept := "Their offsets are kept here"
	accept := "ends this, and the offsets expire as those of any idle group do"
	one := strings.TrimSuffix(string(l.Kind), "s")
	if l.Kind != lossnote.Groups {
		kept = "They are kept here"
		accept = "removes them on the destination too"
	}
	what := plural.Of(l.Count, one)
	known := fmt.Sprintf("it has lacked them since %s, such as %s", l.At.UTC().Format(time.RFC3339), l.Example)
	if l.Err != nil {
		what = string(l.Kind)
		known = "the note about them can't be read: " + l.Err.Error()
	}
	t := problem.Problem{Kind: KindSourceLoss, Blocks: true, Title: what + " lost at once by the source", Cause: known + ". " + kept}
	t.Advise("If that was meant, %s %s. Otherwise restore them on the source, or bring the clients to the destination.",
		problem.Run("recover --mirror", mirror, "--all", "--discard-local"), accept)
	return t
}

// moveClientsCommand returns the command that moves the clients to the destination, which still has the data that the source has lost.
func (c *LedgerCounts) moveClientsCommand() problem.Command {
	switch {
	case !c.Front:
		return c.Command("failover", "--all")
	case c.states[string(epoch.StateFailed)] > 0 || c.Replaced:
		// --force is needed, because a switch's checks reject FAILED partitions and recreated topics
		return c.Command("switch", "--force")
	}
	return c.Command("switch")
}

// DeletedOnDestination returns the trouble for a topic whose copy was deleted on the destination while the topic was being mirrored.
func DeletedOnDestination(f *deletenote.Deletion) problem.Problem {
	return problem.Problem{
		Kind:    KindTopicDeleted,
		Blocks:  true,
		Title:   "deleted on the destination",
		Cause:   "somebody has deleted the copy at the destination's brokers",
		Remedy:  "Lockstep copies it again as soon as the source answers. If the source is gone for good, give the topic up.",
		Command: problem.Run("delete --topic", f.Topic),
	}
}
