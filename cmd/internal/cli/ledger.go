package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/restore"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

func ledgerCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "ledger", Short: "Save the ledger, or bring a lost one back"}
	cmd.AddCommand(ledgerExportCommand(), ledgerImportCommand(), ledgerRebuildCommand(), ledgerMoveCommand())
	return cmd
}

func ledgerExportCommand() *cobra.Command {
	var t adminFlags
	var output string
	cmd := &cobra.Command{
		Use: "export", Short: "Save a copy of the ledger, also of one that was just deleted", Args: cobra.NoArgs,
		Long: `Write a copy of the ledger as JSON. The command reads the brokers, with the configuration's credentials. If the ledger
is lost there, it asks a running instance for what that has read before. Each
cluster's ledger goes into a file that has the cluster's name in front of its extension, unless --cluster names one.

Exit codes: 0 done, 1 failed, 2 wrong usage.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := config.Load(t.config)
			if err != nil {
				return err
			}
			s := invocationOf(cmd.Context())
			if !c.TwoWay() || s.cluster != "" || output == "" {
				return t.exportLedger(cmd, output)
			}
			for _, name := range c.ClusterNames() { // If one cluster is lost, the other cluster's ledger must still be exported.
				s.cluster = name
				path := strings.TrimSuffix(output, filepath.Ext(output)) + "." + name + filepath.Ext(output)
				if failed := t.exportLedger(cmd, path); failed != nil {
					err = errors.Join(err, problem.Errorf("%s", s.direction.Wording().Apply(problem.Say("%v", failed))))
				}
			}
			return err
		},
	}
	t.register(cmd)
	cmd.Flags().StringVarP(&output, "output", "o", "",
		"file to write; it replaces an earlier export if it has all that one's partitions (default: standard output)")
	return cmd
}

func (t *adminFlags) exportLedger(cmd *cobra.Command, output string) error {
	_, dest, err := (&partitionFlags{config: t.config, defaultCluster: noDefaultCluster}).load(cmd.Context())
	if err != nil {
		return err
	}
	cl, err := kgo.NewClient(dest...)
	if err != nil {
		return err
	}
	defer cl.Close()
	x, err := restore.NewExport(cmd.Context(), cl, func() ([]ledger.Entry, bool, error) { return t.ledgerEntries(cmd, cl, dest) })
	if err != nil {
		return err
	}
	if output == "" {
		return json.NewEncoder(verbatim(cmd.OutOrStdout())).Encode(x)
	}
	return saveLedger(cmd, x, output)
}

// saveLedger writes an export of the ledger to path. An earlier export at path is kept under another name if it may contain something that
// the new export lacks. That can happen after the ledger was lost.
func saveLedger(cmd *cobra.Command, x *restore.Export, path string) error {
	f, err := createExportFile(path)
	if err != nil {
		return err
	}
	defer f.discard()
	if err := json.NewEncoder(f).Encode(x); err != nil {
		return err
	}
	var earlier restore.Export
	raw, _ := os.ReadFile(path)
	kept, err := f.commit(json.Unmarshal(raw, &earlier) == nil && x.Covers(&earlier))
	if err != nil {
		return err
	}
	a := newOutput(cmd, "Exported the ledger to %s.", path)
	if kept != "" {
		a.entry(iconWarning, "The earlier export may have something that this one lacks, so it is kept as "+kept)
	}
	return a.flush()
}

// ledgerEntries reads the ledger's entries from the brokers. If the brokers have lost the ledger, ledgerEntries fetches the entries that a
// running instance still has in memory. The result remembered is then true.
func (t *adminFlags) ledgerEntries(
	cmd *cobra.Command,
	cl *kgo.Client,
	dest []kgo.Opt,
) (entries []ledger.Entry, remembered bool, err error) {
	ctx := cmd.Context()
	name, err := ledger.Locate(ctx, cl)
	if err != nil {
		return nil, false, fmt.Errorf("look up the destination's ledger: %w", err)
	}
	var unreadable []string
	lost := name == ""
	if !lost {
		if err := withView(ctx, dest, func(v *ledger.View) (err error) {
			for _, p := range v.All() {
				lost = lost || p.Lost() != nil
				if p.Err != nil {
					unreadable = append(unreadable, partkey.Of(p.Topic, p.Partition).String())
				}
			}
			entries, err = v.Entries()
			return err
		}); err != nil {
			return nil, false, err
		}
	}
	if lost {
		c, err := t.client(cmd)
		var known []ledger.Entry
		if err == nil {
			err = c.Get(ctx, restore.Path, nil, &known)
		}
		if err == nil {
			return known, true, nil
		}
		isState := func(e ledger.Entry) bool {
			k, _ := ledger.ParseKey([]byte(e.Key))
			return k.Kind == ledger.KindPartitionState
		}
		if !slices.ContainsFunc(entries, isState) {
			return nil, false, fmt.Errorf("the ledger is missing or lost at the brokers, and no copy came from an instance: %w", err)
		}
	}
	if len(unreadable) > 0 {
		fmt.Fprintf(cmd.ErrOrStderr(), "The export lacks these partitions, whose entries are lost or unreadable: %v\n", unreadable)
	}
	return entries, false, nil
}

func ledgerImportCommand() *cobra.Command {
	var path, input string
	var trust, asJSON bool
	cmd := &cobra.Command{
		Use: "import", Short: "Bring lost partitions back from an export", Args: cobra.NoArgs,
		Long: `Bring back the partitions that the ledger lacks, from an export. Each log is read from where it ended at the export.
A partition that was failed over, failed back or taken over by another instance since is named and stays refused, and lockstep
ledger rebuild may still bring it back. Nothing readable is overwritten, and instances may run.

Exit codes: 0 done, 1 failed or some partitions are left, 2 wrong usage.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if input == "" {
				return &usageError{errors.New("name the export with --input")}
			}
			var x restore.Export
			raw, err := os.ReadFile(input)
			if err == nil {
				err = json.Unmarshal(raw, &x)
			}
			if err != nil {
				return fmt.Errorf("--input: %w", err)
			}
			return withRestoreDestination(cmd.Context(), &partitionFlags{config: path},
				func(_ *config.Config, s restore.Destination) error {
					outcomes, err := s.Import(cmd.Context(), &x, trust)
					if err != nil {
						return err
					}
					for _, p := range s.View.All() {
						named := func(o restore.Outcome) bool { return o.Topic == p.Topic && o.Partition == p.Partition }
						if p.Lost() != nil && !slices.ContainsFunc(outcomes, named) {
							outcomes = append(outcomes, restore.Outcome{
								Topic:     p.Topic,
								Partition: p.Partition,
								Problem:   "the export has no record of it",
							})
						}
					}
					return printRestored(cmd, asJSON, outcomes, nil,
						problem.Say("Keep their topics. %s tries to bring them back from their logs.", problem.Run("ledger rebuild")))
				})
		},
	}
	configFlag(cmd, &path)
	jsonFlag(cmd, &asJSON)
	wideFlag(cmd)
	cmd.Flags().StringVarP(&input, "input", "i", "", "the export")
	cmd.Flags().BoolVar(&trust, "trust", false, "accept a partition of which retention has removed batches that are newer than the export")
	return cmd
}

// withRestoreDestination calls f with a reader and a writer of the destination's ledger, so that f can restore lost entries. Like an
// instance at startup, it first creates the ledger topic if that is missing, and flags the partitions whose entries are lost.
func withRestoreDestination(ctx context.Context, d *partitionFlags, f func(*config.Config, restore.Destination) error) error {
	d.defaultCluster = noDefaultCluster
	c, dest, err := d.load(ctx)
	if err != nil {
		return err
	}
	cl, err := kgo.NewClient(dest...)
	if err != nil {
		return err
	}
	defer cl.Close()
	ensuring, cancel := context.WithTimeout(ctx, ledgerReadTimeout)
	defer cancel()
	if err := ledger.EnsureTopic(ensuring, kadm.NewClient(cl), c.Destination.LedgerReplicationFactor); err != nil {
		return err
	}
	return withView(ctx, dest, func(v *ledger.View) error {
		w, err := ledger.NewWriter(ledger.WriterOptions{Client: dest, View: v, Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			return err
		}
		defer w.Close()
		s := restore.Destination{Client: cl, View: v, Writer: w}
		if _, err := s.MarkLost(ctx, nil, func() {}); err != nil {
			return err
		}
		return f(c, s)
	})
}

// printRestored prints the result of `ledger import` or `ledger rebuild`. It adds restoredAdvice if some partitions were restored, and
// lostAdvice if some partitions are still lost.
func printRestored(
	cmd *cobra.Command,
	asJSON bool,
	outcomes []restore.Outcome,
	restoredAdvice []string,
	lostAdvice problem.Text,
) (err error) {
	var rows []table.Row
	var problems []string
	for _, o := range outcomes {
		if o.Problem != "" {
			problems = append(problems, fmt.Sprintf("%s is not back, because %s", partkey.Of(o.Topic, o.Partition), o.Problem))
		} else {
			rows = append(rows, table.Row{o.Topic, o.Partition, cmp.Or(string(o.State), "ordinary")})
		}
	}
	switch {
	case asJSON:
		err = printJSON(cmd.OutOrStdout(), map[string]any{"partitions": outcomes})
	case len(outcomes) == 0:
		err = newOutput(cmd, "No partition is lost, so nothing was changed.").flush()
	default:
		a := newOutput(cmd, "Brought back %d of %s.", len(rows), plural.Of(len(outcomes), "lost partition"))
		a.list(iconBad, problems)
		if len(problems) > 0 {
			a.printf("%s", lostAdvice)
		}
		if a.wide {
			a.table(table.Row{"topic", "partition", "is back as"}, rows)
		}
		if len(rows) > 0 {
			a.list(iconWarning, restoredAdvice)
			a.wideHint("the state in which each is back")
		}
		err = a.flush()
	}
	if err == nil && len(problems) > 0 {
		return &reportedError{exitFailed}
	}
	return err
}
