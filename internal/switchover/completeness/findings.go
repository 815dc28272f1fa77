package completeness

import (
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// maxNamed is the highest number of topics or partitions that one sentence names.
const maxNamed = 3

// Assurance returns the report's sentence that nothing is missing, with any exceptions. It returns "" unless the copy is known to be
// complete.
func (r Result) Assurance() string {
	var left []string
	if topics := r.Topics(LeftOut); len(topics) > 0 {
		left = append(left, "topic "+problem.ListFirst(topics, maxNamed))
	}
	if topics := r.Topics(OldestSkipped); len(topics) > 0 {
		left = append(left, "the records of "+problem.ListFirst(topics, maxNamed)+" from before topics.begin_at")
	}
	if len(r.found[MaybeHidden]) > 0 {
		left = append(left, "any topic that Lockstep's user may not describe")
	}
	switch {
	case !r.Complete():
		return ""
	case len(left) > 0:
		return "Nothing is missing but what the mirror leaves out: " + strings.Join(left, ", and ") + "."
	}
	return "Nothing is missing."
}

// Reasons returns the reasons why records may be missing, the most serious first. It leaves out open transactions, because the report of a
// switch counts those separately.
func (r Result) Reasons() (all []Kind) {
	for k := Differs; k < Open; k++ {
		if len(r.found[k]) > 0 {
			all = append(all, k)
		}
	}
	return all
}

// BeforeMove describes one of [Result.Reasons], with the remedy for the time when the clients have not moved yet.
func (r Result) BeforeMove(k Kind) problem.Problem {
	var commands problem.Commands
	cause, before, after := r.describe(k, &commands)
	return problem.Problem{Blocks: k.Blocks(), Cause: cause, Remedy: before, Named: commands.In(before + after)}
}

// AfterMove describes one of [Result.Reasons], with the remedy for the time when the clients have moved. The remedy may be empty.
func (r Result) AfterMove(k Kind) problem.Problem {
	var commands problem.Commands
	cause, before, after := r.describe(k, &commands)
	return problem.Problem{Cause: cause, Remedy: after, Named: commands.In(before + after)}
}

func (r Result) describe(k Kind, commands *problem.Commands) (cause, before, after string) {
	var names []string
	for _, key := range r.found[k] {
		if key.Partition < 0 {
			names = append(names, key.Topic)
		} else {
			names = append(names, key.String())
		}
	}
	topics := problem.ListFirst(r.Topics(k), maxNamed)
	parts := problem.ListFirst(names, maxNamed)
	first := r.found[k][0].Topic
	state := commands.Sprintf("%s shows its state", problem.Run("describe --topic", first))
	seeStatus := commands.Sprintf("%s names records that have stayed behind", problem.Run("status"))
	const (
		again  = "switch again when the mirror has taken it in"
		byHand = "save its records from the brokers of the cluster that the clients have left"
	)
	switch k {
	case Differs:
		return "the copy of " + parts + " does not end where its original does", state, state
	case WrittenInFence:
		return "somebody writes to " + topics + " past the front", "give that producer the front's address", "those records stay behind"
	case Uncopied:
		return "topic " + topics + " is not mirrored with all its partitions, because " + parts + " has no copy", again, byHand
	case MovedUncopied:
		const save = "save those records, and delete the topic at the brokers of the cluster that the clients leave"
		return "topic " + topics + " belongs to clients that have moved, " +
			"but the cluster that they have left has a topic of that name whose records have no copy", save, byHand
	case MovedThenWritten:
		fetch := commands.Sprintf("%s brings those records over", problem.Run("late append --topic", first))
		return "topic " + topics + " was written to past the front after it had moved", fetch, fetch
	case Replaced:
		return "topic " + topics + " was deleted and created again during the switch, and its copy is of the old one",
			"run the check again, which says what to do", byHand
	case Torn:
		return parts + " may lack a part of a transaction, or values of keys", state, ""
	case Unread:
		return "it is not known whether the copy of " + parts + " is whole, because the end of its original could not be read",
			"try again", seeStatus
	case Unlisted:
		return "it is not known whether every topic has a copy, because the cluster that the clients leave did not list its topics",
			"try again", seeStatus
	case Waived:
		return "partition " + parts + " may lack records, and may take no writes",
			"", commands.Sprintf("%s shows its state, and %s the records", problem.Run("describe"), problem.Run("late list"))
	case Denied:
		return "topic " + topics + " is not mirrored, because Lockstep's user may not describe it", "", byHand
	case Uncompared:
		return "it is not known whether the copy of " + parts + " has the oldest records that its original keeps", "",
			"compare the first offsets on both clusters, and " + byHand + " if you need them"
	case ReplacedWithWarning:
		return "topic " + topics + " was deleted and created again", "", "clients get the old one, and the new one's records stay behind"
	case Trimmed:
		return "retention has deleted old records from the copy of " + topics + " that its original still keeps",
			"", byHand + " if you need them"
	case Hidden:
		return "clients have sent records to " + plural.Of(len(names), "topic") +
				" that Lockstep's user may not describe, or that did not exist", "",
			"such a topic has no copy"
	case Gone:
		return "topic " + topics + " was gone on the cluster that clients have left, and is kept here with its records",
			"", "delete it if they don't need it"
	}
	return "topic " + topics + " was created during the switch, and is not mirrored",
		"", "it had no records, so create it again if clients need it"
}
