package cli

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror"
)

func groupsCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "groups", Short: "Work on the offsets of consumer groups", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(new(groupSyncFlags).command())
	return cmd
}

// groupSyncFlags holds the flags of `lockstep groups sync`, which copies the consumer groups' committed offsets from the source to the
// destination on demand.
type groupSyncFlags struct {
	to      adminFlags
	sel     selectionFlags
	req     control.GroupSyncRequest
	timeout time.Duration
	json    bool
}

func (g *groupSyncFlags) command() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "sync",
		Short: "Carry the groups' offsets over now, also after a failover",
		Long: `Read the groups' offsets from the source now, commit them here, and list the groups that are not in step. If the source
does not answer, its newest known offsets count. On a STOPPED partition no group moves beyond what was mirrored, and a group
that has committed here since the failover stays where it is. A group with members here gets its offsets when they are gone.
The command fails if a group remains behind the source or would skip records, or if nothing is known about a partition's groups.

` + exitCodes,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return g.run(cmd) },
	}
	g.to.register(cmd)
	g.sel.register(cmd, true)
	f := cmd.Flags()
	f.StringArrayVarP(&g.req.Groups, "group", "g", nil, "only this group; repeat it for several")
	f.BoolVar(&g.req.Force, "force", false,
		"also move groups forward that are output_behind or moved_here; output that is missing here is then not produced again")
	f.BoolVar(&g.req.Rewind, "rewind", false,
		"set groups that would skip records back to the source's offset, unless they have members here")
	f.DurationVar(&g.timeout, "timeout", 2*time.Minute, "how long to wait")
	jsonFlag(cmd, &g.json)
	wideFlag(cmd)
	cmd.MarkFlagsMutuallyExclusive("topic", "regex", "all")
	return cmd
}

func (g *groupSyncFlags) run(cmd *cobra.Command) error {
	if g.timeout < 0 {
		return &usageError{errors.New("--timeout may not be negative")}
	}
	c, err := g.to.client(cmd)
	if err != nil {
		return err
	}
	g.req.Selection = g.sel.Selection
	var res control.GroupSyncResult
	end := time.Now().Add(g.timeout)
	// The instance gives each sync a sequence number, so res.Seq is 0 only before the first request. The first request begins the sync, and
	// is sent even if the timeout is 0. Later requests carry the sequence number, and only wait until the sync is done or the timeout
	// expires.
	for res.Seq == 0 || (!res.Done && time.Now().Before(end)) {
		g.req.Seq = res.Seq
		g.req.WaitMillis = int(min(time.Until(end), control.MaxWait-5*time.Second).Milliseconds())
		res = control.GroupSyncResult{}
		if err := c.Post(cmd.Context(), "/v1/groups/sync", g.req, &res); err != nil {
			return err
		}
	}
	if g.json {
		err = printJSON(cmd.OutOrStdout(), res)
	} else {
		a := newOutput(cmd, "%s", cmp.Or(summariseGroupReport(res.Groups), "It is not known whether the groups are in step with the source."))
		addGroups(a, res.Groups)
		err = a.flush()
	}
	failed := func(o control.UnsyncedOffset) bool {
		return o.State != mirror.GroupMoved.String() || o.DestinationOffset < o.SourceOffset || o.Skips > 0
	}
	switch {
	case err != nil:
		return err
	case !res.Done:
		fmt.Fprintf(cmd.ErrOrStderr(),
			"lockstep: not done after %s: no instance runs some of the partitions, or they are neither MIRRORING nor STOPPED.\n", g.timeout)
		return &reportedError{code: exitTimedOut}
	case res.Groups.Unknown > 0 || res.Groups.Unlisted > 0 || slices.ContainsFunc(res.Groups.Offsets, failed):
		return &reportedError{code: exitFailed}
	}
	return nil
}

// describeSyncedGroups returns a sentence, without a full stop, that says how many groups' offsets are in sync with the source.
func describeSyncedGroups(in, out int) string {
	switch {
	case out == 1:
		return fmt.Sprintf("1 of %s is not in step with the source", plural.Of(in+out, "group"))
	case out > 1:
		return fmt.Sprintf("%d of %d groups are not in step with the source", out, in+out)
	case in == 1:
		return "1 group is in step with the source"
	}
	return fmt.Sprintf("%d groups are in step with the source", in)
}

// summariseGroupReport returns a short summary of how many groups' offsets are in sync with the source. It returns "" if the groups have
// never been read from the source.
func summariseGroupReport(r *control.GroupReport) string {
	switch {
	case r == nil, !r.SourceResponded && r.LastResponse.IsZero():
		return ""
	case !r.SourceResponded:
		return fmt.Sprintf("%s as of %s. Consumers read again what they committed there later.",
			describeSyncedGroups(r.InSync, r.NotInSync), utc(r.LastResponse))
	case r.InSync+r.NotInSync == 0:
		return "No group with offsets was found on the source."
	}
	return describeSyncedGroups(r.InSync, r.NotInSync) + "."
}

// addGroups adds a table to the output that lists the committed offsets that are out of sync with the source. It also adds advice on what
// to do about them.
func addGroups(a *textOutput, r *control.GroupReport) {
	if r == nil {
		return
	}
	var rows []table.Row
	var advice []string
	var failures remarkList
	advised := map[string]bool{}
	for _, o := range r.Offsets {
		behind := "-"
		if o.SourceOffset >= 0 && o.DestinationOffset >= 0 {
			behind = fmt.Sprint(o.SourceOffset - o.DestinationOffset)
		}
		rows = append(rows, table.Row{o.Group, o.Topic, o.Partition, num(o.SourceOffset), num(o.DestinationOffset), behind, o.State})
		failures.add("group "+problem.Quoted(o.Group), o.Error)
		if advised[o.State] {
			continue
		}
		text := groupAdvice(a, o, r.Waiting)
		if text != "" {
			advised[o.State] = true
			advice = append(advice, o.State+": "+text)
		}
	}
	a.table(table.Row{"group", "topic", "partition", "source offset", "offset here", "behind", "why"}, rows)
	a.entry(iconBad, skipAdvice(a, r.Offsets))
	a.list(iconWarning, advice)
	a.listRemarks(iconWarning, failures)
	if r.Unlisted > 0 {
		a.entry(iconWarning, fmt.Sprintf("The report has no room for %s out of step, so fewer groups may be in step than it counts",
			plural.Of(r.Unlisted, "further offset")))
	}
	if r.Unknown > 0 {
		a.entry(iconWarning, a.commands.Sprintf("It is not known whether the groups of %s are in step. "+
			"They keep the offsets that were synced before. When the source answers, run %s",
			plural.Of(r.Unknown, "partition"), problem.Run("groups sync --all")))
	}
	if r.Disabled > 0 {
		a.printf("The groups of %s are not carried over, because groups.enabled is false.", plural.Of(r.Disabled, "partition"))
	}
	a.list(iconWarning, r.Warnings)
}

// skipAdvice returns a warning that says how many records the groups would skip, and which command prevents the skip. It returns "" if no
// group would skip records.
func skipAdvice(a *textOutput, offsets []control.UnsyncedOffset) string {
	var groups []string
	var records int64
	for _, o := range offsets {
		if o.Skips > 0 {
			groups = append(groups, o.Group)
			records += o.Skips
		}
	}
	groups = slices.Compact(groups)
	if len(groups) == 0 {
		return ""
	}
	return a.commands.Sprintf("%s %s, because clients have committed here beyond the source's offset. "+
		"Unless they have read those records, run %s before the consumers start.",
		plural.Of(len(groups), "group"), groupreport.WouldSkip(records), groupreport.RewindCommand("", groups))
}

// groupAdvice explains to the operator why a group's offset is out of sync with the source, and what to do.
func groupAdvice(a *textOutput, o control.UnsyncedOffset, waiting bool) string {
	group := o.Group
	if problem.Quote(group) != group {
		group = "GROUP" // Use a placeholder, because a group's name can contain anything, even control characters.
	}
	force := a.commands.Sprintf("%s moves it forward all the same.",
		problem.Run("groups sync --topic", o.Topic, "--group", group, "--force"))
	switch {
	case o.Skips > 0:
		return ""
	case o.State == mirror.GroupActive.String():
		return "the group has members here; a killed one stays until its session timeout. " +
			"Lockstep writes the offset as soon as all are gone, unless one commits first. Start the group's consumers after that."
	case o.Retrying:
		return "Lockstep keeps trying to write the offset, until the group commits here."
	case o.State == mirror.GroupOutputBehind.String() && waiting:
		return "the offset follows when the mirror's other partitions have caught up. " + force
	case o.State == mirror.GroupOutputBehind.String():
		return "records that the group wrote before this commit may be missing here, " +
			"so it stays at an earlier commit and reads some records again. " + force
	case o.State == mirror.GroupMoved.String() && o.DestinationOffset < o.SourceOffset:
		return "the group has committed here since the failover, so it is left alone. " + force
	case o.State == mirror.GroupMoved.String():
		return "the group has read further here than on the source, and stays there."
	}
	return ""
}
