package cli

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/control/admin"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// stateCommand is the shared implementation of the commands that change the state of partitions, such as failover, failback and pause. It
// holds their flags, sends the request to the admin API, waits for the result and prints it.
type stateCommand struct {
	to      adminFlags
	sel     selectionFlags
	req     control.Request
	wait    bool
	noWait  bool
	timeout time.Duration
	json    bool
	// successText is the sentence that is printed when the command has succeeded. Each %s is replaced with the number of partitions and
	// topics.
	successText string
	// details adds the command's own details to the output, after the result. If details is nil, --wide adds a table with one row for each
	// partition.
	details func(a *textOutput, r *control.Result)
	// progress prints an intermediate result. If progress is nil, the command waits silently.
	progress func(cmd *cobra.Command, r *control.Result)
}

// progressInterval is how often a command that shows its progress polls the admin API.
const progressInterval = time.Second

func (v *stateCommand) command(name control.Verb, short, long string) *cobra.Command {
	v.req.Verb = name
	cmd := &cobra.Command{
		Use: name.Name(), Short: short, Long: long + "\n\n" + exitCodes, Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return v.run(cmd) },
	}
	v.to.register(cmd)
	v.sel.register(cmd, true)
	f := cmd.Flags()
	f.BoolVar(&v.wait, "wait", true, "wait until it is done")
	f.BoolVar(&v.noWait, "no-wait", false, "return at once; Lockstep goes on with it")
	f.DurationVar(&v.timeout, "timeout", 2*time.Minute, "how long to wait")
	jsonFlag(cmd, &v.json)
	wideFlag(cmd)
	cmd.MarkFlagsMutuallyExclusive("wait", "no-wait")
	cmd.MarkFlagsMutuallyExclusive("topic", "regex", "all")
	return cmd
}

func (v *stateCommand) run(cmd *cobra.Command) error {
	c, err := v.to.client(cmd)
	if err != nil {
		return err
	}
	if v.timeout < 0 {
		return &usageError{errors.New("--timeout may not be negative")}
	}
	v.req.Selection = v.sel.Selection
	v.req.By = userAtHost()
	waiting := v.wait && !v.noWait
	res, err := v.sendAndWait(cmd, c, waiting)
	if err != nil {
		if v.req.Poll && cmd.Context().Err() != nil {
			return problem.Errorf("interrupted, but Lockstep goes on with it: %s waits for it again", v.req.Command(v.req.Verb.Name()))
		}
		return err
	}
	if v.json {
		err = printJSON(cmd.OutOrStdout(), res)
	} else {
		err = v.print(cmd, res, waiting)
	}
	var code int
	switch {
	case err != nil:
		return err
	case res.Failed:
		code = exitFailed
	case !res.Done && waiting:
		code = exitTimedOut
	default:
		return nil
	}
	if !v.json && !isTerminal(cmd.OutOrStdout()) {
		// Report the failure on standard error too, because a script may not show standard output to its user.
		fmt.Fprintln(cmd.ErrOrStderr(), "lockstep:", withFlags(cmd, v.headline(res, waiting)))
	}
	return &reportedError{code: code}
}

// sendAndWait sends the request to the admin API. If waiting is true, it then polls until every partition is done or has failed, or until
// the timeout expires.
func (v *stateCommand) sendAndWait(cmd *cobra.Command, c *admin.Client, waiting bool) (*control.Result, error) {
	ctx := cmd.Context()
	end := time.Now().Add(v.timeout)
	step := control.MaxWait - 5*time.Second
	shows := v.progress != nil && !v.json
	lastCause := ""
	if shows {
		step = progressInterval
	}
	for {
		remaining := time.Until(end)
		v.req.WaitMillis = 0
		if waiting {
			v.req.WaitMillis = int(max(0, min(remaining, step)) / time.Millisecond)
		}
		var res control.Result
		if err := c.Post(ctx, "/v1/commands", v.req, &res); err != nil {
			var ce *control.Error
			unavailable := errors.As(err, &ce) && ce.Kind == control.Unavailable
			retriable := false // the error may be temporary, so the request is worth repeating
			switch {
			case v.req.Poll:
				// This request only polls: an earlier request has already stored the command in the ledger. Lockstep carries the command
				// out even if the instance is unreachable for a while. So retry, because an error would wrongly suggest that the command
				// has failed.
				retriable = errors.Is(err, admin.ErrUnreachable) || unavailable
			case v.req.Verb == control.Failover:
				// A failover is urgent. So even its first request is retried if the destination is unavailable, because the destination may
				// be just coming back.
				retriable = unavailable
			}
			if !retriable || !waiting || remaining <= 0 {
				return nil, err
			}
			why := err.Error()
			if unavailable {
				why = ce.Cause
			}
			if shows && why != lastCause {
				lastCause = why
				fmt.Fprintln(cmd.ErrOrStderr(), "Trying again:", withFlags(cmd, problem.Text{
					Words:    why,
					Commands: problem.CommandsOf(err),
				}))
			}
			if !backoff.Sleep(ctx, 500*time.Millisecond) {
				return nil, ctx.Err()
			}
			continue
		}

		if res.IsFinal() || !waiting || remaining <= 0 {
			return &res, nil
		}
		if shows {
			v.progress(cmd, &res)
			// Poll less often if there are many partitions, because each response describes all of them.
			step = progressInterval * time.Duration(1+len(res.Partitions)/2000)
		}
		// The command is now stored in the ledger. Further requests only wait for the result, so that they can't overwrite a command that
		// somebody else gives in the meantime.
		v.req.Poll = true
	}
}

// headline returns the first sentence of the output, which states the command's result.
func (v *stateCommand) headline(r *control.Result, waiting bool) problem.Text {
	var all, unfinished []string
	for _, o := range r.Partitions {
		all = append(all, o.Topic)
		if o.Outcome != control.OutcomeDone {
			unfinished = append(unfinished, o.Topic)
		}
	}
	what := "The " + v.req.Verb.Name()
	if v.req.Verb != control.Failover && v.req.Verb != control.Failback {
		what += " command"
	}
	part := fmt.Sprintf("done for %d of %s", len(all)-len(unfinished), plural.Of(len(all), "partition"))
	switch {
	case r.Failed && r.IsFinal() && len(unfinished) == len(all):
		return problem.Say("%s has failed for all selected partitions.", what)
	case r.Failed:
		return problem.Say("%s is %s, but not for topic %s.", what, part, listSome(slices.Compact(unfinished)))
	case r.Done:
		return problem.Text{Words: strings.ReplaceAll(v.successText, "%s", formatPartitionCount(all))}
	case waiting:
		return problem.Say("%s is not finished after %s: it is %s. Lockstep goes on with it, and %s says whether it still moves. "+
			"Run it again to see its result.",
			what, v.timeout, part, problem.Run("status"))
	}
	return problem.Say("%s has begun, and is %s. Lockstep goes on with it.", what, part)
}

// formatPartitionCount returns a text such as "6 partitions of 2 topics". topics has one element for each partition, and equal topics must
// be adjacent.
func formatPartitionCount(topics []string) string {
	return plural.Of(len(topics), "partition") + " of " + plural.Of(len(slices.Compact(slices.Clone(topics))), "topic")
}

func (v *stateCommand) print(cmd *cobra.Command, r *control.Result, waiting bool) error {
	a := newOutput(cmd, "%s", v.headline(r, waiting))
	if v.req.Verb == control.Failover && r.IsFinal() {
		a.printf("%s", summariseFailover(r).describeLoss())
	} else if v.req.Verb == control.Failover && waiting && !v.req.Now {
		a.printf("To fail over without catching up, run %s.", v.req.Command("failover").With("--now"))
	}
	var failed, pending remarkList
	var rows []table.Row
	for _, o := range r.Partitions {
		rows = append(rows, table.Row{o.Mirror, o.Topic, o.Partition.Partition, o.State, o.Outcome})
		if o.Outcome == control.OutcomeDone {
			continue
		}
		why := failureText(o.Text, o.Mirror, o.Topic)
		if why.Words == "" {
			why = partitionRemarks(o.Partition)
		}
		text := cmp.Or(a.commands.AddFrom(why), "under way") + " (" + string(o.State) + ")"
		switch {
		case o.Outcome == control.OutcomeFailed:
			failed.add(partitionName(o.Partition), text)
		case waiting:
			pending.add(partitionName(o.Partition), text)
		}
	}
	a.listRemarks(iconBad, failed)
	a.listRemarks(iconWarning, pending)
	if v.details != nil {
		v.details(a, r)
	} else if a.wide {
		a.table(table.Row{"mirror", "topic", "partition", "state", v.req.Verb.Name()}, rows)
	}
	return a.flush()
}

func partitionName(p control.Partition) string { return partkey.Of(p.Topic, p.Partition).String() }
