package cli

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"regexp"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// This file holds the code that the commands diverged, late and drill share. These commands read the clusters directly, instead of sending
// requests to a running instance.

// ledgerReadTimeout limits the time for the first read of the destination's ledger.
const ledgerReadTimeout = 2 * time.Minute

// withView calls f with an in-memory copy of the destination's ledger, and keeps that copy up to date while f runs. The updates continue
// after Ctrl-C, so that f can finish cleanly.
func withView(ctx context.Context, dest []kgo.Opt, f func(*ledger.View) error) error {
	ctx, cancel := transit.WithTimeout(ctx, ledgerReadTimeout)
	defer cancel()
	view, end, err := ledger.Follow(ctx, ledger.ViewOptions{Client: dest, Logger: slog.New(slog.DiscardHandler)})
	defer end()
	if err != nil {
		return fmt.Errorf("read the destination's ledger: %w", err)
	}
	return f(view)
}

// groupWithDefault returns a parent command that has a default subcommand. The function first builds the default subcommand, and more lists
// the other subcommands. If the user gives no subcommand, the parent behaves like the default one.
func groupWithDefault(first func() *cobra.Command, name, short string, more ...*cobra.Command) *cobra.Command {
	cmd := first()
	long := fmt.Sprintf("%s. Without a subcommand it does the same as lockstep %s %s.", short, name, cmd.Use)
	cmd.Use = name
	cmd.Short = short
	cmd.Long = long
	cmd.AddCommand(append(more, first())...)
	return cmd
}

// partitionFlags holds the command-line flags that select partitions from the destination's ledger. It serves the commands that access the
// clusters directly, instead of through a running instance.
type partitionFlags struct {
	config         string
	sel            selectionFlags
	partitions     []int
	defaultCluster defaultCluster
	regex          *regexp.Regexp // --regex, compiled by load
}

func (d *partitionFlags) register(cmd *cobra.Command) {
	configFlag(cmd, &d.config)
	d.sel.register(cmd, true)
	cmd.Flags().IntSliceVarP(&d.partitions, "partition", "p", nil, "only these partitions")
	cmd.MarkFlagsMutuallyExclusive("topic", "regex", "all")
}

// hasSelection reports whether the user gave --topic, --regex or --all.
func (d *partitionFlags) hasSelection() bool {
	return len(d.sel.Topics) > 0 || d.sel.Regex != "" || d.sel.All
}

// suggest returns a command line that runs the given verb on the partitions that the flags select.
func (d *partitionFlags) suggest(verb string) problem.Command {
	sel := d.sel.Selection
	sel.All = sel.All || !d.hasSelection()
	c := sel.Command(verb)
	for _, p := range d.partitions {
		c = c.With("--partition", fmt.Sprint(p))
	}
	return c
}

// loadFile checks the flags, and returns the configuration as the file has it.
func (d *partitionFlags) loadFile() (_ *config.Config, err error) {
	if d.sel.Regex != "" {
		d.regex, err = regexp.Compile("^(?:" + d.sel.Regex + ")$")
		if err != nil {
			return nil, &usageError{fmt.Errorf("--regex: %w", err)}
		}
	}
	return config.Load(d.config)
}

// load checks the flags, and returns the configuration and the destination's client options.
func (d *partitionFlags) load(ctx context.Context) (c *config.Config, dest []kgo.Opt, err error) {
	c, err = d.loadFile()
	if err == nil {
		c, err = chooseDestination(ctx, c, d.defaultCluster)
	}
	if err != nil {
		return nil, nil, err
	}
	dest, _, err = brokerlogin.Destination(network.Of(ctx), c.Destination)
	return c, dest, err
}

// selectsTopic reports whether the flags select a topic.
func (d *partitionFlags) selectsTopic(topic string) bool {
	switch {
	case ledger.IsDrillTopic(topic):
		// This is a drill's stand-in topic. The drill fails it over and deletes it on purpose, so its records need no export or repair.
		return false
	case len(d.sel.Topics) > 0 && !slices.Contains(d.sel.Topics, topic):
		// --topic was given, but not with this topic.
		return false
	}
	// Without --regex, every remaining topic is selected.
	return d.regex == nil || d.regex.MatchString(topic)
}

func (d *partitionFlags) selectsPartition(n int32) bool {
	return len(d.partitions) == 0 || slices.Contains(d.partitions, int(n))
}

// filter returns the partitions that the flags select. It fails if a topic that was given with --topic is not found.
func (d *partitionFlags) filter(all []*ledger.Partition) (out []*ledger.Partition, _ error) {
	found := map[string]bool{}
	for _, p := range all {
		switch {
		case !d.selectsTopic(p.Topic):
			continue
		case d.sel.Mirror != "" && (p.Record == nil || p.Record.Mirror != d.sel.Mirror):
			continue
		}
		found[p.Topic] = true
		if d.selectsPartition(p.Partition) {
			out = append(out, p)
		}
	}
	for _, t := range d.sel.Topics {
		if !found[t] {
			return nil, problem.Errorf("the ledger has no topic %s: %s shows those that are mirrored", t, problem.Run("describe"))
		}
	}
	return out, nil
}

// setUpExport turns cmd into an export command. The command passes a JSON encoder to the function write. The encoder's output goes to the
// file given with --output, or else to standard output.
func (d *partitionFlags) setUpExport(cmd *cobra.Command, write func(context.Context, *json.Encoder) error) *cobra.Command {
	d.register(cmd)
	output := cmd.Flags().StringP("output", "o", "",
		"file to write; an earlier export there is kept under a name with its time (default: standard output)")
	cmd.Args = cobra.NoArgs
	cmd.RunE = func(cmd *cobra.Command, _ []string) (err error) {
		if !d.hasSelection() {
			return &usageError{errors.New("name what to export: --topic, --regex or --all")}
		}
		to := verbatim(cmd.OutOrStdout())
		var f *exportFile
		if *output != "" {
			f, err = createExportFile(*output)
			if err != nil {
				return err
			}
			defer f.discard()
			to = f
		}
		out := bufio.NewWriterSize(to, 1<<16)
		lines := &lineCounter{to: out}
		e := json.NewEncoder(lines)
		e.SetEscapeHTML(false)
		err = errors.Join(write(cmd.Context(), e), out.Flush())
		if f == nil {
			return err
		} else if err != nil {
			return f.salvage(err)
		}
		kept, err := f.commit(false) // Keep the earlier export, because the clusters may no longer have its records.
		if err != nil {
			return err
		}
		a := newOutput(cmd, "Exported %s to %s.", plural.Of(lines.n, "record"), *output)
		if kept != "" {
			a.printf("The earlier export is kept as %s.", kept)
		}
		return a.flush()
	}
	return cmd
}

// lineCounter is an io.Writer that counts the lines that it forwards to another writer. An export uses the count to report how many records
// it wrote.
type lineCounter struct {
	to io.Writer
	n  int
}

func (c *lineCounter) Write(b []byte) (int, error) {
	c.n += bytes.Count(b, []byte("\n"))
	return c.to.Write(b)
}
