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
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// incompleteScan identifies a partition in which `lockstep diverged` may not have found all diverged records, and gives the cause. The
// command reports such partitions to the operator.
type incompleteScan struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Cause     string `json:"cause"`
}

// incompleteScanError returns an error that lists the incompletely scanned partitions, grouped by cause. It returns nil if there are no
// such partitions.
func incompleteScanError(all []incompleteScan) error {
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
	for _, cause := range causes[:min(len(causes), maxEntries)] {
		lines = append(lines, fmt.Sprintf("%s can't be judged: %s", problem.ListCounted("partition", names[cause], 3), cause))
	}
	return problem.Errorf("%s\nRun this command again when %s names no problem with them", strings.Join(lines, "\n"), problem.Run("status"))
}

// scanDiverged calls f for each selected partition in order, with a reader of the partition's diverged records. It returns the partitions
// in which the scan may have missed diverged records.
func (d *partitionFlags) scanDiverged(
	cmd *cobra.Command,
	f func(p *ledger.Partition, s *diverged.Partition) error,
) (incomplete []incompleteScan, _ error) {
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
		otherLedger := invocationOf(ctx).otherLedger
		if d.needsFailback(v, otherLedger) {
			advice := problem.Say("%s Run %s first, and then this command again: only the failback hides the records that the source lacks.",
				iconWarning, (&partitionFlags{sel: d.sel}).suggest("failback"))
			fmt.Fprintln(cmd.ErrOrStderr(), withFlags(cmd, advice))
		}
		unregistered, err := d.unregisteredPartitions(ctx, cl, conf, v, otherLedger)
		if err != nil {
			return err
		}
		diverged.AwaitTruncations(ctx, v, append(d.pendingTruncations(v), unregistered...))
		for _, k := range unregistered {
			if v.Partition(k.Topic, k.Partition) == nil {
				incomplete = append(incomplete, incompleteScan{k.Topic, k.Partition, diverged.ErrNotCompared.Error()})
			}
		}
		all, err := d.filter(v.All())
		if err != nil {
			return errors.Join(incompleteScanError(incomplete), err)
		}
		for _, p := range all {
			if deletenote.IsHidden(v, p.Topic) {
				continue // An import of these records would bring a deleted topic's data back.
			}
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
				incomplete = append(incomplete, incompleteScan{p.Topic, p.Partition, why.Error()})
			}
		}
		return nil
	})
	return incomplete, err
}

// selects reports whether the flags select partition p, which may come from either cluster's ledger.
func (d *partitionFlags) selects(p *ledger.Partition) bool {
	if p.Record == nil {
		// The ledger has no readable state of the partition, so its mirror is not known.
		return false
	}
	if !d.selectsTopic(p.Topic) || !d.selectsPartition(p.Partition) {
		return false
	}
	// Without --mirror, the partitions of all mirrors are selected.
	return d.sel.Mirror == "" || d.sel.Mirror == p.Record.Mirror
}

// pendingTruncations returns the selected partitions that Lockstep is about to truncate.
func (d *partitionFlags) pendingTruncations(v *ledger.View) (keys []partkey.Key) {
	for _, p := range v.All() {
		if d.selects(p) && diverged.AwaitsTruncation(v, p) {
			keys = append(keys, partkey.Of(p.Topic, p.Partition))
		}
	}
	return keys
}

// unregisteredPartitions returns the selected partitions that exist on this cluster, but so far have an entry only in the other cluster's
// ledger. This happens just after a planned switch to the other cluster, until the mirror in the reverse direction adds them to this
// cluster's ledger. otherLedger may be nil.
func (d *partitionFlags) unregisteredPartitions(
	ctx context.Context,
	cl *kgo.Client,
	conf *config.Config,
	thisLedger, otherLedger *ledger.View,
) ([]partkey.Key, error) {
	if otherLedger == nil {
		return nil, nil
	}
	filter, err := mirror.NewTopicFilter(conf.Mirrors[0].Topics.Include, conf.Mirrors[0].Topics.Exclude)
	if err != nil {
		return nil, err
	}
	var keys []partkey.Key
	for _, p := range otherLedger.All() {
		switch {
		case !d.selects(p), !filter.Match(p.Topic), thisLedger.Partition(p.Topic, p.Partition) != nil:
		case !otherLedger.Role(p).HasClients(): // No switch has moved the partition's clients to the other cluster.
		case thisLedger.ClientLocation(p.Record.Mirror).Unfenced:
			// The clients left without a planned switch, so the partition waits until an operator runs a failback.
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

// needsFailback reports whether the clients of a selected partition have failed over to the other cluster, and no failback has followed. A
// scan for diverged records finds only those that a failback has hidden, so it would miss this partition's. otherLedger may be nil.
func (d *partitionFlags) needsFailback(thisLedger, otherLedger *ledger.View) bool {
	awaitsFailback := func(p *ledger.Partition) bool { return d.selects(p) && thisLedger.Role(p).AwaitsFailback() }
	// unregistered takes a partition from the other cluster's ledger, and reports whether all of these are true:
	//   - The flags select the partition, and a switch has failed it over (p.Mark() is not 0).
	//   - This cluster's ledger has no entry for the partition.
	//   - The clients have left this cluster without waiting for the last records to be copied (Unfenced).
	unregistered := func(p *ledger.Partition) bool {
		if !d.selects(p) || p.Mark() == 0 || thisLedger.Partition(p.Topic, p.Partition) != nil {
			return false
		}
		clients := thisLedger.ClientLocation(p.Record.Mirror)
		return clients.Unfenced && !clients.OnThisCluster
	}
	if slices.ContainsFunc(thisLedger.All(), awaitsFailback) {
		// The partition may have records that the other cluster lacks, so it stays STOPPED until an operator runs a failback.
		return true
	}
	// If Lockstep has never mirrored into a partition on this cluster, only the other cluster's ledger has an entry for the partition.
	return otherLedger != nil && slices.ContainsFunc(otherLedger.All(), unregistered)
}
