package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/repair/diverged"
)

func divergedCommand() *cobra.Command {
	return groupWithDefault(divergedListCommand, "diverged", "List, export or import the diverged records that Lockstep hides",
		divergedExportCommand(), divergedImportCommand())
}

const divergedLong = `Diverged records are records that only one cluster has. A failback hides those that the other side never had, and after an
unclean election on the source, Lockstep hides those that the source has lost. They stay in the destination's topic until
retention removes them. Before a failback, lockstep late finds the source's diverged records. This command reads the
destination's topic and ledger directly, with the configuration's credentials; no Lockstep has to run. Records of aborted
and open transactions are left out.

It also finds the records that somebody has written past the proxy while the topic was mirrored. They have the brokers'
own offset, the epoch -1, and in JSON the origin "direct".

A record counts only with evidence that the cluster in use lacks it. So after a switch, the command waits until the mirror back
has compared the logs. While a copy is behind, it may ask the source too. If a partition can't be judged, the command finishes
the others, names it, and fails.

` + deletedLong

func divergedListCommand() *cobra.Command {
	var d partitionFlags
	var asJSON bool
	var deleted *bool
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List the hidden diverged records, by ranges",
		Long:  divergedLong + "\n\nOne row for each leader epoch; holes inside a range are possible.\n\n" + exitCodes,
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if *deleted {
				return d.listDeletedTopics(cmd, asJSON)
			}
			type row struct {
				Topic     string `json:"topic"`
				Partition int32  `json:"partition"`
				diverged.Range
			}
			rows := []row{}
			unknownBatches := 0
			incomplete, err := d.scanDiverged(cmd, func(p *ledger.Partition, s *diverged.Partition) error {
				rs, err := s.Ranges(cmd.Context())
				for _, r := range rs {
					rows = append(rows, row{p.Topic, p.Partition, r})
				}
				unknownBatches += s.Unknown()
				return err
			})
			if err != nil {
				return err
			}
			if asJSON {
				result := map[string]any{"ranges": rows, "unknown_batches": unknownBatches}
				if len(incomplete) > 0 {
					result["unjudged"] = incomplete
				}
				return errors.Join(printJSON(cmd.OutOrStdout(), result), incompleteScanError(incomplete))
			}
			if len(rows) == 0 && len(incomplete) > 0 {
				return incompleteScanError(incomplete)
			}
			if len(rows) == 0 && unknownBatches == 0 {
				a := newOutput(cmd, "Lockstep hides no diverged records.")
				if s := invocationOf(cmd.Context()); s.twoLedgers {
					a.printf("That holds for cluster %s. %s looks at the other.",
						s.direction.To, d.suggest("diverged list").With("--cluster", s.direction.From))
				}
				return a.flush()
			}
			header := table.Row{"topic", "partition", "first offset", "last offset", "epoch", "records", "origin", "earliest", "latest"}
			var trs []table.Row
			var records int64
			for _, r := range rows {
				records += r.Records
				origin := string(r.Origin)
				if r.Origin == diverged.Direct {
					origin = "past the proxy"
				}
				trs = append(trs, table.Row{
					r.Topic, r.Partition, r.First, r.Last, r.Epoch, r.Records, origin, timestamp(r.MinTime), timestamp(r.MaxTime),
				})
			}
			a := newOutput(cmd, "Lockstep hides %s from clients.", plural.Of(records, "diverged record"))
			short := []int{0, 1, 2, 3, 5, 6}
			if !a.wide {
				header = columns(header, short)
				trs = columnsOf(trs, short)
			}
			a.table(header, trs)
			if unknownBatches > 0 {
				a.entry(iconWarning, fmt.Sprintf("Clients never saw the offsets of some batches (%d). "+
					"Rows that were written past the proxy show the brokers' offsets", unknownBatches))
			}
			a.printf("To save them, run %s.", d.suggest("diverged export").With("--output", "diverged.jsonl"))
			return errors.Join(a.flush(), incompleteScanError(incomplete))
		},
	}
	d.register(cmd)
	deleted = deletedFlag(cmd)
	jsonFlag(cmd, &asJSON)
	wideFlag(cmd)
	return cmd
}

func divergedExportCommand() *cobra.Command {
	var d partitionFlags
	cmd := &cobra.Command{
		Use:   "export",
		Short: "Export the hidden diverged records as JSON lines",
		Long: divergedLong + `

One JSON object for each record: topic, partition, offset and leader epoch as they were shown, timestamp in milliseconds,
key, value and headers [{key, value}] in base64 (null where they are null), and origin: mirrored from the source, native
if a client wrote it here, direct, or deleted. If the log names the record's producer, there is also producer {id, epoch, sequence}, in a
transaction with commit, the offset of its marker. The import needs that to recognise retries and transactions.

` + exitCodes,
	}
	deleted := deletedFlag(cmd)
	return d.setUpExport(cmd, func(ctx context.Context, to *json.Encoder) error {
		if *deleted {
			return d.exportDeletedTopics(ctx, to)
		}
		incomplete, err := d.scanDiverged(cmd, func(p *ledger.Partition, s *diverged.Partition) error {
			return s.Each(ctx, func(r diverged.Record) error {
				return to.Encode(diverged.Line{Topic: p.Topic, Partition: p.Partition, Record: r})
			})
		})
		return errors.Join(err, incompleteScanError(incomplete))
	})
}
