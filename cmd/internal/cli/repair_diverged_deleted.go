package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/repair/diverged"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
)

const deletedLong = `With --deleted, the command reads the deleted topics that topics.undo_for keeps instead, on both clusters. Without that flag, it
leaves them out.`

func deletedFlag(cmd *cobra.Command) *bool {
	return cmd.Flags().Bool("deleted", false, "the records of deleted topics, which topics.undo_for keeps")
}

// deletedTopic is a deleted topic with the cluster that keeps its records.
type deletedTopic struct {
	diverged.DeletedTopic
	Cluster string `json:"cluster"`
}

// withDeletedTopics calls f with the selected deleted topics, sorted. Their records are on the cluster that was the standby when the topic
// was deleted. The clients may have moved since, so both clusters are searched unless --cluster names one.
func (d *partitionFlags) withDeletedTopics(ctx context.Context, f func([]deletedTopic) error) error {
	conf, err := d.loadFile()
	if err != nil {
		return err
	}
	clusters := []int{int(sites.Second)}
	switch name := invocationOf(ctx).cluster; {
	case name != "":
		clusters[0], err = conf.ClusterIndex(name)
		if err != nil {
			return &usageError{fmt.Errorf("--cluster: %w", err)}
		}
	case conf.TwoWay():
		clusters = append(clusters, int(sites.First))
	}
	return d.addDeletedTopics(ctx, conf, clusters, nil, f)
}

// addDeletedTopics adds the deleted topics of each cluster to found, and calls f while all clusters are still connected.
func (d *partitionFlags) addDeletedTopics(
	ctx context.Context,
	conf *config.Config,
	clusters []int,
	found []deletedTopic,
	f func([]deletedTopic) error,
) error {
	if len(clusters) == 0 {
		slices.SortFunc(found, func(a, b deletedTopic) int { return a.Compare(b.DeletedTopic) })
		return f(found)
	}
	name := conf.ClusterNames()[clusters[0]]
	opts, _, err := brokerlogin.Destination(network.Of(ctx), conf.MirroringInto(clusters[0]).Destination)
	if err != nil {
		return err
	}
	cl, err := kgo.NewClient(opts...)
	if err != nil {
		return fmt.Errorf("client for cluster %s: %w", name, err)
	}
	defer cl.Close()
	reached := false
	err = withView(ctx, opts, func(v *ledger.View) error {
		reached = true
		for _, t := range diverged.DeletedTopics(cl, v) {
			ofMirror := d.sel.Mirror == "" || d.sel.Mirror == t.Mirror
			if ofMirror && d.selectsTopic(t.Topic) {
				found = append(found, deletedTopic{t, name})
			}
		}
		return d.addDeletedTopics(ctx, conf, clusters[1:], found, f)
	})
	if err != nil && !reached && conf.TwoWay() {
		return fmt.Errorf("cluster %s: %w\nTo search only the other one, add --cluster %s", name, err, conf.ClusterNames()[1-clusters[0]])
	}
	return err
}

// listDeletedTopics prints the result of `lockstep diverged list --deleted`.
func (d *partitionFlags) listDeletedTopics(cmd *cobra.Command, asJSON bool) error {
	return d.withDeletedTopics(cmd.Context(), func(found []deletedTopic) error {
		if asJSON {
			return printJSON(cmd.OutOrStdout(), map[string]any{"deleted": append([]deletedTopic{}, found...)})
		}
		if len(found) == 0 {
			return newOutput(cmd, "Lockstep keeps the records of no deleted topic.").flush()
		}
		header := table.Row{"topic", "partitions", "deleted", "kept until", "cluster", "archive"}
		var rows []table.Row
		for _, t := range found {
			rows = append(rows, table.Row{
				t.Topic, t.Partitions, timestamp(t.DeletedAt.UnixMilli()), timestamp(t.Until.UnixMilli()), t.Cluster, t.Archive,
			})
		}
		a := newOutput(cmd, "Lockstep keeps the records of %s.", plural.Of(len(found), "deleted topic"))
		if !a.wide {
			short := []int{0, 1, 2, 3}
			header = columns(header, short)
			rows = columnsOf(rows, short)
		}
		a.table(header, rows)
		a.printf("To save those of one topic, run %s.",
			problem.Run("diverged export --deleted --topic", found[0].Topic, "--output", "deleted.jsonl"))
		return a.flush()
	})
}

// exportDeletedTopics writes the lines of `lockstep diverged export --deleted`.
func (d *partitionFlags) exportDeletedTopics(ctx context.Context, to *json.Encoder) error {
	return d.withDeletedTopics(ctx, func(found []deletedTopic) error {
		for _, name := range d.sel.Topics {
			if !slices.ContainsFunc(found, func(t deletedTopic) bool { return t.Topic == name }) {
				return problem.Errorf("Lockstep keeps no records of a deleted topic %s: %s shows which it keeps",
					problem.Quote(name), problem.Run("diverged list --deleted"))
			}
		}
		for _, t := range found {
			for partition := range t.Partitions {
				if !d.selectsPartition(partition) {
					continue
				}
				err := t.Each(ctx, partition, func(r diverged.Record) error {
					return to.Encode(diverged.Line{Topic: t.Topic, Partition: partition, Record: r})
				})
				if err != nil {
					return err
				}
			}
		}
		return nil
	})
}
