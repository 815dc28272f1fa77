package cli

import (
	"fmt"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/detach"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// detachSummary is the summary of the per-topic reports of one `lockstep detach`. It groups the topics by outcome, so that the command can
// print its result and the next steps.
type detachSummary struct {
	// offsetsKept lists the topics whose clients keep their offsets, and translated the topics whose offsets are converted to the brokers'
	// offsets. blocked lists the topics for which the command can't proceed.
	offsetsKept, translated, blocked []string
	// shifted lists those topics in offsetsKept in which only the records written after the detach have the same offsets at the brokers as
	// through Lockstep. In some partition, the earlier records have different offsets.
	shifted []string
	// waitingPartitions counts the partitions whose offsets the detach has made jump forward, and in which an offset from before the jump
	// would be wrong at the brokers. Applications that store such offsets outside of consumer groups must keep using Lockstep for now.
	waitingPartitions int
	groups            []string // groups that could skip records at the brokers
	// allDetached is true if every topic is detached. anyUnfinished is true if the detach or undo of some topic is unfinished.
	allDetached, anyUnfinished bool
}

func summariseDetach(reports []*detach.Report) detachSummary {
	s := detachSummary{allDetached: true}
	for _, r := range reports {
		switch {
		case len(r.Obstacles) > 0:
			s.blocked = append(s.blocked, r.Topic)
		case r.KeepsOffsets:
			s.offsetsKept = append(s.offsetsKept, r.Topic)
			if r.Jumps {
				s.shifted = append(s.shifted, r.Topic)
			}
		default:
			s.translated = append(s.translated, r.Topic)
		}
		s.waitingPartitions += len(r.Waits)
		for _, w := range r.GroupWaits {
			s.groups = append(s.groups, w.Group)
		}
		s.allDetached = s.allDetached && r.State == ledger.Detached && !r.Unfinished
		s.anyUnfinished = s.anyUnfinished || r.Unfinished
	}
	s.groups = slices.Compact(slices.Sorted(slices.Values(s.groups)))
	return s
}

// describeOffsets returns a sentence about the topics that are detached without stopping their clients (s.offsetsKept). The sentence names
// the topics whose records from before the detach have other offsets at the brokers than through Lockstep. It only counts the remaining
// topics.
func (s detachSummary) describeOffsets() string {
	same := len(s.offsetsKept) - len(s.shifted)
	jump := "The older records of " + listSome(s.shifted) + " have other offsets at the brokers"
	switch {
	case len(s.shifted) == 0:
		return "The offsets of " + plural.Of(same, "topic") + " stay the same."
	case same == 0:
		return jump + "."
	}
	return jump + ", and the offsets of " + plural.Of(same, "topic") + " stay the same."
}

const swappedLoginsWarning = "The clients' logins work only through Lockstep, because this cluster has client_logins: swap. " +
	"Give each client its login at this cluster together with the brokers' address (docs/how-to/logins.md)"

func (d *detachFlags) print(cmd *cobra.Command, reports []*detach.Report, ready bool) error {
	loginsEnd := d.swapsLogins && !d.undo
	if d.asJSON {
		result := map[string]any{"ready": ready, "topics": reports}
		if loginsEnd {
			result["warnings"] = []string{swappedLoginsWarning}
		}
		return printJSON(cmd.OutOrStdout(), result)
	}
	s := summariseDetach(reports)
	result := d.headline(s)
	if len(s.groups) > 0 {
		result += " " + plural.Of(len(s.groups), "group") + " could skip records at the brokers."
	}
	a := newOutput(cmd, "%s", result)
	var obstacles, warnings remarkList
	for _, r := range reports {
		a.commands.Add(r.Commands...)
		for _, text := range r.Obstacles {
			obstacles.add(r.Topic, text)
		}
		for _, text := range r.Warnings {
			warnings.add(r.Topic, text)
		}
		for _, w := range r.Waits {
			warnings.add(partkey.Of(r.Topic, w.Partition).String(), waitText(a, w))
		}
		if !d.undo {
			warnings.add(r.Topic, differenceText(r))
		}
	}
	a.listRemarks(iconBad, obstacles)
	d.addGroupWarnings(a, reports)
	a.listRemarks(iconWarning, warnings)
	if loginsEnd {
		a.entry(iconWarning, swappedLoginsWarning)
	}
	d.addNextSteps(a, s)
	if !a.wide {
		a.wideHint("each partition and group")
		return a.flush()
	}
	for _, r := range reports {
		d.printTopic(a, r)
	}
	return a.flush()
}

func (d *detachFlags) headline(s detachSummary) string {
	verb := "detach"
	done := len(s.offsetsKept) + len(s.translated)
	if d.undo {
		verb = "undo"
	}
	switch {
	case len(s.blocked) > 0 && !d.check && done > 0:
		return fmt.Sprintf("The %s is done for %s, and not for %s. Remove what is in the way, and run the command again.",
			verb, plural.Of(done, "topic"), listSome(s.blocked))
	case len(s.blocked) > 0:
		return "Ready to " + verb + ": no."
	case d.undo && d.check:
		return "Ready to undo: yes."
	case d.undo:
		return "Undone: consumers must use Lockstep's address for " + plural.Of(done, "topic") + " again."
	case s.allDetached && len(s.translated) > 0:
		return "Detached: " + plural.Of(done, "topic") + "."
	case s.allDetached && s.waitingPartitions > 0:
		return fmt.Sprintf("Detached: %s. %s Offsets that are stored outside of groups may not hold yet in %s.",
			plural.Of(done, "topic"), s.describeOffsets(), plural.Of(s.waitingPartitions, "partition"))
	case s.allDetached:
		return "Detached: " + plural.Of(done, "topic") + ". " + s.describeOffsets()
	case len(s.translated) == 0:
		return "Ready to detach: yes. No client has to stop. " + s.describeOffsets()
	}
	return "Ready to detach: yes. The offsets of " + listSome(s.translated) + " change, so keep their consumers stopped."
}

func (d *detachFlags) addNextSteps(a *textOutput, s detachSummary) {
	groups, consumers := "groups", "the consumers"
	if len(s.groups) > 0 {
		groups = "the groups that are not named above"
		consumers = "the consumers of the groups that are not named above"
	}
	switch {
	case s.anyUnfinished:
		a.printf("%s", d.unfinishedAdvice())
		return
	case d.undo, d.check && !s.allDetached:
		return
	case len(s.offsetsKept) > 0 && s.waitingPartitions+len(s.groups) > 0:
		a.printf("Producers and %s can move to the brokers' address now, one restart at a time. "+
			"Move Kafka Streams, Connect, Flink and others that store offsets when this names no partition of theirs:", groups)
		a.command(d.suggest("detach --check"))
	case len(s.offsetsKept) > 0:
		a.printf("Restart the clients with the brokers' address, one by one. " +
			"Let one that stores offsets itself take a checkpoint first. This shows who is left:")
		a.command(problem.Run("status"))
	}
	if len(s.translated) == 0 {
		return
	}
	a.printf("The offsets of %s have changed. Start %s at the brokers' address. "+
		"Before that, delete the state directories of Kafka Streams, and translate offsets that are stored outside of groups:",
		listSome(s.translated), consumers)
	a.command(d.suggest("detach table"))
	if d.options.Rewrite && !d.check {
		a.printf("Look-ups by time find nothing until the brokers have removed the old segments, by default within 5 minutes.")
	}
}

func waitText(a *textOutput, w detach.PartitionWait) string {
	switch {
	case len(w.Readers) > 0:
		quoted := make([]string, len(w.Readers))
		for i, id := range w.Readers {
			quoted[i] = problem.Name(id, len(id))
		}
		return "keep " + listSome(quoted) + " running until it has read the records from before the detach"
	case w.NeedsRecord:
		return "it needs a new record, because none has been written since the detach; write one if no producer will"
	}
	return a.commands.Sprintf("instance %s has not told who reads through it; if %s shows it as gone, start it or forget it",
		listSome(w.Instances), problem.Run("instances"))
}

func describeKind(kind detach.Kind) string {
	return map[detach.Kind]string{
		detach.Own:      "Lockstep's filler, or its JSON with key lockstep.span.N",
		detach.Copies:   "records a second time",
		detach.Diverged: "diverged records, also those that bypassed the proxy",
		detach.Deleted:  "records that the source has deleted",
		detach.Header:   "an extra header, " + protocol.DeltaHeader,
	}[kind]
}

// differenceText describes the extra records and headers that a consumer gets if it reads a topic directly from the brokers. Topics with
// the same kinds of differences get the same text.
func differenceText(r *detach.Report) string {
	var kinds []string
	for _, d := range r.Differences {
		kinds = append(kinds, describeKind(d.Kind))
	}
	slices.Sort(kinds)
	if len(kinds) == 0 {
		return ""
	}
	return "a reader that begins at the start at the brokers also gets " + strings.Join(slices.Compact(kinds), "; ")
}

func (d *detachFlags) printTopic(a *textOutput, r *detach.Report) {
	a.blankLine()
	a.printf("Topic %s is %s.", r.Topic, r.State)
	var rows []table.Row
	for p, from := range r.SameFrom {
		rows = append(rows, table.Row{p, from})
	}
	a.table(table.Row{"partition", "same offsets from"}, rows)
	switch {
	case r.Same == nil:
	case *r.Same:
		a.printf("Readers at the brokers get exactly the records that Lockstep shows.")
	default:
		printDifferences(a, r)
	}
	rows = nil
	for _, m := range r.Groups {
		for _, o := range m.Offsets {
			rows = append(rows, table.Row{m.Group, o.Partition, o.Old, o.New})
		}
	}
	// With --rewrite, Lockstep first writes the topic again without its hidden records, which changes the offsets. So don't show the
	// groups' new offsets while that rewrite is pending.
	if !d.options.Rewrite || len(r.Differences) == 0 {
		a.table(table.Row{"group", "partition", "through Lockstep", "at the brokers"}, rows)
	}
}

func printDifferences(a *textOutput, r *detach.Report) {
	var rows []table.Row
	for _, d := range r.Differences {
		until := "no time limit"
		if d.Until != nil {
			until = d.Until.Format("2006-01-02 15:04 MST")
		}
		rows = append(rows, table.Row{d.Partition, d.Kind, describeKind(d.Kind), d.Records, fmt.Sprintf("%d-%d", d.First, d.Last), until})
	}
	a.printf("Readers at the brokers get more than Lockstep shows:")
	a.table(table.Row{"partition", "kind", "what", "records", "brokers' offsets", "until about"}, rows)
	if r.State == detach.Attached {
		a.printf("%s removes that now, and copies up to %d MiB.",
			problem.Run("detach --rewrite --topic", r.Topic), (r.RewriteBytes+1<<20-1)>>20)
	}
}
