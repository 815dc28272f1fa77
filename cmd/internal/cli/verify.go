package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/schollz/progressbar/v3"
	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/verify"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// exitNotCompared is verify's exit code for an incomplete comparison. It equals exitUsage.
const exitNotCompared = 2

// verifyFlags holds the flags of `lockstep verify`, which compares a mirror's source with its destination record by record.
type verifyFlags struct {
	config string
	sel    selectionFlags
	where  verify.Endpoint
	opts   verify.Options // only the fields that are bound to flags are used
	rate   config.Bytes
	quiet  bool
	json   bool
}

func verifyCommand() *cobra.Command {
	var v verifyFlags
	cmd := &cobra.Command{
		Use:   "verify",
		Short: "Compare the source with the destination, record by record",
		Long: `Compare a mirror's source with its destination, as clients see both: the source directly, the destination through
the proxy. It compares each record's offset, leader epoch, timestamp, timestamp type, key, value and headers. It also compares
where the logs and their leader epochs begin and end. It skips the records that read_committed consumers don't see. Without
--topic or --regex, it takes all topics that the mirror's configuration selects.

The comparison of a partition ends at the offset that both sides had reached when the command began, or at the first
difference, which it prints. The two cleaners of a compacted topic run at different times, so only the last value of each key
must be equal there. If a partition is truncated during the comparison, it shows as different or not compared; run the command again.

Records that the destination has deleted while the source still has them are a difference, unless they are past the
source's own retention too. A new topic or partition that the mirror has not begun yet counts as not compared, and with
--caught-up as different.

With --resume, a file records how far the partitions were equal, and the next run goes on from there. Compacted topics, and
partitions that were truncated since, are compared from their start.

Exit codes: 0 equal, 1 different, 2 not (all) compared, or wrong usage. Both clusters and the proxy must run.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			code, err := v.run(cmd)
			if err != nil {
				fmt.Fprintln(cmd.ErrOrStderr(), "lockstep:", err)
				if code == 0 {
					code = exitNotCompared
				}
			}
			if code != 0 {
				return &reportedError{code: code}
			}
			return nil
		},
	}
	configFlag(cmd, &v.config)
	v.sel.register(cmd, false)
	f := cmd.Flags()
	proxyFlags(cmd, &v.where)
	f.Var(&v.rate, "rate", "most bytes to read in a second, both sides together, such as 50MiB; 0: no bound")
	f.IntVar(&v.opts.Parallel, "parallel", 4, "partitions compared at a time")
	f.StringVar(&v.opts.Resume, "resume", "", "file that records the progress; it is created if it doesn't exist")
	f.BoolVar(&v.opts.CaughtUp, "caught-up", false, "compare up to the source's end: a destination that lags is different")
	f.IntVar(&v.opts.MaxKeys, "max-keys", 1_000_000,
		"most keys of a compacted partition in memory; if there are more, it is read several times")
	f.DurationVar(&v.opts.RetryFor, "patience", 30*time.Second, "how long to retry a partition that can't be read")
	f.BoolVarP(&v.quiet, "quiet", "q", false, "no progress bar; it is only shown on a terminal")
	jsonFlag(cmd, &v.json)
	wideFlag(cmd)
	cmd.MarkFlagsMutuallyExclusive("topic", "regex")
	return cmd
}

// proxyFlags adds the flags that say how to reach the proxy as a client.
func proxyFlags(cmd *cobra.Command, w *verify.Endpoint) {
	f := cmd.Flags()
	f.StringArrayVar(&w.Bootstrap, "destination", nil,
		"host:port of the destination's proxy; repeat it for several; "+
			"default: the first listener that is no front, or else a proxy within this command")
	f.BoolVar(&w.TLS, "destination-tls", false, "use TLS to --destination; for the configuration's listener, its own setting applies")
	f.StringVar(&w.CAFile, "destination-ca", "",
		"PEM file with the authorities to trust; default: the listener's own certificate, with --destination the system's")
	f.StringVar(&w.CertFile, "destination-cert", "", "PEM file with a client certificate; needs --destination-key")
	f.StringVar(&w.KeyFile, "destination-key", "", "PEM file with its key")
	f.StringVar(&w.ServerName, "destination-name", "", "name to verify in the certificate; default: the host dialled")
	cmd.MarkFlagsRequiredTogether("destination-cert", "destination-key")
}

// comparisonClients returns the options for two Kafka clients: a client of the mirror's source, and a client that reads the destination
// through Lockstep's proxy.
func comparisonClients(ctx context.Context, c *config.Config, mirror string, w verify.Endpoint) (verify.Options, error) {
	hasDestinationProxy := len(w.Bootstrap) > 0 || slices.ContainsFunc(c.Listeners, func(l config.Listener) bool {
		return l.FrontMirror == ""
	})
	if hasDestinationProxy && !c.TwoWay() {
		return verify.FromConfig(network.Of(ctx), c, mirror, w)
	}
	// All listeners are fronts, or the installation has two sites. A front leads to whichever cluster the clients use, which need not be
	// the destination. So read the destination through a proxy inside this process.
	o, err := verify.FromConfig(network.Of(ctx), c, mirror, verify.Endpoint{Bootstrap: c.Destination.Bootstrap})
	if err == nil {
		o.Source, err = sourceOptions(ctx, c, cmp.Or(c.MirrorNamed(mirror), &c.Mirrors[0]))
	}
	if err == nil {
		o.Destination, err = startLocalProxy(ctx, c.Destination)
	}
	return o, err
}

func (v *verifyFlags) options(ctx context.Context) (verify.Options, error) {
	c, err := config.Load(v.config)
	if err == nil {
		c, err = chooseDestination(ctx, c, clusterWithoutClients)
	}
	if err != nil {
		return verify.Options{}, err
	}
	o, err := comparisonClients(ctx, c, v.sel.Mirror, v.where)
	if err != nil {
		return verify.Options{}, err
	}
	if v.sel.Regex != "" {
		re, err := regexp.Compile(`\A(?:` + v.sel.Regex + `)\z`)
		if err != nil {
			return verify.Options{}, fmt.Errorf("--regex: %w", err)
		}
		o.Match = func(topic string, _ bool) bool { return re.MatchString(topic) }
	}
	o.Topics = v.sel.Topics
	o.Rate = int(v.rate)
	o.Parallel = v.opts.Parallel
	o.Resume = v.opts.Resume
	o.CaughtUp = v.opts.CaughtUp
	o.MaxKeys = v.opts.MaxKeys
	o.RetryFor = v.opts.RetryFor
	return o, nil
}

func (v *verifyFlags) run(cmd *cobra.Command) (code int, err error) {
	o, err := v.options(cmd.Context())
	if err != nil {
		return 0, err
	}
	bar := &verifyBar{to: verbatim(cmd.ErrOrStderr())}
	if !v.quiet && isTerminal(bar.to) {
		o.Progress = bar.update
	}
	r, err := verify.Run(cmd.Context(), o)
	bar.clear()
	if err != nil && len(r.Partitions) == 0 {
		return 0, err
	}
	if v.json {
		err = errors.Join(err, printJSON(cmd.OutOrStdout(), r))
	} else {
		err = errors.Join(err, printVerify(cmd, &r))
	}
	switch {
	case r.Outcome == verify.Different:
		code = exitFailed
	case r.Outcome != verify.Equal:
		code = exitNotCompared
	}
	return code, err
}

// verifyBar is the progress bar that `lockstep verify` shows on a terminal while it compares the two clusters.
type verifyBar struct {
	to  io.Writer
	bar *progressbar.ProgressBar
}

func (b *verifyBar) update(p verify.Progress) {
	if b.bar == nil {
		b.bar = progressbar.NewOptions64(max(p.Total, 1), progressbar.OptionSetWriter(b.to), progressbar.OptionSetDescription("comparing"),
			progressbar.OptionSetWidth(10), progressbar.OptionShowCount(),
			progressbar.OptionShowIts(), progressbar.OptionSetItsString("offsets"),
			progressbar.OptionThrottle(200*time.Millisecond), progressbar.OptionClearOnFinish())
	}
	b.bar.Describe(fmt.Sprintf("%d MiB", p.Bytes>>20))
	_ = b.bar.Set64(p.Done)
}

func (b *verifyBar) clear() {
	if b.bar != nil {
		_ = b.bar.Clear()
	}
}

// partitionNumber formats a partition's number. It returns "-" for a negative number, which stands for a whole topic that only one cluster
// has.
func partitionNumber(n int32) string {
	if n < 0 {
		return "-"
	}
	return num(int64(n))
}

// maxDifferences is how many differences `lockstep verify` prints without --wide, so that the output fits on one screen.
const maxDifferences = 1

func printVerify(cmd *cobra.Command, r *verify.Report) error {
	var rows []table.Row
	var differences []*verify.Difference
	var different []string
	var failures, remarks remarkList
	var commands problem.Commands
	for i := range r.Partitions {
		p := &r.Partitions[i]
		name := "topic " + p.Topic
		if p.Partition >= 0 {
			name = partkey.Of(p.Topic, p.Partition).String()
		}
		if p.Difference != nil {
			differences = append(differences, p.Difference)
			different = append(different, name)
		}
		failures.add(name, p.Error)
		commands.Add(p.Commands...)
		notes := slices.Clone(p.Notes)
		if p.DestinationAborted > 0 {
			notes = append(notes, fmt.Sprintf("%d batches of transactions aborted on the destination", p.DestinationAborted))
		}
		remarks.add(name, strings.Join(notes, "; "))
		if p.Error != "" {
			notes = append(notes, p.Error)
		}
		if p.Compacted {
			notes = append(notes, fmt.Sprintf("compacted: compared by last value per key, %s on one side only",
				plural.Of(p.OneSided, "record")))
		}
		rows = append(rows, table.Row{
			p.Topic, partitionNumber(p.Partition), p.Outcome, p.From, p.To, p.Records,
			fmt.Sprintf("%d / %d", p.ByBatch, p.ByRecord), p.Epochs, strings.Join(notes, "; "),
		})
	}
	result := "Not everything could be compared"
	switch r.Outcome {
	case verify.Equal:
		result = "Both sides are equal"
	case verify.Different:
		result = "The two sides differ in " + listSome(different)
	}
	a := newOutput(cmd, "%s: %s of %s compared, %d MiB read in %.1f s.",
		result, plural.Of(r.Records, "record"), plural.Of(len(r.Partitions), "partition"), r.Bytes>>20, r.Seconds)
	a.commands.Add(commands...)
	a.addLimited(len(differences), maxDifferences, func(i int) {
		for line := range strings.SplitSeq(iconBad+" "+differences[i].String(), "\n") {
			a.printf("%s", line)
		}
	})
	if a.wide {
		a.table(table.Row{
			"topic", "partition", "outcome", "from", "to", "records", "batches whole / by records", "epochs", "notes",
		}, rows, 9)
	} else {
		a.listRemarks(iconBad, failures)
		a.listRemarks(iconWarning, remarks)
	}
	return a.flush()
}
