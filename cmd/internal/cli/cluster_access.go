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

// This file holds the code that diverged, late and drill share. They read the clusters directly instead of asking a running
// Lockstep.

// ledgerWait bounds the first read of the destination's ledger.
const ledgerWait = 2 * time.Minute

// withView calls f with a live view of the destination's ledger. The view outlasts an interrupt, so that f can end in
// order.
func withView(ctx context.Context, dest []kgo.Opt, f func(*ledger.View) error) error {
	ctx, cancel := transit.WithTimeout(ctx, ledgerWait)
	defer cancel()
	view, end, err := ledger.Follow(ctx, ledger.ViewOptions{Client: dest, Logger: slog.New(slog.DiscardHandler)})
	defer end()
	if err != nil {
		return fmt.Errorf("read the destination's ledger: %w", err)
	}
	return f(view)
}

// withDefault makes a group of commands that does the first one when none is named.
func withDefault(first func() *cobra.Command, name, short string, more ...*cobra.Command) *cobra.Command {
	cmd := first()
	long := fmt.Sprintf("%s. Without a subcommand it does the same as lockstep %s %s.", short, name, cmd.Use)
	cmd.Use = name
	cmd.Short = short
	cmd.Long = long
	cmd.AddCommand(append(more, first())...)
	return cmd
}

// partitionFlags choose partitions of the destination's ledger.
type partitionFlags struct {
	config     string
	sel        selection
	partitions []int
	role       role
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

// suggest returns the command of another verb for the same partitions.
func (d *partitionFlags) suggest(verb string) problem.Command {
	sel := d.sel.Selection
	sel.All = sel.All || !d.named()
	c := sel.Command(verb)
	for _, p := range d.partitions {
		c = c.With("--partition", fmt.Sprint(p))
	}
	return c
}

// load checks the flags, and returns the configuration and the destination's client options.
func (d *partitionFlags) load(ctx context.Context) (c *config.Config, dest []kgo.Opt, err error) {
	if d.sel.Regex != "" {
		d.regex, err = regexp.Compile("^(?:" + d.sel.Regex + ")$")
		if err != nil {
			return nil, nil, &usageError{fmt.Errorf("--regex: %w", err)}
		}
	}
	c, err = config.Load(d.config)
	if err == nil {
		c, err = half(ctx, c, d.role)
	}
	if err != nil {
		return nil, nil, err
	}
	dest, _, err = brokerlogin.Destination(network.Of(ctx), c.Destination)
	return c, dest, err
}

// takesTopic reports whether the flags select a topic.
func (d *partitionFlags) takesTopic(topic string) bool {
	switch {
	case ledger.IsDrillTopic(topic):
		// A drill fails its stand-in topic over and deletes it on purpose, so its records are nothing to export or repair.
		return false
	case len(d.sel.Topics) > 0 && !slices.Contains(d.sel.Topics, topic):
		// --topic names only other topics.
		return false
	}
	// Without --regex, every remaining topic is selected.
	return d.regex == nil || d.regex.MatchString(topic)
}

func (d *partitionFlags) takesPartition(n int32) bool {
	return len(d.partitions) == 0 || slices.Contains(d.partitions, int(n))
}

// choose returns the selected partitions.
func (d *partitionFlags) choose(all []*ledger.Partition) (out []*ledger.Partition, _ error) {
	found := map[string]bool{}
	for _, p := range all {
		switch {
		case !d.takesTopic(p.Topic):
			continue
		case d.sel.Mirror != "" && (p.Record == nil || p.Record.Mirror != d.sel.Mirror):
			continue
		}
		found[p.Topic] = true
		if d.takesPartition(p.Partition) {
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

// exporting makes cmd write JSON lines to standard output or to a file.
func (d *partitionFlags) exporting(cmd *cobra.Command, write func(context.Context, *json.Encoder) error) *cobra.Command {
	d.flags(cmd)
	output := cmd.Flags().StringP("output", "o", "",
		"file to write; an earlier export there is kept under a name with its time (default: standard output)")
	cmd.Args = cobra.NoArgs
	cmd.RunE = func(cmd *cobra.Command, _ []string) (err error) {
		if !d.named() {
			return &usageError{errors.New("name what to export: --topic, --regex or --all")}
		}
		to := verbatim(cmd.OutOrStdout())
		var f *outputFile
		if *output != "" {
			f, err = createOutput(*output)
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
		kept, err := f.commit(false) // the clusters may no longer have the records of the earlier export
		if err != nil {
			return err
		}
		a := newAnswer(cmd, "Exported %s to %s.", plural.Of(lines.n, "record"), *output)
		if kept != "" {
			a.say("The earlier export is kept as %s.", kept)
		}
		return a.print()
	}
	return cmd
}

// lineCounter counts the lines that pass it.
type lineCounter struct {
	to io.Writer
	n  int
}

func (c *lineCounter) Write(b []byte) (int, error) {
	c.n += bytes.Count(b, []byte("\n"))
	return c.to.Write(b)
}
