package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/diverged"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
)

func divergedCommand() *cobra.Command {
	return withDefault(divergedListCommand, "diverged", "List, export or import the records that were cut", divergedExportCommand(), divergedImportCommand())
}

const divergedLong = `A failback cuts the records that the other side never had, and an unclean election on the source cuts those that the source
has lost. Such records stay hidden in the destination's topic until retention removes them. This command reads the
destination's topic and ledger directly, with the configuration's credentials; no Lockstep has to run. Records of aborted
and open transactions are left out.

It also finds the records that somebody has written past the proxy while the topic was mirrored. They have the origin
"direct", the brokers' own offset, and the epoch -1.`

// each scans the selected partitions in order.
func (d *partitionFlags) each(cmd *cobra.Command, f func(p *ledger.Partition, s *diverged.Partition) error) error {
	ctx := cmd.Context()
	_, opts, err := d.load(ctx)
	if err != nil {
		return err
	}
	cl, err := kgo.NewClient(opts...)
	if err != nil {
		return fmt.Errorf("client for the destination: %w", err)
	}
	defer cl.Close()
	return withView(ctx, opts, func(v *ledger.View) error {
		if d.awaitFailback(v, sittingOf(ctx).other) {
			fmt.Fprintf(cmd.ErrOrStderr(), "%s Run %s first, and then this command again: only the failback cuts the records that the source lacks.\n",
				markWarning, (&partitionFlags{sel: d.sel}).suggest("failback").Hint())
		}
		all, err := d.choose(v.All())
		if err != nil {
			return err
		}
		r := diverged.NewReader(cl)
		for _, p := range all {
			s, err := r.Current(ctx, v, p)
			if err != nil {
				return err
			}
			if err := f(p, s); err != nil {
				return err
			}
		}
		return nil
	})
}

// awaitFailback reports whether a selected partition has not followed the other cluster since clients left it in a failover.
// If it has never been a copy, only the other cluster's ledger knows it. there may be nil.
func (d *partitionFlags) awaitFailback(here, there *ledger.View) bool {
	selected := func(p *ledger.Partition) bool {
		return p.Record != nil && d.takesTopic(p.Topic) && d.takesPartition(p.Partition) && (d.sel.Mirror == "" || d.sel.Mirror == p.Record.Mirror)
	}
	kept := func(p *ledger.Partition) bool { return selected(p) && here.Role(p).Kept() }
	original := func(p *ledger.Partition) bool {
		if !selected(p) || p.Mark() == 0 || here.Partition(p.Topic, p.Partition) != nil {
			return false
		}
		clients := here.Clients(p.Record.Mirror)
		return clients.Unfenced && !clients.Here
	}
	return slices.ContainsFunc(here.All(), kept) || there != nil && slices.ContainsFunc(there.All(), original)
}

func divergedListCommand() *cobra.Command {
	var d partitionFlags
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List the records that were cut, by ranges",
		Long:  divergedLong + "\n\nOne row for each leader epoch; holes inside a range are possible.\n\n" + exitCodes,
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			type row struct {
				Topic     string `json:"topic"`
				Partition int32  `json:"partition"`
				diverged.Range
			}
			rows, foreign := []row{}, 0
			err := d.each(cmd, func(p *ledger.Partition, s *diverged.Partition) error {
				rs, err := s.Ranges(cmd.Context())
				for _, r := range rs {
					rows = append(rows, row{p.Topic, p.Partition, r})
				}
				foreign += s.Unknown()
				return err
			})
			if err != nil {
				return err
			}
			if asJSON {
				return printJSON(cmd.OutOrStdout(), map[string]any{"ranges": rows, "unknown_batches": foreign})
			}
			if len(rows) == 0 && foreign == 0 {
				a := newAnswer(cmd, "No cut has left records behind.")
				if s := sittingOf(cmd.Context()); s.twoLedgers {
					a.say("That holds for cluster %s. %s looks at the other.", s.way.To, d.suggest("diverged list").With("--cluster", s.way.From).Hint())
				}
				return a.print()
			}
			header := table.Row{"topic", "partition", "first offset", "last offset", "epoch", "records", "origin", "earliest", "latest"}
			var trs []table.Row
			var records int64
			for _, r := range rows {
				records += r.Records
				trs = append(trs, table.Row{r.Topic, r.Partition, r.First, r.Last, r.Epoch, r.Records, r.Origin, timestamp(r.MinTime), timestamp(r.MaxTime)})
			}
			a := newAnswer(cmd, "Lockstep hides %s from clients.", plural.Of(records, "diverged record"))
			if short := []int{0, 1, 2, 3, 5, 6}; !a.wide {
				header, trs = columns(header, short), columnsOf(trs, short)
			}
			a.table(header, trs)
			if foreign > 0 {
				a.entry(markWarning, fmt.Sprintf("Clients never saw the offsets of some batches (%d). Rows with the origin direct were written past the proxy, and show the brokers' offsets", foreign))
			}
			a.say("To save them, run %s.", d.suggest("diverged export").With("--output", "cut.jsonl").Hint())
			return a.print()
		},
	}
	d.flags(cmd)
	jsonFlag(cmd, &asJSON)
	wideFlag(cmd)
	return cmd
}

func divergedExportCommand() *cobra.Command {
	var d partitionFlags
	cmd := &cobra.Command{
		Use:   "export",
		Short: "Export the records that were cut, as JSON lines",
		Long: divergedLong + `

One JSON object for each record: topic, partition, offset and leader epoch as they were shown, timestamp in milliseconds,
key, value and headers [{key, value}] in base64 (null where they are null), and origin: mirrored from the source, native
if a client wrote it here, or direct. If the log names the record's producer, there is also producer {id, epoch, sequence}, in a
transaction with commit, the offset of its marker. The import needs that to recognise retries and transactions.

` + exitCodes,
	}
	return d.exporting(cmd, func(ctx context.Context, to *json.Encoder) error {
		return d.each(cmd, func(p *ledger.Partition, s *diverged.Partition) error {
			return s.Each(ctx, func(r diverged.Record) error {
				return to.Encode(diverged.Line{Topic: p.Topic, Partition: p.Partition, Record: r})
			})
		})
	})
}
