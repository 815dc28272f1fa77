package app

import (
	"context"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// newControl returns the service that the admin API calls.
func newControl(c *config.Config, h *clusterPart) *control.Service {
	m := h.mirrors.manager // m is a function, because a reload replaces the manager.
	o := control.Options{
		View:              h.view,
		Writer:            h.writer,
		ID:                h.id,
		RunsMirrors:       true,
		UncleanElections:  h.uncleanElections,
		MaxBytesPerSecond: h.settings.maxBytesPerSecond,
		HighWatermarks:    h.highWatermarks,
		PartitionCount:    h.partitionCount,
		UnmirroredTopics:  h.unmirroredTopics,
		ACLs:              h.aclDiff,
		Groups:            h.groupOffsets,
		Warnings:          h.warnings,
		SourceUnreachable: func(name string) (time.Time, string) { return m().SourceAway(name) },
		Unselected:        func(r *ledger.PartitionState) bool { return m().Unselected(r) },
		SourceEnd:         func(r *ledger.PartitionState) (end int64, current, responsible bool) { return m().SourceEnd(r) },
		SharedOffsets: func(ctx context.Context, states []*ledger.PartitionState) ([]int64, error) {
			return m().Shared(ctx, states)
		},
		GroupHooks: control.GroupHooks{SyncDisabled: func(name string) bool { return m().LeavesGroups(name) }},
	}
	o.Mirrors = declaredMirrors(c)
	if c.TwoWay() {
		o.FailedOverTopics = h.failedOverTopics
		o.FailoverOffset = h.failoverOffset
		o.FailoverMirror = h.failoverMirror
	}
	return control.New(o)
}

func declaredMirrors(c *config.Config) (out []control.Mirror) {
	for _, m := range c.MirrorsAndWaves() {
		out = append(out, control.Mirror{
			Name:        m.Name,
			Parent:      m.MirrorName(),
			Source:      strings.Join(m.Source.Bootstrap, ","),
			Fingerprint: m.Fingerprint(),
		})
	}
	return out
}

// unmirroredTopics lists the topics that are not being mirrored, as far as this instance knows. The list's length is limited, and omitted
// counts the topics that it leaves out.
func (h *clusterPart) unmirroredTopics() (rows []control.UnmirroredTopic, omitted int) {
	all, omitted := h.mirrors.manager().Topics()
	for _, t := range all {
		rows = append(rows, control.UnmirroredTopic(t))
	}
	return rows, omitted
}

// aclDiff returns the changes that a sync of a mirror's ACLs would make now.
func (h *clusterPart) aclDiff(ctx context.Context, name string) (*control.ACLDiff, error) {
	d, err := h.mirrors.manager().ACLDiff(ctx, name)
	if err != nil {
		return nil, err
	}
	return &control.ACLDiff{
		Mirror:        d.Mirror,
		Enabled:       d.Enabled,
		DryRun:        d.DryRun,
		Add:           aclStrings(d.Create),
		Remove:        aclStrings(d.Remove),
		HeldBack:      aclStrings(d.Held),
		SourceError:   d.SourceError,
		InSync:        d.InStep,
		NotUnderstood: d.NotUnderstood,
		NotCopied:     aclStrings(d.Unnamed),
		Problems:      d.Problems,
		Gains:         aclStrings(d.Gains),
	}, nil
}

func aclStrings(rules []ledger.ACL) []string {
	out := make([]string, len(rules))
	for i := range rules {
		out[i] = rules[i].String()
	}
	return out
}

// highWatermarks returns the high watermarks of destination topics. It omits partitions whose leader doesn't respond in time.
func (h *clusterPart) highWatermarks(ctx context.Context, topics []string) map[string]map[int32]int64 {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	listed, err := ask.Offsets(ctx, h.client, logread.HighWatermark, topics...)
	if err != nil {
		h.log.Debug("ends of topics not listed", "err", err)
	}
	out := map[string]map[int32]int64{}
	for k, end := range listed.Known() {
		if out[k.Topic] == nil {
			out[k.Topic] = map[int32]int64{}
		}
		out[k.Topic][k.Partition] = end
	}
	return out
}

// partitionCount returns the number of partitions of a destination topic, or 0 if the topic doesn't exist.
func (h *clusterPart) partitionCount(ctx context.Context, topic string) (int32, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	t, err := ask.Topic(ctx, h.client, topic)
	if ask.Absent(err) {
		return 0, nil
	}
	return int32(len(t.Partitions)), err
}

// warnings returns the warnings that `lockstep status` and `lockstep describe` show.
func (h *clusterPart) warnings() (out []problem.Problem) {
	for _, w := range h.mirrors.manager().Warnings() {
		p := problem.Problem{Mirror: w.Mirror, Kind: w.Kind, Cause: w.Text}
		if w.Topic != "" {
			p.Where = []string{w.Topic}
		}
		out = append(out, p)
	}
	// The process remembers the latest replacement of any destination cluster or ledger. These warnings are for one cluster only, so the
	// replacement is ignored if it happened at the other cluster.
	if e := h.process.replaced; e != nil && e.clusterName == h.name {
		// For a limited time, the operator is warned that a different cluster is now at the destination's address. There is no warning if
		// only the ledger is new, because the cluster is then still the same.
		if !e.onlyLedger && time.Since(e.at) <= replacedWarningLife {
			out = append(out, problem.Problem{Kind: "destination_replaced", Title: "destination replaced", Cause: e.Error()})
		}
	}
	return out
}

// groupOffsets returns the consumer groups' offsets that this instance knows, filtered by keep.
func (h *clusterPart) groupOffsets(keep func(mirror, group, topic string) bool) []control.Group {
	rows := h.mirrors.manager().Groups(keep)
	out := make([]control.Group, len(rows))
	for i, r := range rows {
		out[i] = control.Group{
			Mirror: r.Mirror, Group: r.Group, Topic: r.Topic, Partition: r.Partition,
			SourceOffset: r.SourceOffset, DestinationOffset: r.DestinationOffset, Epoch: r.DestinationEpoch, Lag: r.Lag,
			State: r.Reason.String(), Error: r.Error, Since: r.Since, Synced: r.Synced,
		}
	}
	return out
}
