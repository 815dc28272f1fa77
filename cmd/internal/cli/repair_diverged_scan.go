package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/repair/diverged"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// unjudged is a partition that may have more diverged records than a scan has found.
type unjudged struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Cause     string `json:"cause"`
}

// unjudgedError names such partitions by their causes. It returns nil if there are none.
func unjudgedError(all []unjudged) error {
	var causes []string
	names := map[string][]string{}
	for _, u := range all {
		if names[u.Cause] == nil {
			causes = append(causes, u.Cause)
		}
		names[u.Cause] = append(names[u.Cause], partkey.Of(u.Topic, u.Partition).String())
	}
	if len(causes) == 0 {
		return nil
	}
	var lines []string
	for _, cause := range causes[:min(len(causes), mostEntries)] {
		lines = append(lines, fmt.Sprintf("%s can't be judged: %s", problem.ListCounted("partition", names[cause], 3), cause))
	}
	return problem.Errorf("%s\nRun this command again when %s names no problem with them", strings.Join(lines, "\n"), problem.Run("status"))
}

// each scans the selected partitions in order, and returns those that it could not judge.
func (d *partitionFlags) each(cmd *cobra.Command, f func(p *ledger.Partition, s *diverged.Partition) error) (open []unjudged, _ error) {
	ctx := cmd.Context()
	conf, opts, err := d.load(ctx)
	if err != nil {
		return nil, err
	}
	cl, err := kgo.NewClient(opts...)
	if err != nil {
		return nil, fmt.Errorf("client for the destination: %w", err)
	}
	defer cl.Close()
	r := diverged.NewReader(cl, func(ctx context.Context, name string) ([]kgo.Opt, error) {
		m := conf.MirrorNamed(name)
		if m == nil {
			return nil, errors.New("the configuration lacks the mirror")
		}
		return sourceOptions(ctx, conf, m)
	})
	defer r.Close()
	err = withView(ctx, opts, func(v *ledger.View) error {
		there := sittingOf(ctx).other
		if d.awaitFailback(v, there) {
			advice := problem.Say("%s Run %s first, and then this command again: only the failback cuts the records that the source lacks.",
				markWarning, (&partitionFlags{sel: d.sel}).suggest("failback"))
			fmt.Fprintln(cmd.ErrOrStderr(), withFlags(cmd, advice))
		}
		originals, err := d.originals(ctx, cl, conf, v, there)
		if err != nil {
			return err
		}
		diverged.AwaitTruncations(ctx, v, append(d.uncut(v), originals...))
		for _, k := range originals {
			if v.Partition(k.Topic, k.Partition) == nil {
				open = append(open, unjudged{k.Topic, k.Partition, diverged.ErrNotCompared.Error()})
			}
		}
		all, err := d.choose(v.All())
		if err != nil {
			return errors.Join(unjudgedError(open), err)
		}
		for _, p := range all {
			s, err := r.Scan(ctx, v, p)
			if err != nil {
				return err
			}
			err = f(p, s)
			if err != nil {
				return err
			}
			why := s.Incomplete()
			if why != nil {
				open = append(open, unjudged{p.Topic, p.Partition, why.Error()})
			}
		}
		return nil
	})
	return open, err
}

// selects reports whether the flags choose an entry of either cluster's ledger.
func (d *partitionFlags) selects(p *ledger.Partition) bool {
	if p.Record == nil {
		// The ledger has no readable state of the partition, so its mirror is not known.
		return false
	}
	if !d.takesTopic(p.Topic) || !d.takesPartition(p.Partition) {
		return false
	}
	// Without --mirror, the partitions of all mirrors are chosen.
	return d.sel.Mirror == "" || d.sel.Mirror == p.Record.Mirror
}

// uncut returns the selected partitions that are about to be cut.
func (d *partitionFlags) uncut(v *ledger.View) (keys []partkey.Key) {
	for _, p := range v.All() {
		if d.selects(p) && diverged.AwaitsTruncation(v, p) {
			keys = append(keys, partkey.Of(p.Topic, p.Partition))
		}
	}
	return keys
}

// originals returns the selected partitions that clients have left in a planned switch, and that the mirror back has yet to enter
// into the ledger here. Only the other cluster's ledger knows them. there may be nil.
func (d *partitionFlags) originals(
	ctx context.Context,
	cl *kgo.Client,
	conf *config.Config,
	here, there *ledger.View,
) ([]partkey.Key, error) {
	if there == nil {
		return nil, nil
	}
	filter, err := mirror.NewTopicFilter(conf.Mirrors[0].Topics.Include, conf.Mirrors[0].Topics.Exclude)
	if err != nil {
		return nil, err
	}
	var keys []partkey.Key
	for _, p := range there.All() {
		switch {
		case !d.selects(p), !filter.Match(p.Topic), here.Partition(p.Topic, p.Partition) != nil:
		case !there.Role(p).HasClients(): // the clients are still here
		case here.ClientLocation(p.Record.Mirror).Unfenced: // it waits for an operator's failback
		default:
			keys = append(keys, partkey.Of(p.Topic, p.Partition))
		}
	}
	if len(keys) == 0 {
		return nil, nil
	}
	topics, err := ask.All(ctx, cl)
	if err != nil {
		return nil, fmt.Errorf("the destination does not answer: %w", err)
	}
	return slices.DeleteFunc(keys, func(k partkey.Key) bool {
		_, exists := topics.Topic(k.Topic).Partitions[k.Partition]
		return !exists
	}), nil
}

// awaitFailback reports whether clients have left a selected partition in a failover, and no failback has followed. Its
// diverged records are then not cut yet, so a scan would miss them. here is this cluster's ledger. there is the other
// cluster's, and may be nil.
func (d *partitionFlags) awaitFailback(here, there *ledger.View) bool {
	kept := func(p *ledger.Partition) bool { return d.selects(p) && here.Role(p).AwaitsFailback() }
	// original takes an entry of the other ledger. It matches if a switch has failed that copy over (its Mark is not 0), and
	// this ledger has no entry. Unfenced says that the clients left without a planned switch's wait for the last records.
	original := func(p *ledger.Partition) bool {
		if !d.selects(p) || p.Mark() == 0 || here.Partition(p.Topic, p.Partition) != nil {
			return false
		}
		clients := here.ClientLocation(p.Record.Mirror)
		return clients.Unfenced && !clients.OnThisCluster
	}
	if slices.ContainsFunc(here.All(), kept) {
		// The partition may hold records that the other cluster lacks, so it stays STOPPED until an operator asks for a failback.
		return true
	}
	// A partition that has never been a copy on this cluster is found only in the other cluster's ledger.
	return there != nil && slices.ContainsFunc(there.All(), original)
}
