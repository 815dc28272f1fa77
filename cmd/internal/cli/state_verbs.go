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

// verb holds the flags and logic that all commands share which change partitions' states, such as failover and pause.
type verb struct {
	to      target
	sel     selection
	req     control.Request
	wait    bool
	noWait  bool
	timeout time.Duration
	json    bool
	// done words the result of a verb that is done. %s stands for its partitions.
	done string
	// details adds to the answer's first sentence. If it is nil, --wide adds one row per partition.
	details func(a *answer, r *control.Result)
	// progress prints an intermediate result. If it is nil, the verb waits silently.
	progress func(cmd *cobra.Command, r *control.Result)
}

// progressEvery is how often a verb that shows progress asks for it.
const progressEvery = time.Second

func (v *verb) command(name control.Verb, short, long string) *cobra.Command {
	v.req.Verb = name
	cmd := &cobra.Command{
		Use: name.Name(), Short: short, Long: long + "\n\n" + exitCodes, Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return v.run(cmd) },
	}
	v.to.flags(cmd)
	v.sel.flags(cmd, true)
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

func (v *verb) run(cmd *cobra.Command) error {
	c, err := v.to.client(cmd)
	if err != nil {
		return err
	}
	if v.timeout < 0 {
		return &usageError{errors.New("--timeout may not be negative")}
	}
	v.req.Selection = v.sel.Selection
	v.req.By = whoAmI()
	waiting := v.wait && !v.noWait
	res, err := v.until(cmd, c, waiting)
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
	if !v.json && !isTerminal(cmd.OutOrStdout()) { // a script may keep the answer from its user
		fmt.Fprintln(cmd.ErrOrStderr(), "lockstep:", withFlags(cmd, v.headline(res, waiting)))
	}
	return &saidError{code: code}
}

// until polls until each partition is done or has failed, or the verb has timed out.
func (v *verb) until(cmd *cobra.Command, c *admin.Client, waiting bool) (*control.Result, error) {
	ctx := cmd.Context()
	end := time.Now().Add(v.timeout)
	step := control.MaxWait - 5*time.Second
	shows := v.progress != nil && !v.json
	told := ""
	if shows {
		step = progressEvery
	}
	for {
		left := time.Until(end)
		v.req.WaitMillis = 0
		if waiting {
			v.req.WaitMillis = int(max(0, min(left, step)) / time.Millisecond)
		}
		var res control.Result
		if err := c.Post(ctx, "/v1/commands", v.req, &res); err != nil {
			var ce *control.Error
			unavailable := errors.As(err, &ce) && ce.Kind == control.Unavailable
			passing := false // the error may end by itself, so the request is worth repeating
			switch {
			case v.req.Poll:
				// Poll says that an earlier request has stored the command in the ledger. Lockstep carries it out even if this
				// instance is away for a while, so an error would wrongly tell the operator that it has failed.
				passing = errors.Is(err, admin.ErrUnreachable) || unavailable
			case v.req.Verb == control.Failover:
				// A failover is urgent, so even its first request is repeated while the destination is only just coming back.
				passing = unavailable
			}
			if !passing || !waiting || left <= 0 {
				return nil, err
			}
			why := err.Error()
			if unavailable {
				why = ce.Cause
			}
			if shows && why != told {
				told = why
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

		if res.IsFinal() || !waiting || left <= 0 {
			return &res, nil
		}
		if shows {
			v.progress(cmd, &res)
			step = progressEvery * time.Duration(1+len(res.Partitions)/2000) // each answer describes them all
		}
		// The commands are stored. Further requests only wait, so that they can't replace a command that somebody gives meanwhile.
		v.req.Poll = true
	}
}

// headline is a verb's result in a sentence.
func (v *verb) headline(r *control.Result, waiting bool) problem.Text {
	var all, left []string
	for _, o := range r.Partitions {
		all = append(all, o.Topic)
		if o.Outcome != control.OutcomeDone {
			left = append(left, o.Topic)
		}
	}
	what := "The " + v.req.Verb.Name()
	if v.req.Verb != control.Failover && v.req.Verb != control.Failback {
		what += " command"
	}
	part := fmt.Sprintf("done for %d of %s", len(all)-len(left), plural.Of(len(all), "partition"))
	switch {
	case r.Failed && r.IsFinal() && len(left) == len(all):
		return problem.Say("%s has failed for all selected partitions.", what)
	case r.Failed:
		return problem.Say("%s is %s, but not for topic %s.", what, part, someOf(slices.Compact(left)))
	case r.Done:
		return problem.Text{Words: strings.ReplaceAll(v.done, "%s", partitionsOf(all))}
	case waiting:
		return problem.Say("%s is not finished after %s: it is %s. Lockstep goes on with it, and %s says whether it still moves. "+
			"Run it again to see its result.",
			what, v.timeout, part, problem.Run("status"))
	}
	return problem.Say("%s has begun, and is %s. Lockstep goes on with it.", what, part)
}

// partitionsOf counts partitions, given the topic of each in order.
func partitionsOf(topics []string) string {
	return plural.Of(len(topics), "partition") + " of " + plural.Of(len(slices.Compact(slices.Clone(topics))), "topic")
}

func (v *verb) print(cmd *cobra.Command, r *control.Result, waiting bool) error {
	a := newAnswer(cmd, "%s", v.headline(r, waiting))
	if v.req.Verb == control.Failover && r.IsFinal() {
		a.say("%s", sumUp(r).verdict())
	} else if v.req.Verb == control.Failover && waiting && !v.req.Now {
		a.say("To fail over without catching up, run %s.", v.req.Command("failover").With("--now"))
	}
	var failed, late alike
	var rows []table.Row
	for _, o := range r.Partitions {
		rows = append(rows, table.Row{o.Mirror, o.Topic, o.Partition.Partition, o.State, o.Outcome})
		if o.Outcome == control.OutcomeDone {
			continue
		}
		why := aboutFailure(o.Text, o.Mirror, o.Topic)
		if why.Words == "" {
			why = notes(o.Partition)
		}
		text := cmp.Or(a.commands.Keep(why), "under way") + " (" + string(o.State) + ")"
		switch {
		case o.Outcome == control.OutcomeFailed:
			failed.add(nameOf(o.Partition), text)
		case waiting:
			late.add(nameOf(o.Partition), text)
		}
	}
	a.listAlike(markBad, failed)
	a.listAlike(markWarning, late)
	if v.details != nil {
		v.details(a, r)
	} else if a.wide {
		a.table(table.Row{"mirror", "topic", "partition", "state", v.req.Verb.Name()}, rows)
	}
	return a.print()
}

func nameOf(p control.Partition) string { return partkey.Of(p.Topic, p.Partition).String() }
