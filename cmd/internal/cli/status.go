package cli

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/control/admin"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/monitor"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
)

func statusCommand() *cobra.Command {
	var to target
	var asJSON, check, watch, full bool
	var every time.Duration
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Say where you are, what to do next, and what needs attention",
		Long: `The first line is the verdict on all instances: where you are, and what a failover would lose. The next step follows,
and then what needs attention, each with its cause and a command.

With --wide, the checks of a switch and tables follow: the instances, the mirrors, the
topics that can't be mirrored, and the partitions that need attention.

Exit codes: 0 shown, 1 failed, 2 wrong usage. With --check: 0 ready for a failover, 4 not ready, 5 the source is unreachable,
6 failed over, 7 not known.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if every < 100*time.Millisecond {
				return &usageError{errors.New("--interval must be at least 100ms")}
			}
			c, err := to.client(cmd)
			if err != nil {
				return err
			}
			if watch {
				return watchStatus(cmd, c, every, asJSON)
			}
			o, err := getOverview(cmd.Context(), c)
			if err != nil {
				return err
			}
			wide := isWide(cmd) || full
			if !asJSON {
				err = firstScreen(cmd, o, wide).print()
			} else if check {
				err = printJSON(cmd.OutOrStdout(), map[string]any{"verdict": o.Verdict})
			}
			ofLedger := func(t verdict.Trouble) bool { return t.Kind == verdict.KindLedger }
			switch {
			case err != nil:
				return err
			case check:
				return verdictError(o.Verdict.State)
			case o.Clusters != nil && slices.ContainsFunc(o.Verdict.Troubles, ofLedger):
				if asJSON { // the tables are the lost cluster's
					return printJSON(cmd.OutOrStdout(), fullStatus{Verdict: o.Verdict, Clusters: o.Clusters, Waves: o.Waves})
				}
				return nil
			case !asJSON && !wide && healthy(o.Verdict):
				return nil
			case !asJSON && !wide && o.Verdict.State != verdict.Unknown:
				// A table of 5,000 partitions would push the verdict off the screen.
				_, err = fmt.Fprintln(cmd.OutOrStdout(), "\n--wide shows instances, mirrors and partitions.")
				return err
			}
			return printFullStatus(cmd, c, o, asJSON)
		},
	}
	to.flags(cmd)
	jsonFlag(cmd, &asJSON)
	wideFlag(cmd)
	f := cmd.Flags()
	f.BoolVar(&check, "check", false, "print no tables, and tell the verdict by the exit code")
	f.BoolVarP(&watch, "watch", "w", false, "keep the verdict current until Ctrl-C; a pipe gets one line each time")
	f.DurationVar(&every, "interval", time.Second, "time between two verdicts of --watch")
	f.BoolVar(&full, "full", false, "the same as --wide")
	cmd.MarkFlagsMutuallyExclusive("check", "watch", "full")
	return cmd
}

// fullStatus is the output of status --json.
type fullStatus struct {
	Verdict    *verdict.Result           `json:"verdict"`
	Instances  []control.Instance        `json:"instances"`
	Mirrors    []control.MirrorStatus    `json:"mirrors"`
	Partitions []control.Partition       `json:"partitions"` // those that need attention
	Topics     []control.UnmirroredTopic `json:"topics"`     // that failed as a whole
	Warnings   []control.Warning         `json:"warnings,omitempty"`
	Switches   []switchover.Check        `json:"switches,omitempty"`
	Drills     []*ledger.DrillResult     `json:"drills,omitempty"`
	Clusters   *switchover.Sites         `json:"clusters,omitempty"`
	Waves      []monitor.Wave            `json:"waves,omitempty"`
}

// needsAttention reports whether a partition is one of those that status lists for the operator.
func needsAttention(p control.Partition) bool {
	switch {
	case p.Error != "":
		return true
	case p.LagUnknown:
		// This instance mirrors the partition, but doesn't know the source's current end offset. The copy may be far behind.
		return true
	case isLate(p):
		// The partition has failed over, and its source has records that are not here.
		return true
	case p.TxnStall != nil:
		// An open transaction on the source holds the copy back.
		return true
	case p.Pending != "" || len(p.WaitingFor) > 0:
		// The instance that mirrors the partition has yet to handle a command, or other instances have yet to acknowledge the
		// partition's newest state.
		return true
	}
	// What remains is a partition that has not reached the state that was asked for.
	return p.Desired != "" && p.Desired != p.State
}

func printFullStatus(cmd *cobra.Command, c *admin.Client, o *monitor.Overview, asJSON bool) error {
	got := fullStatus{
		Verdict:    o.Verdict,
		Switches:   o.Switches,
		Drills:     o.Drills,
		Clusters:   o.Clusters,
		Waves:      o.Waves,
		Partitions: []control.Partition{},
	}
	for _, path := range []string{"/v1/topics", "/v1/instances", "/v1/mirrors", "/v1/partitions"} {
		if err := c.Get(cmd.Context(), path, nil, &got); err != nil {
			return err
		}
	}
	if err := got.takeApart(cmd.Context(), c); err != nil {
		return err
	}
	partitions := len(got.Partitions)
	got.Topics = slices.DeleteFunc(got.Topics, func(t control.UnmirroredTopic) bool { return t.State == stateExcluded })
	got.Partitions = slices.DeleteFunc(got.Partitions, func(p control.Partition) bool { return !needsAttention(p) })
	if asJSON {
		return printJSON(cmd.OutOrStdout(), got)
	}
	a := newAnswer(cmd, "")
	a.wide = true
	a.gap()
	addChecks(a, o)
	addInstances(a, got.Instances)
	addMirrors(a, got.Mirrors)
	addTopics(a, got.Topics, 0, false)
	// The table of partitions lacks lags and what only other instances see, so an empty one alone doesn't mean that all is
	// well. The verdict's troubles are the problems that all instances have found. elsewhere says that one of them contradicts
	// the line "no partition needs attention".
	elsewhere := slices.ContainsFunc(o.Verdict.Troubles, func(t verdict.Trouble) bool {
		if t.Blocks && len(got.Topics) == 0 {
			// Something blocks a failover, and no topic in the table above accounts for it.
			return true
		}
		// Lag (KindBehind) and a failing cluster concern the partitions, even if the table lists none of them.
		return slices.Contains([]string{verdict.KindBehind, verdict.KindSource, verdict.KindSourceGone, verdict.KindDestination}, t.Kind)
	})
	switch {
	case len(got.Partitions) > 0:
		addPartitions(a, got.Partitions, true)
	case partitions > 0 && !elsewhere:
		// No partition needs attention, and the verdict has no trouble that says otherwise.
		a.say("%s", allWell(len(got.Topics), partitions))
	case partitions == 0 && !o.Verdict.UnderWay():
		// No partition is mirrored, and Lockstep is not just starting or beginning to copy. So the line says where to look for
		// the cause.
		a.say("%s", allWell(len(got.Topics), partitions))
	}
	addWarnings(a, got.Warnings)
	return a.print()
}

// allWell returns the last line for the case that no partition needs attention. It still mentions selected topics that
// are not mirrored.
func allWell(topics, partitions int) problem.Text {
	switch {
	case topics > 0:
		return problem.Say("The topics above are not mirrored; no partition of the others needs attention.")
	case partitions == 1:
		return problem.Say("The partition needs no attention.")
	case partitions == 0:
		return problem.Say("No partition is mirrored: %s shows the topics that are left out, and %s what topics.include matches.",
			problem.Run("describe"), problem.Run("check"))
	}
	return problem.Say("None of the %d partitions needs attention.", partitions)
}
