package cli

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/control/admin"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/problem/stored"
)

func describeCommand() *cobra.Command {
	var to adminFlags
	var sel selectionFlags
	var asJSON bool
	var groups groupFlags
	cmd := &cobra.Command{
		Use:   "describe",
		Short: "Show the state and lag of partitions, or of groups",
		Long: `Sum up the mirrored partitions, list those that lag or need attention, and say why other topics are not mirrored. With
--topic or --regex, it lists all partitions of those topics.

Only the instance that mirrors a partition knows its source offset and lag; other instances show "-". While the source
doesn't answer, the lag is "unknown" and the source offset is the last one heard.

--wide lists every partition. It adds the leader epoch and the offset up to which the latest failover had mirrored, and three
leader epochs: the source's, the destination's, and the one that clients see.

With --groups, it describes the consumer groups' offsets in the partitions that the answering instance mirrors. The state is
"synced", or the reason why an offset isn't carried over (docs/reference/groups.md). The lag counts the offsets that the group has yet
to read on the destination. The age is the time since the offset was last in step.

` + exitCodes,
		Args: cobra.NoArgs,
		RunE: to.withClient(func(cmd *cobra.Command, c *admin.Client, _ []string) (err error) {
			q := url.Values{}
			if sel.Mirror != "" {
				q.Set("mirror", sel.Mirror)
			}
			if sel.Regex != "" {
				q.Set("regex", sel.Regex)
			}
			for _, t := range sel.Topics {
				q.Add("topic", t)
			}
			if groups.enabled {
				return describeGroups(cmd, c, q, groups, asJSON)
			}
			if len(groups.names) > 0 || groups.regex != "" {
				return &usageError{errors.New("--group and --group-regex go with --groups")}
			}
			var got struct {
				Partitions []control.Partition       `json:"partitions"`
				Topics     []control.UnmirroredTopic `json:"topics"` // topics that are not mirrored, with the reasons
				LeftOut    int                       `json:"left_out,omitempty"`
				Warnings   []control.Warning         `json:"warnings,omitempty"`
			}
			if err := c.Get(cmd.Context(), "/v1/topics", q, &got); err != nil {
				return err
			}
			err = c.Get(cmd.Context(), "/v1/partitions", q, &got)
			var ce *control.Error
			if errors.As(err, &ce) && ce.Kind == control.NotFound && len(got.Topics) > 0 {
				// Finding no partitions is not an error in this case, because got.Topics says why the selected topics are not mirrored.
				got.Partitions = []control.Partition{}
				err = nil
			}
			if err != nil {
				return err
			}
			if asJSON {
				return printJSON(cmd.OutOrStdout(), got)
			}
			a := newOutput(cmd, "%s", summarisePartitions(got.Partitions))
			named := len(sel.Topics) > 0 || sel.Regex != ""
			addPartitions(a, got.Partitions, named)
			addTopics(a, got.Topics, got.LeftOut, named || len(got.Partitions) == 0)
			addWarnings(a, got.Warnings)
			if !named && len(got.Partitions) > 0 {
				a.wideHint("every partition, and the topics that are excluded")
			}
			return a.flush()
		}),
	}
	to.register(cmd)
	sel.register(cmd, false)
	groups.register(cmd)
	jsonFlag(cmd, &asJSON)
	wideFlag(cmd)
	return cmd
}

// summarisePartitions returns a summary of the partitions' states and their total lag.
func summarisePartitions(ps []control.Partition) (t problem.Text) {
	if len(ps) == 0 {
		return problem.Say("Nothing is mirrored.")
	}
	var topics []string
	var lag int64
	count := map[ledger.State]int{}
	known := 0
	unmeasured := 0
	idle := 0
	for _, p := range ps {
		topics = append(topics, p.Topic)
		if p.State == epoch.StateMirroring && (p.LagUnknown || p.Unselected) {
			idle++
		}
		count[p.State]++
		switch {
		case p.State == epoch.StateStopped:
		case p.Lag < 0:
			unmeasured++
		default:
			known, lag = known+1, lag+p.Lag
		}
	}
	s := fmt.Sprintf("%s: %s.", formatPartitionCount(topics), formatStates(count))
	switch {
	case len(ps) == 1:
		s = fmt.Sprintf("Partition %s is %s.", partitionName(ps[0]), ps[0].State)
	case len(count) == 1:
		s = fmt.Sprintf("%s are %s.", formatPartitionCount(topics), ps[0].State)
	}
	if idle > 0 {
		// Some partitions are MIRRORING, but the source's end offset is unknown for them. Say so, because the state alone would suggest
		// that they are being copied.
		s = t.Commands.Sprintf("%s, but nothing is heard from the source for %s; %s says why.",
			strings.TrimSuffix(s, "."), plural.Of(idle, "partition"), problem.Run("status"))
	}
	switch {
	case known == 0 && unmeasured > 0:
		s += " This instance does not know the lag."
	case unmeasured > 0:
		s += fmt.Sprintf(" The lag is at least %s; this instance does not know that of %s.",
			plural.Of(lag, "offset"), plural.Of(unmeasured, "partition"))
	case known > 0:
		s += " The lag is " + plural.Of(lag, "offset") + "."
	}
	t.Words = s
	return t
}

// addTopics adds the topics that are not mirrored to the output. Topics that are excluded on purpose are not a problem, and neither are
// the hidden copies of deleted topics. So they are added only with showExcluded or --wide.
func addTopics(a *textOutput, ts []control.UnmirroredTopic, unlisted int, showExcluded bool) {
	var rows []table.Row
	var failed, excluded remarkList
	for _, t := range ts {
		why := t.Text
		a.commands.Add(stored.Topic(why, t.Mirror, t.Topic, t.State, t.Reason)...)
		rows = append(rows, table.Row{t.Mirror, t.Topic, t.State, t.Reason, why})
		why = fmt.Sprintf("%s (%s)", why, strings.TrimSuffix(t.State+", "+t.Reason, ", "))
		if t.State != stateExcluded && t.Reason != stored.Hidden {
			failed.add("topic "+t.Topic, why)
		} else if showExcluded {
			excluded.add("topic "+t.Topic, why)
		}
	}
	if a.wide {
		a.table(table.Row{"mirror", "topic not mirrored", "state", "reason", "why"}, rows, 5)
	} else {
		a.listRemarks(iconBad, failed)
		a.listRemarks(iconWarning, excluded)
	}
	if unlisted > 0 {
		a.printf("%d more topics are not mirrored.", unlisted)
	}
}

// stateExcluded is the admin API's state for a topic that is excluded from mirroring on purpose.
const stateExcluded = "EXCLUDED"

func addWarnings(a *textOutput, ws []control.Warning) {
	var all remarkList
	for _, w := range ws {
		a.commands.Add(stored.Warning(w.Text, w.Mirror, w.Kind)...)
		switch {
		case w.Topic != "":
			all.add("topic "+w.Topic, w.Text)
		case w.Mirror != "":
			all.add("mirror "+w.Mirror, w.Text)
		default:
			a.entry(iconWarning, w.Text)
		}
	}
	a.listRemarks(iconWarning, all)
}

// addPartitions adds a table of partitions to the output. If the user has selected topics explicitly (named is true) or gave --wide, the
// table has all partitions. Otherwise it has only the partitions that lag or need attention, the worst first.
func addPartitions(a *textOutput, ps []control.Partition, named bool) {
	unusual := func(p control.Partition) bool {
		// A partition is unusual if it has an error, waits for something, or is neither MIRRORING nor STOPPED. Unusual partitions are
		// listed first, even if they have no lag.
		usualState := p.State == epoch.StateMirroring || p.State == epoch.StateStopped
		return needsAttention(p) || !usualState
	}
	var remarks remarkList
	for _, p := range ps {
		if len(ps) == 1 {
			remarks.add(partitionName(p), a.commands.AddFrom(partitionRemarks(p)))
			continue
		}
		// Partitions share one list entry if their remarks have the same text. So the details that would differ between partitions with the
		// same problem are left out: the number of retries, the truncated offsets of a partition with an error, and the topic's name.
		p.Retries = 0
		if p.Error != "" {
			p.Truncation = nil
		}
		remarks.add(partitionName(p), a.commands.AddFrom(partitionRemarksWith(p, problem.Run("diverged list"))))
	}
	if !named && !a.wide {
		rank := func(p control.Partition) int64 {
			if unusual(p) {
				return math.MaxInt64
			}
			return p.Lag
		}
		ps = slices.DeleteFunc(slices.Clone(ps), func(p control.Partition) bool { return rank(p) <= 0 })
		slices.SortStableFunc(ps, func(a, b control.Partition) int { return cmp.Compare(rank(b), rank(a)) })
	}
	header := table.Row{
		"mirror", "topic", "partition", "source offset", "offset here", "lag",
		"state", "failover epoch", "failover offset", "epochs", "notes",
	}
	rows := make([]table.Row, 0, len(ps))
	for _, p := range ps {
		rows = append(rows, table.Row{
			p.Mirror, p.Topic, p.Partition, num(p.SourceOffset), num(p.DestinationOffset), formatLag(p), p.State,
			num(p.LME), num(p.LMO), num(p.SourceEpoch) + " / " + num(p.DestinationEpoch) + " / " + num(p.ShownEpoch),
			a.commands.AddFrom(partitionRemarks(p)),
		})
	}
	short := []int{1, 2, 3, 4, 5, 6}
	switch {
	case a.wide:
		a.table(header, rows, 11)
		return
	case named:
		a.wholeTable(columns(header, short), columnsOf(rows, short))
	default:
		a.table(columns(header, short), columnsOf(rows, short))
	}
	a.listRemarks(iconWarning, remarks)
}

// partitionRemarks returns the text that is shown next to a partition: its pending state change, what it waits for, and its error.
func partitionRemarks(p control.Partition) problem.Text {
	return partitionRemarksWith(p, problem.Run("diverged --topic", p.Topic))
}

func partitionRemarksWith(p control.Partition, showDiverged problem.Command) problem.Text {
	var commands problem.Commands
	var out []string
	if p.Unselected {
		out = append(out, "the configuration no longer selects it, so it stands still")
	}
	switch {
	case p.CatchingUp:
		out = append(out, "fails over when it has caught up with the source")
	case p.Pending != "":
		out = append(out, "the instance that mirrors it has yet to begin the "+control.Verb(p.Pending).Name())
	case p.Filling && p.State == epoch.StateLogAlignment:
		out = append(out, commands.Sprintf("being filled for same_offsets: %s shows the time to go", problem.Run("status")))
	case p.Desired != "" && p.Desired != p.State && p.State != epoch.StateFailed:
		out = append(out, "on the way to "+string(p.Desired))
	}
	if len(p.WaitingFor) > 0 {
		out = append(out, "waits for instance "+strings.Join(p.WaitingFor, ", "))
	}
	if c := p.Truncation; c != nil && c.End > max(c.From, c.Same) {
		out = append(out, commands.Sprintf("its failback truncated %s from %d on (%s)", plural.Of(c.End-c.From, "offset"), c.From, showDiverged))
	}
	if hasLateRecords(p) {
		out = append(out, commands.Sprintf("the source has %s beyond the failover: %s",
			plural.Of(p.Diverged.Offsets, "diverged offset"), problem.Run("late list --topic", p.Topic)))
	}
	if p.Detach == ledger.Detached {
		out = append(out, "detached: clients use the brokers")
	} else if p.Detach != "" {
		out = append(out, commands.Sprintf("%s: if that was interrupted, run %s again, or with --undo",
			p.Detach, problem.Run("detach --topic", p.Topic)))
	}
	if p.MayLackValues {
		out = append(out, "values of keys may be missing until it has been mirrored once more, which a failback does")
	}
	if p.TxnStall != nil {
		out = append(out, describeBlockingTxns(p.TxnStall))
	}
	if p.Retries > 0 {
		out = append(out, fmt.Sprintf("tried again %s", plural.Of(p.Retries, "time")))
	}
	if p.Error != "" && slices.Contains([]ledger.State{epoch.StateFailed, epoch.StateStopped, "UNREADABLE"}, p.State) {
		out = append(out, commands.Keep(failureText(p.Error, p.Mirror, p.Topic)))
	} else if p.Error != "" {
		out = append(out, p.Error)
	}
	if p.Refused != "" {
		out = append(out, commands.Sprintf("the failback was refused: %s", failureText(p.Refused, p.Mirror, p.Topic)))
	}
	return problem.Text{Words: strings.Join(out, "; "), Commands: commands}
}

func hasLateRecords(p control.Partition) bool { return p.Diverged != nil && p.Diverged.Offsets > 0 }

func formatLag(p control.Partition) string {
	if p.LagUnknown {
		return unknown
	}
	return num(p.Lag)
}

// describeBlockingTxns describes the open transactions on the source that block the mirroring of a partition.
func describeBlockingTxns(h *ledger.TxnStall) string {
	var txns []string
	for i, t := range h.Transactions {
		if i == 3 {
			txns = append(txns, fmt.Sprintf("%d more", len(h.Transactions)-i))
			break
		}
		who := fmt.Sprintf("producer id %d epoch %d", t.ProducerID, t.ProducerEpoch)
		if t.TransactionalID != "" {
			who += fmt.Sprintf(" (transactional id %s, %s)", problem.Name(t.TransactionalID, 200), t.State)
		}
		if t.Hanging {
			who += " (hanging: no coordinator will end it)"
		}
		since := t.Started
		if since.IsZero() {
			since = t.LastWrite
		}
		if !since.IsZero() {
			who += ", " + time.Since(since).Round(time.Second).String() + " old"
		}
		txns = append(txns, fmt.Sprintf("%s from offset %d", who, t.FirstOffset))
	}
	s := fmt.Sprintf("held back for %s at the source's offset %d by an open transaction, with %s after it",
		time.Since(h.Since).Round(time.Second), h.Offset, plural.Of(h.HighWatermark-h.Offset, "offset"))
	if len(txns) > 0 {
		s += ": " + strings.Join(txns, ", ")
	}
	if h.Error != "" {
		s += "; " + h.Error
	}
	return s
}
