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

// detachSummary sorts the reports of one command.
type detachSummary struct {
	kept, translated, left []string // topics
	jumping                []string // those of kept whose older records have other offsets at the brokers
	waits                  int      // partitions
	groups                 []string // that could skip records at the brokers
	detached, unfinished   bool     // all topics are, and any is
}

func summariseDetach(reports []*detach.Report) detachSummary {
	s := detachSummary{detached: true}
	for _, r := range reports {
		switch {
		case len(r.Obstacles) > 0:
			s.left = append(s.left, r.Topic)
		case r.KeepsOffsets:
			s.kept = append(s.kept, r.Topic)
			if r.Jumps {
				s.jumping = append(s.jumping, r.Topic)
			}
		default:
			s.translated = append(s.translated, r.Topic)
		}
		s.waits += len(r.Waits)
		for _, w := range r.GroupWaits {
			s.groups = append(s.groups, w.Group)
		}
		s.detached = s.detached && r.State == ledger.Detached && !r.Unfinished
		s.unfinished = s.unfinished || r.Unfinished
	}
	s.groups = slices.Compact(slices.Sorted(slices.Values(s.groups)))
	return s
}

// offsets says which of the topics that no client has to stop for keep their old offsets.
func (s detachSummary) offsets() string {
	same := len(s.kept) - len(s.jumping)
	jump := "The older records of " + someOf(s.jumping) + " have other offsets at the brokers"
	switch {
	case len(s.jumping) == 0:
		return "The offsets of " + plural.Of(same, "topic") + " stay the same."
	case same == 0:
		return jump + "."
	}
	return jump + ", and the offsets of " + plural.Of(same, "topic") + " stay the same."
}

const loginsEndText = "The clients' logins work only through Lockstep, because this cluster has client_logins: swap. " +
	"Give each client its login at this cluster together with the brokers' address (docs/how-to/logins.md)"

func (d *detachFlags) print(cmd *cobra.Command, reports []*detach.Report, ready bool) error {
	loginsEnd := d.swapped && !d.undo
	if d.asJSON {
		result := map[string]any{"ready": ready, "topics": reports}
		if loginsEnd {
			result["warnings"] = []string{loginsEndText}
		}
		return printJSON(cmd.OutOrStdout(), result)
	}
	s := summariseDetach(reports)
	result := d.result(s)
	if len(s.groups) > 0 {
		result += " " + plural.Of(len(s.groups), "group") + " could skip records at the brokers."
	}
	a := newAnswer(cmd, "%s", result)
	var obstacles, warnings alike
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
	a.listAlike(markBad, obstacles)
	d.addGroupWaits(a, reports)
	a.listAlike(markWarning, warnings)
	if loginsEnd {
		a.entry(markWarning, loginsEndText)
	}
	d.nextSteps(a, s)
	if !a.wide {
		a.hint("each partition and group")
		return a.print()
	}
	for _, r := range reports {
		d.printTopic(a, r)
	}
	return a.print()
}

func (d *detachFlags) result(s detachSummary) string {
	verb := "detach"
	done := len(s.kept) + len(s.translated)
	if d.undo {
		verb = "undo"
	}
	switch {
	case len(s.left) > 0 && !d.check && done > 0:
		return fmt.Sprintf("The %s is done for %s, and not for %s. Remove what is in the way, and run the command again.",
			verb, plural.Of(done, "topic"), someOf(s.left))
	case len(s.left) > 0:
		return "Ready to " + verb + ": no."
	case d.undo && d.check:
		return "Ready to undo: yes."
	case d.undo:
		return "Undone: consumers must use Lockstep's address for " + plural.Of(done, "topic") + " again."
	case s.detached && len(s.translated) > 0:
		return "Detached: " + plural.Of(done, "topic") + "."
	case s.detached && s.waits > 0:
		return fmt.Sprintf("Detached: %s. %s Offsets that are stored outside of groups may not hold yet in %s.",
			plural.Of(done, "topic"), s.offsets(), plural.Of(s.waits, "partition"))
	case s.detached:
		return "Detached: " + plural.Of(done, "topic") + ". " + s.offsets()
	case len(s.translated) == 0:
		return "Ready to detach: yes. No client has to stop. " + s.offsets()
	}
	return "Ready to detach: yes. The offsets of " + someOf(s.translated) + " change, so keep their consumers stopped."
}

func (d *detachFlags) nextSteps(a *answer, s detachSummary) {
	groups, consumers := "groups", "the consumers"
	if len(s.groups) > 0 {
		groups = "the groups that are not named above"
		consumers = "the consumers of the groups that are not named above"
	}
	switch {
	case s.unfinished:
		a.say("%s", d.unfinished())
		return
	case d.undo, d.check && !s.detached:
		return
	case len(s.kept) > 0 && s.waits+len(s.groups) > 0:
		a.say("Producers and %s can move to the brokers' address now, one restart at a time. "+
			"Move Kafka Streams, Connect, Flink and others that store offsets when this names no partition of theirs:", groups)
		a.command(d.suggest("detach --check"))
	case len(s.kept) > 0:
		a.say("Restart the clients with the brokers' address, one by one. " +
			"Let one that stores offsets itself take a checkpoint first. This shows who is left:")
		a.command(problem.Run("status"))
	}
	if len(s.translated) == 0 {
		return
	}
	a.say("The offsets of %s have changed. Start %s at the brokers' address. "+
		"Before that, delete the state directories of Kafka Streams, and translate offsets that are stored outside of groups:",
		someOf(s.translated), consumers)
	a.command(d.suggest("detach table"))
	if d.options.Rewrite && !d.check {
		a.say("Look-ups by time find nothing until the brokers have removed the old segments, by default within 5 minutes.")
	}
}

func waitText(a *answer, w detach.Wait) string {
	switch {
	case len(w.Readers) > 0:
		quoted := make([]string, len(w.Readers))
		for i, id := range w.Readers {
			quoted[i] = problem.Name(id, len(id))
		}
		return "keep " + someOf(quoted) + " running until it has read the records from before the detach"
	case w.NeedsRecord:
		return "it needs a new record, because none has been written since the detach; write one if no producer will"
	}
	return a.commands.Sprintf("instance %s has not told who reads through it; if %s shows it as gone, start it or forget it",
		someOf(w.Instances), problem.Run("instances"))
}

func meaningOf(kind detach.Kind) string {
	return map[detach.Kind]string{
		detach.Own:      "Lockstep's filler, or its JSON with key lockstep.span.N",
		detach.Copies:   "records a second time",
		detach.Diverged: "records that were cut or bypassed the proxy",
		detach.Deleted:  "records that the source has deleted",
		detach.Header:   "an extra header, " + protocol.DeltaHeader,
	}[kind]
}

// differenceText is the same for topics with the same kinds of differences.
func differenceText(r *detach.Report) string {
	var kinds []string
	for _, d := range r.Differences {
		kinds = append(kinds, meaningOf(d.Kind))
	}
	slices.Sort(kinds)
	if len(kinds) == 0 {
		return ""
	}
	return "a reader that begins at the start at the brokers also gets " + strings.Join(slices.Compact(kinds), "; ")
}

func (d *detachFlags) printTopic(a *answer, r *detach.Report) {
	a.gap()
	a.say("Topic %s is %s.", r.Topic, r.State)
	var rows []table.Row
	for p, from := range r.SameFrom {
		rows = append(rows, table.Row{p, from})
	}
	a.table(table.Row{"partition", "same offsets from"}, rows)
	switch {
	case r.Same == nil:
	case *r.Same:
		a.say("Readers at the brokers get exactly the records that Lockstep shows.")
	default:
		printDifferences(a, r)
	}
	rows = nil
	for _, m := range r.Groups {
		for _, o := range m.Offsets {
			rows = append(rows, table.Row{m.Group, o.Partition, o.Old, o.New})
		}
	}
	// A rewrite that is still to come changes the new offsets.
	if !d.options.Rewrite || len(r.Differences) == 0 {
		a.table(table.Row{"group", "partition", "through Lockstep", "at the brokers"}, rows)
	}
}

func printDifferences(a *answer, r *detach.Report) {
	var rows []table.Row
	for _, d := range r.Differences {
		until := "no time limit"
		if d.Until != nil {
			until = d.Until.Format("2006-01-02 15:04 MST")
		}
		rows = append(rows, table.Row{d.Partition, d.Kind, meaningOf(d.Kind), d.Records, fmt.Sprintf("%d-%d", d.First, d.Last), until})
	}
	a.say("Readers at the brokers get more than Lockstep shows:")
	a.table(table.Row{"partition", "kind", "what", "records", "brokers' offsets", "until about"}, rows)
	if r.State == detach.Attached {
		a.say("%s removes that now, and copies up to %d MiB.",
			problem.Run("detach --rewrite --topic", r.Topic), (r.RewriteBytes+1<<20-1)>>20)
	}
}
