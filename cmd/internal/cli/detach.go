package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/detach"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

const detachLong = `Hand topics that are failed over to the destination's brokers, so that their clients need no proxy.

A topic that was mirrored with same_offsets keeps its offsets, and no client has to stop. Both addresses work
afterwards, so restart the clients with the brokers' address one by one. --check then names the partitions in which an
offset that is stored outside of groups would not hold yet.

Any other topic has other offsets at the brokers, so this translates those of all consumer groups. Stop its consumers
first, and start them at the brokers afterwards: Lockstep then refuses their reads and commits.

With either kind, a group is named if its commits have metadata that may count from an offset which the detach moves.
Such a group could skip records at the brokers, until --check no longer names it.

The command reads the brokers and the ledger directly, with the configuration's credentials. It finishes the topics
that are ready, and names the others. If it is interrupted, run it again or undo it.

Exit codes: 0 done or ready, 1 failed or not ready, 2 wrong usage.`

// detachProgressInterval is the minimum time between two progress lines of a detach. It doesn't apply with --wide.
const detachProgressInterval = 2 * time.Second

// detachFlags holds the flags of `lockstep detach`, which hands failed-over topics to the brokers so that their clients no longer need
// Lockstep. Its methods run the command and its subcommand `table`, and print the result.
type detachFlags struct {
	partitionFlags
	options             detach.Options
	check, undo, asJSON bool
	// swapsLogins is true if Lockstep swaps clients' logins at the cluster on which the topics are detached. withSession sets it.
	swapsLogins bool
	// brokers lists the bootstrap addresses of the cluster on which the topics are detached. withSession sets it.
	brokers string
}

func detachCommand() *cobra.Command {
	var d detachFlags
	cmd := &cobra.Command{
		Use: "detach", Short: "Hand topics over to the brokers, so that clients need no proxy", Long: detachLong, Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !d.check && !d.hasSelection() {
				return &usageError{errors.New("name the topics with --topic, --regex or --all, or look at all of them with --check")}
			}
			var mu sync.Mutex
			wide, _ := cmd.Flags().GetBool("wide")
			next := time.Now().Add(detachProgressInterval)
			d.options.Progress = func(step string) {
				mu.Lock()
				defer mu.Unlock()
				if wide || time.Now().After(next) {
					fmt.Fprintln(cmd.ErrOrStderr(), step)
					next = time.Now().Add(detachProgressInterval)
				}
			}
			return d.withSession(cmd, d.run)
		},
	}
	configFlag(cmd, &d.config)
	d.sel.register(cmd, true)
	jsonFlag(cmd, &d.asJSON)
	wideFlag(cmd)
	f := cmd.Flags()
	f.BoolVar(&d.check, "check", false, "change nothing: say what is in the way, and after a detach what clients must wait for")
	f.BoolVar(&d.undo, "undo", false, "restore the old offsets and serve the topics again; possible until a group commits at the brokers")
	f.BoolVar(&d.options.Translate, "translate", false,
		"give the brokers' offsets even to topics that were mirrored with same_offsets; their consumers must stop")
	f.BoolVar(&d.options.Rewrite, "rewrite", false,
		"first write each topic once more, without what Lockstep hides; implies --translate, and producers wait meanwhile")
	f.BoolVar(&d.options.DiscardHidden, "discard-hidden", false,
		"delete hidden records of which there is no copy: with --rewrite all, and with the same offsets those that the source has deleted")
	f.BoolVar(&d.options.AsIs, "as-is", false,
		"accept that readers get what Lockstep has hidden; an unfinished rewrite then accepts a copy that lacks records")
	f.BoolVar(&d.options.IgnoreEpochs, "ignore-epochs", false, "translate offsets that don't fit the leader epoch committed with them")
	f.StringArrayVar(&d.options.SkipGroups, "skip-group", nil, "leave this group's offsets as they are; repeat it for several")
	cmd.MarkFlagsMutuallyExclusive("topic", "regex", "all")
	cmd.MarkFlagsMutuallyExclusive("undo", "rewrite", "as-is")
	cmd.MarkFlagsMutuallyExclusive("undo", "translate")
	cmd.AddCommand(detachTableCommand())
	return cmd
}

// withSession opens a detach session on the cluster that the clients use, and calls f with the session and the selected partitions.
func (d *detachFlags) withSession(
	cmd *cobra.Command,
	f func(context.Context, *cobra.Command, *detach.Session, []*ledger.Partition) error,
) (err error) {
	d.defaultCluster = clusterWithClients
	var c *config.Config
	c, d.options.Destination, err = d.load(cmd.Context())
	if err != nil {
		return err
	}
	d.swapsLogins = swapsAtDestination(c)
	d.brokers = strings.Join(c.Destination.Bootstrap, ",")
	return detach.With(cmd.Context(), d.options, func(ctx context.Context, s *detach.Session) error {
		parts, err := d.filter(s.Partitions())
		if err != nil {
			return err
		}
		if len(parts) == 0 {
			return problem.Errorf("the selection matches no partition: %s shows those that are mirrored", problem.Run("describe"))
		}
		return f(ctx, cmd, s, parts)
	})
}

func swapsAtDestination(c *config.Config) bool {
	for _, x := range c.LoginClusters() {
		if slices.Equal(x.Bootstrap, c.Destination.Bootstrap) {
			return slices.ContainsFunc(c.Listeners, func(l config.Listener) bool { return l.Swaps(x) })
		}
	}
	return false
}

func (d *detachFlags) run(ctx context.Context, cmd *cobra.Command, s *detach.Session, parts []*ledger.Partition) error {
	check, change := s.Check, s.Detach
	if d.undo {
		check, change = s.CheckUndo, s.Undo
	}
	var topics []string
	for _, p := range parts {
		topics = append(topics, p.Topic)
	}
	reports, err := check(ctx, slices.Compact(topics)...)
	if err != nil {
		return err
	}
	if !d.check {
		reports, err = change(ctx, reports)
		if err != nil {
			return problem.Errorf("%w\n%s", err, d.unfinishedAdvice())
		}
	}
	ready := detach.Ready(reports)
	if err := d.print(cmd, reports, ready); err != nil || ready {
		return err
	}
	return &reportedError{exitFailed}
}

func (d *detachFlags) unfinishedAdvice() problem.Text {
	if d.undo {
		return problem.Say("The undo is not finished, so move no consumers. Run %s again.", d.suggest("detach --undo"))
	}
	return problem.Say("The detach is not finished, so start no consumers at the brokers. Run it again, or take it back with %s.",
		d.suggest("detach --undo"))
}

func detachTableCommand() *cobra.Command {
	var d detachFlags
	var offset int64
	cmd := &cobra.Command{
		Use:   "table",
		Short: "Print the old and new offsets of detached topics, as CSV",
		Long: `Print the table with which applications translate offsets that they store outside of consumer groups. Each row covers
the old offsets from old_first to old_last, and the brokers' offset is new_first + step * (old - old_first). An offset
names the next record to read.

Exit codes: 0 done, 1 failed, 2 wrong usage.`,
		Args: cobra.NoArgs,
	}
	d.register(cmd)
	cmd.Flags().Int64Var(&offset, "offset", 0, "print only the brokers' offset for this old offset of one partition")
	one := func(ctx context.Context, cmd *cobra.Command, s *detach.Session, parts []*ledger.Partition) error {
		if len(parts) != 1 {
			return &usageError{errors.New("--offset needs one partition: name it with --topic and --partition")}
		}
		at, err := s.Translate(ctx, parts[0].Topic, parts[0].Partition, offset)
		if err == nil {
			_, err = fmt.Fprintln(cmd.OutOrStdout(), at)
		}
		return err
	}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if cmd.Flags().Changed("offset") {
			return d.withSession(cmd, one)
		}
		return d.withSession(cmd, printOffsetTable)
	}
	return cmd
}

func printOffsetTable(ctx context.Context, cmd *cobra.Command, s *detach.Session, parts []*ledger.Partition) error {
	out := bufio.NewWriter(verbatim(cmd.OutOrStdout()))
	fmt.Fprintln(out, "topic,partition,old_first,old_last,new_first,step")
	var failures []error
	for _, p := range parts {
		if err := s.Table(ctx, p.Topic, p.Partition, func(r detach.Row) error {
			_, err := fmt.Fprintf(out, "%s,%d,%d,%d,%d,%d\n", p.Topic, p.Partition, r.From, r.To, r.New, r.Step)
			return err
		}); err != nil && !slices.ContainsFunc(failures, func(e error) bool { return e.Error() == err.Error() }) {
			failures = append(failures, err)
		}
	}
	return errors.Join(append(failures, out.Flush())...)
}
