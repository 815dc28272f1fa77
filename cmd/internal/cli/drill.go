package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/drill"
	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/verify"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/control/admin"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/monitor"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/journal"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// drillFlags holds the flags of `lockstep drill`, which rehearses a failover and a failback on a stand-in topic.
type drillFlags struct {
	to    adminFlags
	parts partitionFlags
	where verify.Endpoint
	opts  drill.Options // the flags set some fields, and run sets the rest
	json  bool
}

func drillCommand() *cobra.Command {
	var d drillFlags
	cmd := &cobra.Command{
		Use: "drill", Short: "Rehearse a failover and a failback while clients go on", Args: cobra.NoArgs,
		Long: `The drill creates a stand-in topic on the source and has the running Lockstep mirror it. It then fails that over, writes to
it through the proxy, reads it back, fails back and compares both sides. Its steps go to standard error. The result says what a loss of the
source would have cost. The status page and the metrics show the latest result.

Topics that you name are only read: the drill measures what they would lose, and compares their newest records. Each gets a
stand-in with its partitions and configs, which is failed over in its place.

Lockstep's users need all rights on the topics and groups with the prefix ` + ledger.DrillPrefix + `, on both clusters. The
instances remove the stand-ins, even if the drill is killed.

Exit codes: 0 passed, 1 failed, 2 wrong usage.`,
		RunE: func(cmd *cobra.Command, _ []string) error { return d.run(cmd) },
	}
	d.to.register(cmd)
	d.parts.sel.register(cmd, true)
	proxyFlags(cmd, &d.where)
	f := cmd.Flags()
	f.Lookup("config").Usage = "configuration file"
	f.Lookup("mirror").Usage = "the mirror, if the configuration has several"
	f.IntVar(&d.opts.MaxPartitions, "max-partitions", 200, "most partitions of all stand-ins together")
	f.Int64Var(&d.opts.Newest, "compare", 1000, "how many of the newest offsets of each named partition to compare; 0: all")
	f.DurationVar(&d.opts.StepTimeout, "timeout", 2*time.Minute, "how long each step may take")
	f.DurationVar(&d.opts.HeartbeatTimeout, "undo-after", 30*time.Second,
		"how long the instances wait for a silent drill before they remove its topics")
	jsonFlag(cmd, &d.json)
	cmd.MarkFlagsMutuallyExclusive("topic", "regex", "all")
	return cmd
}

func (d *drillFlags) run(cmd *cobra.Command) error {
	o := &d.opts
	out := cmd.OutOrStdout()
	switch {
	case o.StepTimeout < time.Second, o.HeartbeatTimeout < time.Second:
		return &usageError{errors.New("--timeout and --undo-after must be at least 1s")}
	case o.MaxPartitions < 1, o.Newest < 0:
		return &usageError{errors.New("--max-partitions must be at least 1, and --compare at least 0")}
	}
	d.parts.config = d.to.config
	conf, dest, err := d.parts.load(cmd.Context())
	if err != nil {
		return err
	}
	if err := d.configure(cmd.Context(), conf); err != nil {
		return err
	}
	if len(conf.Mirrors[0].ZeroLoss.ProtectedTopics()) > 0 { // zero_loss is only possible with a single mirror
		o.Journal = journal.New(journal.Options{Client: dest, Logger: slog.New(slog.DiscardHandler), Changed: func() {}, ReadOnly: true})
	}
	api, err := d.to.client(cmd)
	if err != nil {
		return err
	}
	o.By = userAtHost()
	o.Command = drillCommandFunc(api)
	o.Problems = problemsFunc(api, o.Mirror)
	o.Progress = func(s ledger.DrillStep, commands problem.Commands) {
		if !d.json {
			head := fmt.Sprintf("%-6s %-9s %5.1f s  ", map[bool]string{true: "ok", false: "FAILED"}[s.Passed],
				control.Verb(s.Name).Name(), s.Seconds)
			fmt.Fprintln(verbatim(cmd.ErrOrStderr()),
				wrap(head, formatMessage(cmd, printable(s.Text), 0, commands...), terminalWidth(cmd.ErrOrStderr())))
		}
	}
	var res *ledger.DrillResult
	err = withView(cmd.Context(), dest, func(view *ledger.View) (err error) {
		o.Topics, err = d.topics(view)
		if err != nil {
			return err
		}
		o.Writer, err = ledger.NewWriter(ledger.WriterOptions{Client: dest, View: view, Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			return err
		}
		defer o.Writer.Close()
		o.View = view
		res, err = drill.Run(cmd.Context(), *o)
		return err
	})
	switch {
	case res == nil:
		return err
	case d.json:
		err = errors.Join(err, printJSON(out, res))
	default:
		err = errors.Join(err, newOutput(cmd, "%s", problem.Text{Words: res.Text, Commands: res.Commands}).flush())
	}
	if err == nil && !res.Passed {
		return &reportedError{code: exitFailed}
	}
	return err
}

// configure fills in the options that come from the configuration.
func (d *drillFlags) configure(ctx context.Context, conf *config.Config) error {
	o := &d.opts
	clients, err := comparisonClients(ctx, conf, d.parts.sel.Mirror, d.where)
	if err != nil {
		return err
	}
	o.Source = clients.Source
	o.Proxy = clients.Destination
	o.Mirror = cmp.Or(d.parts.sel.Mirror, conf.Mirrors[0].Name)
	if len(d.parts.sel.Topics) == 0 || len(conf.Mirrors) > 1 {
		// Restrict the selection to the drill's mirror, unless --topic is given and only one mirror is configured. The topic may then
		// belong to one of the mirror's waves. The ledger lists a wave as a mirror of its own, so the restriction would exclude that topic.
		d.parts.sel.Mirror = o.Mirror
	}
	if g := conf.MirrorNamed(o.Mirror).Groups; g.Enabled {
		filter, err := mirror.NewTopicFilter(g.Include, g.Exclude)
		if err != nil {
			return err
		}
		o.Groups = filter.Match
	}
	return nil
}

// topics returns the real topics that the user has selected, as opposed to the drill's stand-in topics.
func (d *drillFlags) topics(view *ledger.View) (topics []string, _ error) {
	if !d.parts.hasSelection() {
		return nil, nil
	}
	parts, err := d.parts.filter(view.All())
	if err == nil && len(parts) == 0 {
		err = problem.Errorf("no mirrored topic is selected: %s shows the mirrored topics", problem.Run("describe"))
	}
	for _, p := range parts {
		topics = append(topics, p.Topic)
	}
	return slices.Compact(topics), err
}

// drillCommandFunc returns the function with which a drill requests its failover and failback. The function uses the admin API in the same
// way as an operator's command does.
func drillCommandFunc(api *admin.Client) func(context.Context, control.Request) (*control.Result, error) {
	return func(ctx context.Context, r control.Request) (*control.Result, error) {
		end, _ := ctx.Deadline()
		// Time out a little before ctx does, so that the last response can still report what the command is waiting for.
		v := stateCommand{req: r, timeout: time.Until(end) * 9 / 10}
		var silent cobra.Command
		silent.SetContext(ctx)
		return v.sendAndWait(&silent, api, true)
	}
}

// problemsFunc returns a function that fetches the current problems of a mirror and of its waves from the admin API.
func problemsFunc(api *admin.Client, mirror string) func(context.Context) ([]problem.Problem, error) {
	return func(ctx context.Context) ([]problem.Problem, error) {
		var res verdict.Result
		err := api.Get(ctx, monitor.PathOverview, nil, &monitor.Overview{Verdict: &res})
		return slices.DeleteFunc(res.Troubles, func(t problem.Problem) bool {
			return t.Mirror != mirror && !slices.ContainsFunc(res.Mirrors, func(m verdict.Mirror) bool {
				return m.Name == t.Mirror && m.WaveOf == mirror
			})
		}), err
	}
}
