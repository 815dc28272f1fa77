package cli

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

func failoverCommand() *cobra.Command {
	v := &stateCommand{successText: "Failed over: clients can write to %s through Lockstep."}
	v.details = func(a *textOutput, r *control.Result) { addFailoverDetails(a, v.sel.Selection, r) }
	p := &failoverProgress{reportedTopics: map[string]bool{}}
	v.progress = func(cmd *cobra.Command, r *control.Result) { p.print(cmd, v.req, r) }
	cmd := v.command(control.Failover, "End mirroring and let clients write here",
		`End mirroring and let clients write here. It moves no client: lockstep switch does both. Offsets and leader epochs go on where the source's ended, and the partitions
are STOPPED afterwards.

If the source answers, Lockstep first mirrors all that it has, new topics and paused partitions included. Producers that
still write to the source are named, and get 5 seconds to end after the mirror has caught up. If the source doesn't answer,
or answers only for some partitions, or with --now, the partitions fail over at once.

The second line of the output says "Nothing is missing" only if the source was asked and all that it had is here; with --json
that is "complete". The exit code says only whether clients can write. lockstep late fetches what was left behind.`)
	cmd.Aliases = []string{"stop", "promote"}
	cmd.Example = `  lockstep failover --all
  lockstep failover --topic orders --now`
	cmd.Flags().BoolVar(&v.req.Now, "now", false, "don't catch up first; also ends the wait of an earlier failover")
	return cmd
}

// failoverProgress prints the progress lines of `lockstep failover`, which show what the failover is waiting for. It remembers what it has
// printed, to limit repetition.
type failoverProgress struct {
	lastLine       string
	printedAt      time.Time
	hinted         bool
	reportedTopics map[string]bool // topics already reported as still being written to
}

const (
	// progressRepeatInterval is how often an unchanged progress line is printed again.
	progressRepeatInterval = 10 * time.Second
	// maxWriterTopics limits the warnings, printed during a failover, about topics that producers are still writing to on the source. The
	// command's final output lists the remaining topics.
	maxWriterTopics = 3
)

func (p *failoverProgress) print(cmd *cobra.Command, req control.Request, r *control.Result) {
	w := cmd.ErrOrStderr()
	if r.FailoverReport == nil { // an instance of an older release sends no report
		return
	}
	done := 0
	catching := 0
	filling := 0
	firstError := ""
	for _, o := range r.Partitions {
		switch {
		case o.Outcome == control.OutcomeDone:
			done++
		case o.CatchingUp && o.Filling:
			catching, filling = catching+1, filling+1
		case o.CatchingUp:
			catching++
		}
		if firstError == "" && o.CatchingUp && o.Error != "" {
			firstError = fmt.Sprintf(" (%s: %s)", partitionName(o.Partition), o.Error)
		}
	}
	if catching > 0 && !p.hinted {
		p.hinted = true
		advice := problem.Say("Mirroring up to the source's end first. To fail over at once instead, run %s.",
			req.Command("failover").With("--now"))
		fmt.Fprintln(w, withFlags(cmd, advice))
	}
	for _, topic := range slices.Sorted(maps.Keys(r.Writers)) {
		if !p.reportedTopics[topic] && len(p.reportedTopics) < maxWriterTopics {
			p.reportedTopics[topic] = true
			fmt.Fprintf(w, "Topic %s is still being written to on the source, %s.\n", topic, describeWriters(r.Writers[topic]))
		}
	}
	line := fmt.Sprintf("%d of %s failed over; %s%s",
		done, plural.Of(len(r.Partitions), "partition"), failoverActivity(cmd, r, done, catching, filling), firstError)
	if line != p.lastLine || time.Since(p.printedAt) >= progressRepeatInterval {
		p.lastLine = line
		p.printedAt = time.Now()
		fmt.Fprintln(w, line)
	}
}

func failoverActivity(cmd *cobra.Command, r *control.Result, done, catching, filling int) string {
	switch {
	case done == len(r.Partitions) && len(r.NewTopics) > 0:
		return "setting up the source's new topics: " + listSome(r.NewTopics)
	case done == len(r.Partitions):
		return "asking the source for its topics"
	case catching == 0:
		return "finishing"
	case filling > 0:
		return withFlags(cmd, problem.Say("waiting for the fill of %s, whose time to go %s shows",
			plural.Of(filling, "partition"), problem.Run("status")))
	case r.Behind < 0:
		return "waiting for the source's answer"
	case r.Behind > 0:
		return plural.Of(r.Behind, "offset") + " to go"
	case len(r.Writers) > 0:
		return "caught up, and waiting a few seconds for the writers to end"
	}
	return "checking that the source has no more"
}

// describeWriters describes the producers that still write to a topic on the source: their total rate and their producer ids.
func describeWriters(w ledger.WriteActivity) string {
	s := fmt.Sprintf("at about %.0f records a second", w.Rate)
	if w.Rate < 10 {
		s = fmt.Sprintf("at about %.1f records a second", w.Rate)
	}
	var ids []string
	for _, id := range w.Producers {
		ids = append(ids, fmt.Sprint(id))
	}
	if len(ids) > 0 {
		s += ", by producer id " + listSome(ids)
	}
	return s
}

// listSome formats the first few of the names as a list.
func listSome(names []string) string { return problem.ListFirst(names, 5) }

// utc formats a time in the way that all commands use: RFC 3339 in UTC.
func utc(t time.Time) string { return t.UTC().Format(time.RFC3339) }

// timestamp formats a record's timestamp, given in Unix milliseconds. A timestamp outside the years 1970 to 9999 is formatted as a plain
// number, or as "-" if it is negative.
func timestamp(ms int64) string {
	const year9999 = 253402300799999
	if ms < 0 || ms > year9999 {
		return num(ms)
	}
	return time.UnixMilli(ms).UTC().Format("2006-01-02T15:04:05.000Z")
}
