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
	var to adminFlags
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
				err = verdictOutput(cmd, o, wide).flush()
			} else if check {
				err = printJSON(cmd.OutOrStdout(), map[string]any{"verdict": o.Verdict})
			}
			ofLedger := func(t problem.Problem) bool { return t.Kind == verdict.KindLedger }
			switch {
			case err != nil:
				return err
			case check:
				return verdictError(o.Verdict.State)
			case o.Clusters != nil && slices.ContainsFunc(o.Verdict.Troubles, ofLedger):
				if asJSON {
					// One of the two clusters' ledgers can't be used. Omit the tables, because their data would have to come from the lost
					// cluster.
					return printJSON(cmd.OutOrStdout(), fullStatus{Verdict: o.Verdict, Clusters: o.Clusters, Waves: o.Waves})
				}
				return nil
			case !asJSON && !wide && healthy(o.Verdict):
				return nil
			case !asJSON && !wide && o.Verdict.State != verdict.Unknown:
				// Without --wide, omit the tables: a table of 5,000 partitions would push the verdict off the screen.
				_, err = fmt.Fprintln(cmd.OutOrStdout(), "\n--wide shows instances, mirrors and partitions.")
				return err
			}
			return printFullStatus(cmd, c, o, asJSON)
		},
	}
	to.register(cmd)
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

// fullStatus is the output of `lockstep status --json`: the verdict, with details on the instances, the mirrors and the partitions that
// need attention.
type fullStatus struct {
	Verdict    *verdict.Result           `json:"verdict"`
	Instances  []control.Instance        `json:"instances"`
	Mirrors    []control.MirrorStatus    `json:"mirrors"`
	Partitions []control.Partition       `json:"partitions"` // only the partitions that need attention
	Topics     []control.UnmirroredTopic `json:"topics"`     // topics that failed as a whole
	Warnings   []control.Warning         `json:"warnings,omitempty"`
	Switches   []switchover.Check        `json:"switches,omitempty"`
	Drills     []*ledger.DrillResult     `json:"drills,omitempty"`
	Clusters   *switchover.Sites         `json:"clusters,omitempty"`
	Waves      []monitor.Wave            `json:"waves,omitempty"`
}

// needsAttention reports whether `lockstep status` should list a partition for the operator.
func needsAttention(p control.Partition) bool {
	switch {
	case p.Error != "":
		return true
	case p.LagUnknown:
		// This instance mirrors the partition, but doesn't know the source's current end offset. The copy may be far behind.
		return true
	case hasLateRecords(p):
		// The partition has failed over, and the source has records that the destination lacks.
		return true
	case p.TxnStall != nil:
		// An open transaction on the source blocks the mirroring of the partition.
		return true
	case p.Pending != "" || len(p.WaitingFor) > 0:
		// The partition is waiting. Either the instance that mirrors it has not handled a command yet, or other instances have not
		// acknowledged its newest state yet.
		return true
	}
	// Otherwise the partition needs attention only if it has not reached the requested state.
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
	if err := got.mergeWavesOnOtherCluster(cmd.Context(), c); err != nil {
		return err
	}
	partitions := len(got.Partitions)
	got.Topics = slices.DeleteFunc(got.Topics, func(t control.UnmirroredTopic) bool { return t.State == stateExcluded })
	got.Partitions = slices.DeleteFunc(got.Partitions, func(p control.Partition) bool { return !needsAttention(p) })
	if asJSON {
		return printJSON(cmd.OutOrStdout(), got)
	}
	a := newOutput(cmd, "")
	a.wide = true
	a.blankLine()
	addChecks(a, o)
	addInstances(a, got.Instances)
	addMirrors(a, got.Mirrors)
	addTopics(a, got.Topics, 0, false)
	// contradicted is true if it would be misleading to print "no partition needs attention". The table of partitions shows neither lag nor
	// the problems that only other instances see. So check the verdict too, which has the problems of all instances.
	contradicted := slices.ContainsFunc(o.Verdict.Troubles, func(t problem.Problem) bool {
		if t.Blocks && len(got.Topics) == 0 {
			// A problem blocks a failover, and the output lists no failed topic that would explain the problem.
			return true
		}
		// Lag (KindBehind) and a failing cluster affect the partitions, even if the table lists no partition.
		return slices.Contains([]string{verdict.KindBehind, verdict.KindSource, verdict.KindSourceGone, verdict.KindDestination}, t.Kind)
	})
	switch {
	case len(got.Partitions) > 0:
		addPartitions(a, got.Partitions, true)
	case partitions > 0 && !contradicted:
		// No partition needs attention, and no problem in the verdict contradicts that.
		a.printf("%s", partitionsFooter(len(got.Topics), partitions))
	case partitions == 0 && !o.Verdict.UnderWay():
		// No partition is mirrored, although Lockstep has finished starting and is not about to begin copying. So the footer tells the
		// operator where to look for the cause.
		a.printf("%s", partitionsFooter(len(got.Topics), partitions))
	}
	addWarnings(a, got.Warnings)
	return a.flush()
}

// partitionsFooter returns the line that `lockstep status` prints if no partition needs attention. If some selected topics are not
// mirrored, the line says so.
func partitionsFooter(topics, partitions int) problem.Text {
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
