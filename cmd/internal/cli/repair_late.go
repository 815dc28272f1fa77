package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/repair/diverged"
	"github.com/lockstep-kafka/lockstep/internal/repair/late"
	"github.com/lockstep-kafka/lockstep/internal/repair/latenote"
	"github.com/lockstep-kafka/lockstep/internal/repair/writeback"
	"github.com/lockstep-kafka/lockstep/mirror"
)

const lateLong = `Diverged records are records that only one cluster has. This command finds them on the source, until a failback hides them
there. They are the committed records that the source has and a STOPPED partition lacks: those that the failover left behind,
those written to the source afterwards, and those of transactions that were open at the failover and committed later. So are
the records of partitions and selected topics that the source has and that were never mirrored. Records that were appended
or imported here no longer count, nor do those that an idempotent producer has sent again to this cluster. This reads both
clusters directly, with the configuration's credentials, so the source must answer and no Lockstep has to run. If a partition
can't be read or written, the command finishes the others, names it, and fails.`

func lateCommand() *cobra.Command {
	return groupWithDefault(lateListCommand, "late", "List, export or append the diverged records that are still on the source",
		lateExportCommand(), lateAppendCommand())
}

// lateRun is the state of one run of `lockstep late`. That command lists, exports or appends the diverged records that a failover has left
// on the source. lateRun holds the selected partitions, a copy of the destination's ledger, and the results and errors so far.
type lateRun struct {
	*partitionFlags
	conf      *config.Config
	dest      []kgo.Opt
	view      *ledger.View
	clusterID string // the destination's cluster id

	rows  []lateRow
	errs  []error // errors of single partitions and of whole mirrors
	brief bool    // the list of errors must fit on a screen
}

// runLate calls f for the source of each selected mirror. If one mirror fails, f is still called for the remaining mirrors.
func (d *partitionFlags) runLate(cmd *cobra.Command, f func(*lateRun, *late.Source) ([]late.Range, error)) (rows []lateRow, err error) {
	ctx := cmd.Context()
	l := lateRun{partitionFlags: d, rows: []lateRow{}, brief: isTerminal(cmd.ErrOrStderr()) && !isWide(cmd)}
	d.defaultCluster = clusterWithClients
	l.conf, l.dest, err = d.load(cmd.Context())
	if err != nil {
		return nil, err
	}
	cl, err := kgo.NewClient(l.dest...)
	if err != nil {
		return nil, err
	}
	defer cl.Close()
	meta, err := ask.Topics(ctx, cl)
	if err != nil {
		return nil, fmt.Errorf("the destination does not answer: %w", err)
	}
	err = withView(ctx, l.dest, func(view *ledger.View) error {
		l.clusterID = meta.Cluster
		l.view = view
		for _, name := range l.mirrors() {
			var bad []late.Range
			src, err := l.source(ctx, name)
			if err == nil {
				bad, err = f(&l, src)
			}
			for _, g := range bad {
				l.errs = append(l.errs, fmt.Errorf("%s: %w", partkey.Of(g.Topic, g.Partition), g.Err))
			}
			if err != nil {
				l.errs = append(l.errs, fmt.Errorf("mirror %s: %w", name, err))
			}
		}
		return l.joinedError()
	})
	return l.rows, err
}

// mirrors returns the names of the failed-over mirrors whose sources may have diverged records in the selected topics.
func (l *lateRun) mirrors() []string {
	var all, chosen []string
	for _, p := range l.view.All() {
		switch r := p.Record; {
		case p.Err != nil && l.selectsTopic(p.Topic) && l.selectsPartition(p.Partition):
			l.errs = append(l.errs, fmt.Errorf("%s: %w", partkey.Of(p.Topic, p.Partition), p.Err))
		case !latenote.Stopped(r):
			// Skip a partition that has not failed over, or for which the ledger doesn't say at which offset mirroring ended. The search
			// for diverged records on the source would have to begin at that offset.
		case ledger.IsDrillTopic(p.Topic):
			// A drill fails over only its stand-in topic. The mirror's real topics are still mirrored, and have no diverged records.
		case l.sel.Mirror != "" && r.Mirror != l.sel.Mirror:
			// --mirror selects a different mirror.
		case l.selectsTopic(p.Topic):
			chosen = append(chosen, r.Mirror)
			fallthrough
		default:
			all = append(all, r.Mirror)
		}
	}
	if len(chosen) == 0 || slices.ContainsFunc(l.sel.Topics, func(t string) bool { return !l.view.HasTopic(t) }) {
		// The ledger doesn't show which mirror a selected topic belongs to, so the sources of all mirrors must be searched.
		chosen = all
	}
	slices.Sort(chosen)
	return slices.Compact(chosen)
}

func (l *lateRun) source(ctx context.Context, name string) (*late.Source, error) {
	m := l.conf.MirrorNamed(name)
	if m == nil {
		return nil, errors.New("the configuration lacks it: add it again, or select another with --mirror")
	}
	opts, err := sourceOptions(ctx, l.conf, m)
	if err != nil {
		return nil, err
	}
	filter, err := mirror.NewTopicFilter(m.Topics.Include, m.Topics.Exclude)
	return &late.Source{
		Mirror:      name,
		Client:      opts,
		Destination: l.dest,
		Self:        l.clusterID,
		View:        l.view,
		Topic:       l.selectsTopic,
		Partition:   l.selectsPartition,
		Mirrors: func(topic string, internal bool) bool {
			ok, _ := filter.Select(topic, internal)
			return ok
		},
	}, err
}

// joinedError returns one error for all selected topics and partitions that the command could not finish, or nil if it finished everything.
func (l *lateRun) joinedError() error {
	most := 20
	if l.brief {
		most = maxEntries
	}
	if len(l.errs) == 0 {
		for _, t := range l.sel.Topics {
			if !l.view.HasTopic(t) && !slices.ContainsFunc(l.rows, func(r lateRow) bool { return r.Topic == t }) {
				l.errs = append(l.errs,
					problem.Errorf("the ledger has no topic %s: %s shows those that are mirrored", t, problem.Run("describe")))
			}
		}
	}
	switch n := len(l.errs); {
	case n == 0 && len(l.rows) == 0:
		return problem.Errorf("no selected partition is failed over, so none has diverged records: %s shows their states",
			problem.Run("describe"))
	case n > most:
		return errors.Join(append(l.errs[:most], fmt.Errorf("and %d more; --topic shows those of one topic", n-most))...)
	}
	return errors.Join(l.errs...)
}

// read calls f for each diverged record on the source src, and appends one row for each partition to l.rows.
func (l *lateRun) read(ctx context.Context, src *late.Source, f func(writeback.Record) error) ([]late.Range, error) {
	counted := map[partkey.Key]*lateRow{}
	return src.Read(ctx, func(r writeback.Record) error {
		k := partkey.Of(r.Topic, r.Partition)
		if counted[k] == nil {
			counted[k] = &lateRow{}
		}
		counted[k].count(r.Record)
		return f(r)
	}, func(g late.Range) {
		row := lateRowOf(g)
		if c := counted[partkey.Of(g.Topic, g.Partition)]; c != nil {
			row.Records = c.Records
			row.lateRange = c.lateRange
		}
		l.rows = append(l.rows, row)
	})
}

// lateRow is one row in the output of `lockstep late list` and `lockstep late append`. It counts the diverged records that a failover has
// left on the source in one partition.
type lateRow struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Records   int64  `json:"records"`
	*lateRange
	Appended int64 `json:"appended_before"`
	// SentAgain counts the records that their producers have resent to the destination. Records doesn't include them.
	SentAgain     int64 `json:"sent_again"`
	Undecided     int64 `json:"undecided"`
	Gone          int64 `json:"gone"`
	FailedBack    bool  `json:"failed_back"`
	Deleted       bool  `json:"deleted,omitempty"` // the topic was deleted on the source
	NeverMirrored bool  `json:"gained,omitempty"`  // only the source has the partition
}

// lateRange is the range of offsets and timestamps of the diverged records that a failover has left on the source in one partition. It is
// part of the partition's row in the output of `lockstep late`.
type lateRange struct {
	First   int64 `json:"first"`
	Last    int64 `json:"last"`
	MinTime int64 `json:"min_time"`
	MaxTime int64 `json:"max_time"`
}

func lateRowOf(g late.Range) lateRow {
	return lateRow{
		Topic: g.Topic, Partition: g.Partition, Appended: g.Appended, SentAgain: g.SentAgain, Undecided: g.Undecided, Gone: g.Gone,
		FailedBack: g.FailedBack, Deleted: g.Deleted, NeverMirrored: g.NeverMirrored,
	}
}

func (r *lateRow) count(rec *kgo.Record) {
	ts := rec.Timestamp.UnixMilli()
	r.Records++
	if r.lateRange == nil {
		r.lateRange = &lateRange{First: rec.Offset, MinTime: ts, MaxTime: ts}
	}
	r.Last = rec.Offset
	r.MinTime = min(r.MinTime, ts)
	r.MaxTime = max(r.MaxTime, ts)
}

// warning returns a warning about diverged records that are missing from the row's count, for example because the source has deleted them.
// It returns "" if there is nothing to warn about.
func (r lateRow) warning() string {
	var out []string
	if r.FailedBack {
		out = append(out, "the source has mirrored it from here since, which hid its diverged records; lockstep diverged finds them on that side")
	}
	if r.Deleted {
		out = append(out, "the topic was deleted on the source, with any diverged records that it had")
	}
	if r.Undecided > 0 {
		out = append(out, "a transaction that is open on the source holds back "+plural.Of(r.Undecided, "more offset"))
	}
	if r.Gone > 0 {
		out = append(out, "the source has already deleted "+plural.Of(r.Gone, "diverged offset"))
	}
	return strings.Join(out, "; ")
}

func countLateRecords(rows []lateRow) (n int64) {
	for _, r := range rows {
		n += r.Records
	}
	return n
}

func addLateRemarks(a *textOutput, rows []lateRow) {
	var warnings remarkList
	var before, again int64
	for _, r := range rows {
		before += r.Appended
		again += r.SentAgain
		warnings.add(partkey.Of(r.Topic, r.Partition).String(), r.warning())
	}
	a.listRemarks(iconWarning, warnings)
	if again > 0 {
		a.printf("Skipped %s that producers have sent again to this cluster.", plural.Of(again, "record"))
	}
	if before > 0 {
		a.printf("Earlier runs have appended %s.", plural.Of(before, "record"))
	}
}

func lateListCommand() *cobra.Command {
	var d partitionFlags
	var asJSON bool
	cmd := &cobra.Command{
		Use: "list", Short: "Count the diverged records of each partition", Long: lateLong + "\n\n" + exitCodes, Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			rows, err := d.runLate(cmd, func(l *lateRun, src *late.Source) ([]late.Range, error) {
				return l.read(cmd.Context(), src, func(writeback.Record) error { return nil })
			})
			switch {
			case len(rows) == 0:
				return err
			case asJSON:
				return errors.Join(err, printJSON(cmd.OutOrStdout(), map[string]any{"partitions": rows}))
			}
			return errors.Join(err, printLate(cmd, &d, rows))
		},
	}
	d.register(cmd)
	jsonFlag(cmd, &asJSON)
	wideFlag(cmd)
	return cmd
}

func printLate(cmd *cobra.Command, d *partitionFlags, rows []lateRow) error {
	records := countLateRecords(rows)
	if records == 0 {
		a := newOutput(cmd, "The source has no diverged records to read for %s.", plural.Of(len(rows), "partition"))
		addLateRemarks(a, rows)
		if slices.ContainsFunc(rows, func(r lateRow) bool { return r.SentAgain > 0 }) {
			a.printf("%s counts them as diverged until you run %s.", problem.Run("status"), d.suggest("late append"))
		}
		return a.flush()
	}
	a := newOutput(cmd, "The source has %s that this cluster lacks.", plural.Of(records, "record"))
	header := table.Row{"topic", "partition", "records", "first offset", "last offset", "earliest", "latest"}
	var trs []table.Row
	for _, r := range rows {
		if r.Records > 0 {
			trs = append(trs, table.Row{r.Topic, r.Partition, r.Records, r.First, r.Last, timestamp(r.MinTime), timestamp(r.MaxTime)})
		}
	}
	short := []int{0, 1, 2, 3, 4}
	if !a.wide {
		header = columns(header, short)
		trs = columnsOf(trs, short)
	}
	a.table(header, trs)
	addLateRemarks(a, rows)
	a.printf("To save them, run %s.", d.suggest("late export").With("--output", "diverged.jsonl"))
	a.printf("To append them here, run %s.", d.suggest("late append"))
	return a.flush()
}

func lateExportCommand() *cobra.Command {
	var d partitionFlags
	cmd := &cobra.Command{
		Use: "export", Short: "Export the diverged records as JSON lines",
		Long: lateLong +
			"\n\nThe lines are those of lockstep diverged export, with the source's offsets and the origin \"late\".\n\n" + exitCodes,
	}
	return d.setUpExport(cmd, func(ctx context.Context, to *json.Encoder) error {
		rows, err := d.runLate(cmd, func(l *lateRun, src *late.Source) ([]late.Range, error) {
			return l.read(ctx, src, func(r writeback.Record) error { return to.Encode(lateLine(r)) })
		})
		for _, r := range rows {
			if w := r.warning(); w != "" {
				fmt.Fprintf(cmd.ErrOrStderr(), "%s %s: %s.\n", iconWarning, partkey.Of(r.Topic, r.Partition), w)
			}
		}
		return err
	})
}

func lateLine(r writeback.Record) diverged.Line {
	return diverged.Line{Topic: r.Topic, Partition: r.Partition, Record: diverged.RecordOf(r, diverged.Late)}
}

func lateAppendCommand() *cobra.Command {
	var d partitionFlags
	var asJSON, compacted bool
	cmd := &cobra.Command{
		Use: "append", Short: "Append the diverged records here, each of them once", Args: cobra.NoArgs,
		Long: lateLong + `

The records keep their partition, order, key, headers and timestamp. They get new offsets, after what clients have written
here since the failover. They are written in transactions together with a ledger entry that says how far they go, so the command
may be interrupted and repeated. What a transaction of the source has written to the selected partitions is appended all or
none. Consumers with read_uncommitted also see a transaction that was aborted.

` + retryWaitHelp + "\n\n" + exitCodes,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !d.hasSelection() {
				return &usageError{errors.New("name what to append: --topic, --regex or --all")}
			}
			rows, err := d.runLate(cmd, func(l *lateRun, src *late.Source) ([]late.Range, error) {
				return src.Append(cmd.Context(), late.AppendOptions{
					AllowCompacted: compacted,
					Named:          d.sel.Topics, Wait: retryWait(cmd), Done: func(g late.Range, n int64) {
						l.rows = append(l.rows, lateRowOf(g))
						l.rows[len(l.rows)-1].Records = n
					},
				})
			})
			if len(rows) == 0 {
				return err
			}
			if err != nil {
				err = problem.Errorf("%w\n%s goes on without repeating a record", err, d.suggest("late append"))
			}
			if asJSON {
				return errors.Join(err, printJSON(cmd.OutOrStdout(), map[string]any{"partitions": rows}))
			}
			a := newOutput(cmd, "Appended %s.", plural.Of(countLateRecords(rows), "record"))
			addLateRemarks(a, rows)
			return errors.Join(err, a.flush())
		},
	}
	d.register(cmd)
	cmd.Flags().BoolVar(&compacted, "compacted", false,
		"append to compacted topics too, where a diverged record replaces a newer one with its key")
	jsonFlag(cmd, &asJSON)
	wideFlag(cmd)
	return cmd
}
