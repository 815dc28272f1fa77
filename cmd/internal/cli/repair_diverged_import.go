package cli

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/repair/diverged"
	"github.com/lockstep-kafka/lockstep/internal/repair/late"
	"github.com/lockstep-kafka/lockstep/internal/repair/writeback"
)

// importFlags holds the flags of `lockstep diverged import`, which reads an exported file of diverged records and appends them to the
// cluster that the clients use.
type importFlags struct {
	parts               partitionFlags
	im                  diverged.Import
	input               string
	keys, encodedKeys   []string
	since, until        time.Time
	first, last         int64
	withoutSource, json bool
}

func divergedImportCommand() *cobra.Command {
	d := importFlags{parts: partitionFlags{defaultCluster: clusterWithClients}}
	cmd := &cobra.Command{
		Use: "import", Short: "Write exported records back as new records, each of them once", Args: cobra.NoArgs,
		Long: `This reads a file of lockstep diverged export, and appends the chosen records to the configuration's destination. Their
partitions must be STOPPED there. The records keep their partition, order, key, headers and timestamp, and get new offsets. A
record is chosen if it matches all the flags given; the bounds are inclusive.

Each transaction also notes in the ledger which records it holds. So you may interrupt the command, repeat it, and make choices
that overlap. It also skips the records that were imported on the mirror's source, or that lockstep late appended on either side.
It skips those that the cluster has at their own offsets, and those that an idempotent producer has sent again after the
failover, and says how many.

What a transaction has written to the selected partitions is imported all or none, so one that the other flags choose only in
part is skipped. After a failover, exactly-once applications repeat the diverged transactions. Add --skip-transactions then,
or their output is there twice.

In a compacted topic an old record replaces a newer one with its key. So without --compacted, the command skips such topics
and the transactions that have written to them, and imports the rest.

` + retryWaitHelp + `

Exit codes: 0 done, 1 failed or refused, 2 wrong usage.`,
		RunE: func(cmd *cobra.Command, _ []string) error { return d.run(cmd) },
	}
	d.parts.register(cmd)
	f := cmd.Flags()
	f.StringVarP(&d.input, "input", "i", "", "the file that lockstep diverged export has written")
	f.StringArrayVar(&d.keys, "key", nil, "only records with this key; repeat it for several")
	f.StringArrayVar(&d.encodedKeys, "key-base64", nil, "like --key, for a key as it stands in the file")
	f.TimeVar(&d.since, "since", time.Time{}, []string{time.RFC3339},
		"only records with this timestamp or a later one, such as 2026-03-01T02:30:00Z")
	f.TimeVar(&d.until, "until", time.Time{}, []string{time.RFC3339}, "only records with this timestamp or an earlier one")
	f.Int64Var(&d.first, "from-offset", 0, "only records that had this offset or a higher one")
	f.Int64Var(&d.last, "to-offset", -1, "only records that had this offset or a lower one; -1: no bound")
	f.BoolVar(&d.im.AllowCompacted, "compacted", false,
		"write to compacted topics too, where an old record replaces a newer one with its key")
	f.BoolVar(&d.im.SkipTransactions, "skip-transactions", false,
		"leave out the records of transactions, which exactly-once applications have repeated")
	f.BoolVar(&d.im.DryRun, "dry-run", false, "count the records, and write nothing")
	f.BoolVar(&d.withoutSource, "without-source", false,
		"don't ask the mirror's source which records were written back or sent again there")
	jsonFlag(cmd, &d.json)
	return cmd
}

const retryWaitHelp = `An idempotent producer may still be about to send a record again. So the command waits until each such producer has written to
this cluster, but no longer than two minutes after the failover or after that producer's last record.`

// retryWait starts the wait of a command that appends diverged records to a topic. The idempotent producers of these records may still be
// retrying them, and the records would then be written twice. So the command first waits for such retries. On a terminal, it prints a
// message if it has to wait.
func retryWait(cmd *cobra.Command) writeback.Wait {
	return writeback.Wait{Began: time.Now(), Notify: func(until time.Time) {
		if isTerminal(cmd.ErrOrStderr()) {
			fmt.Fprintf(cmd.ErrOrStderr(), "Waiting up to %v for producers that may still send some of these records again.\n",
				time.Until(until).Round(time.Second))
		}
	}}
}

func (d *importFlags) validate() error {
	for _, k := range d.encodedKeys {
		key, err := base64.StdEncoding.DecodeString(k)
		if err != nil {
			return fmt.Errorf("--key-base64 %q: %w", k, err)
		}
		d.keys = append(d.keys, string(key))
	}
	switch {
	case d.input == "":
		return errors.New("name the exported file with --input")
	case !d.parts.hasSelection():
		return errors.New("name what to import: --topic, --regex or --all")
	case d.first < 0, d.last != -1 && d.last < d.first:
		return errors.New("--from-offset must lie between 0 and --to-offset")
	case !d.until.IsZero() && d.until.Before(d.since):
		return errors.New("--until lies before --since")
	}
	return nil
}

// matchesPartition reports whether the flags select the mirror, topic and partition of an exported record.
func (d *importFlags) matchesPartition(l *diverged.Line) bool {
	if mirror := d.parts.sel.Mirror; mirror != "" {
		switch p := d.im.View.Partition(l.Topic, l.Partition); {
		case p == nil && d.im.PairedMirror != mirror:
			// The partition is not in the ledger, so nothing shows that it belongs to the selected mirror. An installation at two sites is
			// the exception: it has only one mirror, d.im.PairedMirror, and every partition belongs to that mirror.
			return false
		case p != nil && p.Err == nil && p.Record.Mirror != mirror:
			// According to the ledger, the partition belongs to a mirror other than the one given with --mirror.
			return false
		}
	}
	return d.parts.selectsTopic(l.Topic) && d.parts.selectsPartition(l.Partition)
}

// matchesRecord reports whether an exported record passes the filters --key, --since, --until, --from-offset and --to-offset.
func (d *importFlags) matchesRecord(l *diverged.Line) bool {
	at := time.UnixMilli(l.Timestamp)
	switch {
	case len(d.keys) > 0 && (l.Key == nil || !slices.Contains(d.keys, string(l.Key))):
		// The user gave keys, and the record has none of them.
		return false
	case at.Before(d.since):
		return false
	case !d.until.IsZero() && at.After(d.until):
		// The record is newer than --until.
		return false
	case l.Offset < d.first:
		return false
	}
	// A negative d.last means that --to-offset was not given.
	return d.last < 0 || l.Offset <= d.last
}

func (d *importFlags) run(cmd *cobra.Command) error {
	if err := d.validate(); err != nil {
		return &usageError{err}
	}
	conf, dest, err := d.parts.load(cmd.Context())
	if err != nil {
		return err
	}
	file, err := os.Open(d.input)
	if err != nil {
		return fmt.Errorf("--input: %w", err)
	}
	defer file.Close()
	d.im.File = file
	d.im.Destination = dest
	d.im.Selected = d.matchesPartition
	d.im.Chosen = d.matchesRecord
	d.im.Wait = retryWait(cmd)
	if conf.TwoWay() {
		d.im.PairedMirror = conf.Mirrors[0].Name
	}
	d.im.Source = func(ctx context.Context, mirror string) (s *diverged.Source, err error) {
		if !d.withoutSource {
			s, err = importSource(ctx, conf, mirror)
		}
		if err != nil {
			err = fmt.Errorf("mirror %s: %w\nIf nobody has imported or appended these records on that side, add --without-source",
				mirror, err)
		}
		return s, err
	}
	var n diverged.Imported
	err = withView(cmd.Context(), dest, func(view *ledger.View) (err error) {
		// The filtered partitions are not needed. The call is made so that a mistyped --topic causes an error. A topic that was never
		// mirrored into this cluster is only in the other cluster's ledger.
		known := view.All()
		if other := invocationOf(cmd.Context()).otherLedger; other != nil {
			known = append(known, other.All()...)
		}
		_, err = d.parts.filter(known)
		if err == nil {
			d.im.View = view
			n, err = d.im.Run(cmd.Context())
		}
		return err
	})
	switch {
	case err != nil && n.Records > 0:
		return fmt.Errorf("%w\nImported %s before that. Run the command again: it goes on without repeating a record",
			err, plural.Of(n.Records, "record"))
	case err != nil:
		return err
	case d.json:
		return printJSON(cmd.OutOrStdout(), n)
	}
	return printImported(cmd, n, &d.im)
}

func importSource(ctx context.Context, conf *config.Config, mirror string) (*diverged.Source, error) {
	m := conf.MirrorNamed(mirror)
	if m == nil {
		return nil, errors.New("the configuration lacks the mirror, so its source can't be asked")
	}
	opts, err := sourceOptions(ctx, conf, m)
	if err != nil {
		return nil, err
	}
	view, err := late.SourceLedger(ctx, opts)
	return &diverged.Source{Client: opts, Ledger: view}, err
}

func printImported(cmd *cobra.Command, n diverged.Imported, im *diverged.Import) error {
	verb := "Imported"
	if im.DryRun {
		verb = "Would import"
	}
	a := newOutput(cmd, "%s %s.", verb, plural.Of(n.Records, "record"))
	skipped := func(count int64, why string) {
		if count > 0 {
			a.printf("Skipped %s that %s.", plural.Of(count, "record"), why)
		}
	}
	skipped(n.NotChosen, "the flags don't choose")
	skipped(n.SentAgain, "producers have sent again")
	skipped(n.Shown, "the cluster already has at their own offsets")
	skipped(n.WrittenBefore, "an import or append has already written or found here")
	skipped(n.OnSource, "an import or append has already written or found on the mirror's source")
	if im.SkipTransactions {
		skipped(n.Transactional, "transactions have written")
	} else if n.Transactional > 0 {
		a.entry(iconWarning, fmt.Sprintf("Transactions had written %d of them. "+
			"If applications have repeated those, their output is there twice after an import without --skip-transactions",
			n.Transactional))
	}
	if n.Compacted > 0 {
		a.entry(iconWarning, fmt.Sprintf("Skipped %s of compacted topics (%s), where an old value could replace a newer one. "+
			"If the old values should win, add --compacted; --topic and --key choose which",
			plural.Of(n.Compacted, "record"), listSome(n.CompactedTopics)))
	}
	if n.BesideCompacted > 0 {
		a.entry(iconWarning, fmt.Sprintf("Skipped %s of transactions that have written to a compacted topic too. --compacted imports those whole",
			plural.Of(n.BesideCompacted, "record")))
	}
	if n.Split > 0 {
		a.entry(iconWarning, fmt.Sprintf("Skipped %s of transactions that the flags choose only in part. Widen the choice to import those whole",
			plural.Of(n.Split, "record")))
	}
	return a.flush()
}
