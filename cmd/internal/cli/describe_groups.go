package cli

import (
	"fmt"
	"net/url"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/control/admin"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// groupFlags holds the flags that make `lockstep describe` show the offsets of consumer groups, and that select the groups.
type groupFlags struct {
	enabled bool
	names   []string
	regex   string
}

func (g *groupFlags) register(cmd *cobra.Command) {
	f := cmd.Flags()
	f.BoolVar(&g.enabled, "groups", false, "describe the offsets of consumer groups instead")
	f.StringArrayVarP(&g.names, "group", "g", nil, "with --groups: a group; repeat it for several")
	f.StringVar(&g.regex, "group-regex", "", "with --groups: groups whose whole name matches this RE2 expression")
}

func describeGroups(cmd *cobra.Command, c *admin.Client, q url.Values, g groupFlags, asJSON bool) error {
	for _, n := range g.names {
		q.Add("group", n)
	}
	if g.regex != "" {
		q.Set("group_regex", g.regex)
	}
	var got struct {
		Groups []control.Group `json:"groups"`
	}
	if err := c.Get(cmd.Context(), "/v1/groups", q, &got); err != nil {
		return err
	}
	if asJSON {
		return printJSON(cmd.OutOrStdout(), got)
	}
	sourceWarnings, err := unreachableSourceWarnings(cmd, c, q.Get("mirror"))
	if err != nil {
		return err
	}
	a := newOutput(cmd, "%s", summariseGroupOffsets(got.Groups, len(sourceWarnings) > 0))
	// The table lists every offset if the user gave --wide, or selected groups or topics. Otherwise it lists only the offsets that are out
	// of sync with the source. These would be hard to find among the many synced offsets.
	groupsNamed := g.regex != "" || len(g.names) > 0
	named := a.wide || groupsNamed || selectsTopics(q)
	header := table.Row{"mirror", "group", "topic", "partition", "source offset", "offset here", "epoch", "lag", "state", "age", "notes"}
	var rows []table.Row
	var failures remarkList
	for i := range got.Groups {
		if r := &got.Groups[i]; named || outOfStep(r) {
			rows = append(rows, table.Row{
				r.Mirror, r.Group, r.Topic, num(r.Partition), num(r.SourceOffset),
				num(r.DestinationOffset), num(r.Epoch), num(r.Lag), r.State, formatAge(r.AgeSeconds), r.Error,
			})
			failures.add("group "+problem.Quoted(r.Group), r.Error)
		}
	}
	short := []int{1, 2, 3, 4, 5, 7, 8}
	switch {
	case a.wide:
		a.table(header, rows, 11)
	case named:
		a.wholeTable(columns(header, short), columnsOf(rows, short))
	default:
		a.table(columns(header, short), columnsOf(rows, short))
	}
	if !a.wide {
		a.listRemarks(iconWarning, failures)
	}
	a.list(iconWarning, sourceWarnings)
	if len(rows) < len(got.Groups) {
		a.wideHint("every offset")
	}
	return a.flush()
}

// selectsTopics reports whether a query selects topics, by name or by a regular expression.
func selectsTopics(q url.Values) bool { return q.Has("topic") || q.Has("regex") }

func outOfStep(g *control.Group) bool {
	return g.State != mirror.GroupSynced.String() && g.State != mirror.GroupStopped.String()
}

// summariseGroupOffsets returns the first sentence of `describe --groups`, which says how many groups' offsets are in sync with the source.
func summariseGroupOffsets(offsets []control.Group, sourceUnreachable bool) string {
	all := map[string]bool{}
	mirrored := map[string]bool{}
	out := map[string]bool{}
	for i := range offsets {
		g := &offsets[i]
		all[g.Group] = true
		if g.State != mirror.GroupStopped.String() {
			mirrored[g.Group] = true
		}
		if outOfStep(g) {
			out[g.Group] = true
		}
	}
	switch {
	case len(all) == 0 && sourceUnreachable:
		return "The groups' offsets are not known."
	case len(all) == 0:
		return "No offsets of groups are known here: none are committed on the source for the partitions that this instance mirrors, or the " +
			"source has not answered since this instance took them over. Offsets that are committed on the destination stay."
	case len(mirrored) == 0:
		return "The topics are failed over, so the offsets of " + plural.Of(len(all), "group") + " no longer follow the source."
	case sourceUnreachable:
		return fmt.Sprintf("When the source was last heard, %d of %s had offsets that were in step with it.",
			len(mirrored)-len(out), plural.Of(len(mirrored), "group"))
	}
	return describeSyncedGroups(len(mirrored)-len(out), len(out)) + ", in the partitions that this instance mirrors."
}

// unreachableSourceWarnings returns a warning for each mirror whose source is unreachable. The list of groups may then be incomplete,
// because an instance that began to mirror during the outage has not read any group from the source.
func unreachableSourceWarnings(cmd *cobra.Command, c *admin.Client, name string) (warnings []string, _ error) {
	var got struct {
		Mirrors []control.MirrorStatus `json:"mirrors"`
	}
	if err := c.Get(cmd.Context(), "/v1/mirrors", nil, &got); err != nil {
		return nil, err
	}
	for i := range got.Mirrors {
		if m := &got.Mirrors[i]; m.SourceUnreachableSince != nil && (name == "" || name == m.Name) {
			warnings = append(warnings,
				fmt.Sprintf("The source of mirror %s has been unreachable since %s. Groups that this instance had not read by then are not "+
					"counted. Their earlier offsets are still committed here: "+
					"`kafka-consumer-groups.sh --bootstrap-server LOCKSTEP --describe --all-groups` shows them",
					m.Name, utc(*m.SourceUnreachableSince)))
		}
	}
	return warnings, nil
}

// formatAge formats an age in seconds. A negative age means "never", and is formatted as "-".
func formatAge(s float64) string {
	if s < 0 {
		return "-"
	}
	return fmt.Sprint(time.Duration(s * float64(time.Second)).Round(time.Second))
}
