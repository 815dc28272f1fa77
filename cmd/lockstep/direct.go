package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/client"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/diverged"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// This file holds the code that diverged and late share. Both read the clusters directly instead of asking a running
// Lockstep.

// ledgerWait bounds the first read of the destination's ledger.
const ledgerWait = 2 * time.Minute

// withDefault makes a group of commands that does the first one when none is named.
func withDefault(first func() *cobra.Command, name, short string, more ...*cobra.Command) *cobra.Command {
	cmd := first()
	cmd.Use, cmd.Short, cmd.Long = name, short, fmt.Sprintf("%s. Without a subcommand it does the same as lockstep %s %s.", short, name, cmd.Use)
	cmd.AddCommand(append(more, first())...)
	return cmd
}

// partitionFlags choose partitions of the destination's ledger.
type partitionFlags struct {
	config     string
	sel        selection
	partitions []int
	regex      *regexp.Regexp // set by load
}

func (d *partitionFlags) flags(cmd *cobra.Command) {
	configFlag(cmd, &d.config)
	d.sel.flags(cmd, true)
	cmd.Flags().IntSliceVarP(&d.partitions, "partition", "p", nil, "only these partitions")
	cmd.MarkFlagsMutuallyExclusive("topic", "regex", "all")
}

// named reports whether the command line says which topics are meant.
func (d *partitionFlags) named() bool { return len(d.sel.Topics) > 0 || d.sel.Regex != "" || d.sel.All }

// String returns flags that make the same choice.
func (d *partitionFlags) String() string {
	sel := d.sel.Selection
	sel.All = sel.All || !d.named()
	s := sel.String()
	for _, p := range d.partitions {
		s += fmt.Sprintf(" --partition %d", p)
	}
	return s
}

// load checks the flags, and returns the configuration and the destination's client options.
func (d *partitionFlags) load() (c *config.Config, dest []kgo.Opt, err error) {
	if d.sel.Regex != "" {
		if d.regex, err = regexp.Compile("^(?:" + d.sel.Regex + ")$"); err != nil {
			return nil, nil, &usageError{fmt.Errorf("--regex: %w", err)}
		}
	}
	if c, err = config.Load(d.config); err != nil {
		return nil, nil, err
	}
	dest, _, err = client.Destination(c.Destination)
	return c, dest, err
}

// choose returns the selected partitions.
func (d *partitionFlags) choose(all []*ledger.Partition) (out []*ledger.Partition, _ error) {
	found := map[string]bool{}
	for _, p := range all {
		switch {
		case len(d.sel.Topics) > 0 && !slices.Contains(d.sel.Topics, p.Topic), d.regex != nil && !d.regex.MatchString(p.Topic):
			continue
		case d.sel.Mirror != "" && (p.Record == nil || p.Record.Mirror != d.sel.Mirror):
			continue
		}
		found[p.Topic] = true
		if len(d.partitions) == 0 || slices.Contains(d.partitions, int(p.Partition)) {
			out = append(out, p)
		}
	}
	for _, t := range d.sel.Topics {
		if !found[t] {
			return nil, fmt.Errorf("the ledger has no topic %s: `lockstep describe` shows those that are mirrored", t)
		}
	}
	return out, nil
}

// exportLine is one record of an export.
type exportLine struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	diverged.Record
}

// exporting makes cmd write JSON lines to standard output or to a new file.
func (d *partitionFlags) exporting(cmd *cobra.Command, write func(context.Context, *json.Encoder) error) *cobra.Command {
	d.flags(cmd)
	output := cmd.Flags().StringP("output", "o", "", "file to write, which may not exist yet; default: standard output")
	cmd.Args = cobra.NoArgs
	cmd.RunE = func(cmd *cobra.Command, _ []string) (err error) {
		if !d.named() {
			return &usageError{errors.New("name what to export: --topic, --regex or --all")}
		}
		to := verbatim(cmd.OutOrStdout())
		if *output != "" {
			var f *os.File
			if f, err = os.OpenFile(*output, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600); err != nil {
				return fmt.Errorf("--output: %w", err)
			}
			defer func() {
				// An empty file would suggest that there are no records, and would make the next try fail.
				if info, e := f.Stat(); err != nil && e == nil && info.Size() == 0 {
					_ = os.Remove(*output)
				}
				err = errors.Join(err, f.Close())
			}()
			to = f
		}
		out := bufio.NewWriterSize(to, 1<<16)
		e := json.NewEncoder(out)
		e.SetEscapeHTML(false)
		return errors.Join(write(cmd.Context(), e), out.Flush())
	}
	return cmd
}
