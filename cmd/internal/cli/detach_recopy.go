package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/detach"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

const recopyLong = `Delete the copies of topics on the destination, so that Lockstep mirrors them again. With same_offsets, this brings
back the source's offsets at the brokers, and gives new room to a topic with holes. Until a new copy has caught up, a
failover would lose records of its topic.

A topic must be MIRRORING, and its source must answer. The command reads the copy, and leaves it alone if it has
records or groups' offsets that the source lacks.

Exit codes: 0 done or ready, 1 failed or not ready, 2 wrong usage.`

// recopyFlags holds the flags of `lockstep recopy`, which deletes the destination's copies of topics so that Lockstep mirrors them again
// from the beginning.
type recopyFlags struct {
	partitionFlags
	options         detach.RecopyOptions
	shifted, asJSON bool
}

func recopyCommand() *cobra.Command {
	var d recopyFlags
	cmd := &cobra.Command{
		Use: "recopy", Short: "Mirror topics again from scratch, to get the source's offsets back", Long: recopyLong, Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !d.shifted && !d.hasSelection() {
				return &usageError{errors.New("name the topics with --shifted, --topic, --regex or --all")}
			}
			conf, dest, err := d.load(cmd.Context())
			if err != nil {
				return err
			}
			return detach.With(cmd.Context(), detach.Options{Destination: dest}, func(ctx context.Context, s *detach.Session) error {
				return d.run(ctx, cmd, s, conf)
			})
		},
	}
	configFlag(cmd, &d.config)
	d.sel.register(cmd, true)
	jsonFlag(cmd, &d.asJSON)
	wideFlag(cmd)
	f := cmd.Flags()
	f.BoolVar(&d.shifted, "shifted", false, "only topics that have lost the source's offsets at the brokers")
	f.BoolVar(&d.options.Check, "check", false, "change nothing: name the topics, and say what is in the way")
	f.BoolVar(&d.options.DiscardLocal, "discard-local", false,
		"delete a copy even if it has older or hidden records, or groups' offsets, that the source lacks")
	cmd.MarkFlagsMutuallyExclusive("topic", "regex", "all")
	return cmd
}

func (d *recopyFlags) run(ctx context.Context, cmd *cobra.Command, s *detach.Session, conf *config.Config) error {
	parts, err := d.filter(s.Partitions())
	if err != nil {
		return err
	}
	if len(parts) == 0 {
		return problem.Errorf("the selection matches no partition: %s shows those that are mirrored", problem.Run("describe"))
	}
	parts = slices.DeleteFunc(parts, func(p *ledger.Partition) bool { return d.shifted && !s.Shifted(p) })
	var topics []string
	for _, p := range parts {
		topics = append(topics, p.Topic)
	}
	d.options.Source = func(mirror string) (*kgo.Client, error) {
		m := conf.MirrorNamed(mirror)
		if m == nil {
			return nil, fmt.Errorf("the configuration lacks mirror %s, so its source can't be asked", mirror)
		}
		opts, err := sourceOptions(ctx, conf, m)
		if err != nil {
			return nil, err
		}
		return kgo.NewClient(opts...)
	}
	results, err := s.Recopy(ctx, d.options, slices.Compact(topics)...)
	if err != nil {
		return err
	}
	ready := !slices.ContainsFunc(results, func(r *detach.Recopy) bool { return len(r.Obstacles) > 0 })
	if err := d.print(cmd, results, ready); err != nil || ready {
		return err
	}
	return &reportedError{exitFailed}
}

func (d *recopyFlags) print(cmd *cobra.Command, results []*detach.Recopy, ready bool) error {
	if d.asJSON {
		return printJSON(cmd.OutOrStdout(), map[string]any{"ready": ready, "topics": results})
	}
	var done, blocked []string
	var obstacles remarkList
	for _, r := range results {
		if len(r.Obstacles) == 0 {
			done = append(done, r.Topic)
		} else {
			blocked = append(blocked, r.Topic)
		}
		for _, text := range r.Obstacles {
			obstacles.add(r.Topic, text)
		}
	}
	var a *textOutput
	switch {
	case len(results) == 0:
		a = newOutput(cmd, "Nothing to copy again: no topic's offsets have shifted.")
	case d.options.Check && ready:
		a = newOutput(cmd, "Ready to copy %s again: %s.", plural.Of(len(done), "topic"), listSome(done))
	case d.options.Check || len(done) == 0:
		a = newOutput(cmd, "Not ready to copy %s again. Nothing was changed.", listSome(blocked))
	case ready:
		a = newOutput(cmd, "Lockstep copies %s again.", listSome(done))
	default:
		a = newOutput(cmd, "Lockstep copies %s again, but not %s.", listSome(done), listSome(blocked))
	}
	for _, r := range results {
		a.commands.Add(r.Commands...)
	}
	a.listRemarks(iconBad, obstacles)
	if len(done) > 0 && !d.options.Check {
		a.printf("A failover would lose records until the copy has caught up. This shows how far it is:")
		a.command(problem.Run("status"))
	}
	return a.flush()
}
