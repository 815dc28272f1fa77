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
)

// newControl returns the service that the admin API calls.
func newControl(c *config.Config, h *half) *control.Service {
	m := h.mirrors.manager // a reload replaces it
	o := control.Options{
		View:              h.view,
		Writer:            h.writer,
		ID:                h.id,
		RunsMirrors:       true,
		UncleanElections:  h.uncleanElections,
		MaxBytesPerSecond: h.switches.maxBytesPerSecond,
		Ends:              h.ends,
		PartitionCount:    h.partitionCount,
		Topics:            h.topics,
		ACLs:              h.acls,
		Groups:            h.groups,
		Warnings:          h.warnings,
		SourceAway:        func(name string) (time.Time, string) { return m().SourceAway(name) },
		Unselected:        func(r *ledger.PartitionState) bool { return m().Unselected(r) },
		SourceEnd:         func(r *ledger.PartitionState) (end int64, current, here bool) { return m().SourceEnd(r) },
		Shared: func(ctx context.Context, recs []*ledger.PartitionState) ([]int64, error) {
			return m().Shared(ctx, recs)
		},
		GroupHooks: control.GroupHooks{Off: func(name string) bool { return m().LeavesGroups(name) }},
	}
	o.Mirrors = declared(c)
	if c.TwoWay() {
		o.Left = h.left
		o.LeftAt = h.leftAt
		o.LeftWith = h.leftWith
	}
	return control.New(o)
}

func declared(c *config.Config) (out []control.Mirror) {
	for _, m := range c.MirrorsAndWaves() {
		out = append(out, control.Mirror{
			Name:        m.Name,
			Whole:       m.MirrorName(),
			Source:      strings.Join(m.Source.Bootstrap, ","),
			Fingerprint: m.Fingerprint(),
		})
	}
	return out
}

// topics returns the topics that this instance knows not to be mirrored.
func (h *half) topics() (rows []control.Topic, left int) {
	all, left := h.mirrors.manager().Topics()
	for _, t := range all {
		rows = append(rows, control.Topic(t))
	}
	return rows, left
}

// acls returns the changes that a sync of a mirror's ACLs would make now.
func (h *half) acls(ctx context.Context, name string) (*control.ACLs, error) {
	d, err := h.mirrors.manager().ACLDiff(ctx, name)
	if err != nil {
		return nil, err
	}
	return &control.ACLs{
		Mirror: d.Mirror, Enabled: d.Enabled, DryRun: d.DryRun, Add: texts(d.Create), Remove: texts(d.Remove), HeldBack: texts(d.Held),
		SourceError: d.SourceError, InStep: d.InStep, NotUnderstood: d.NotUnderstood, NotCopied: texts(d.Unnamed), Problems: d.Problems,
		Gains: texts(d.Gains),
	}, nil
}

func texts(rules []ledger.ACL) []string {
	out := make([]string, len(rules))
	for i := range rules {
		out[i] = rules[i].String()
	}
	return out
}

// ends returns the high watermarks of destination topics. It omits partitions that don't answer in time.
func (h *half) ends(ctx context.Context, topics []string) map[string]map[int32]int64 {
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

// partitionCount is how many partitions a destination topic has, 0 when there
// is no such topic.
func (h *half) partitionCount(ctx context.Context, topic string) (int32, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	t, err := ask.Topic(ctx, h.client, topic)
	if ask.Absent(err) {
		return 0, nil
	}
	return int32(len(t.Partitions)), err
}

// warnings returns the warnings for status and describe.
func (h *half) warnings() []control.Warning {
	out := []control.Warning{}
	for _, w := range h.mirrors.manager().Warnings() {
		out = append(out, control.Warning(w))
	}
	// process.replaced is set once a destination has turned into another cluster, or has got a new ledger. h serves one
	// destination, and warns only about its own.
	if e := h.process.replaced; e != nil && e.of == h.name {
		// For a while, the operator is told that another cluster is at the destination's address. That would be untrue if only
		// the ledger is new.
		if !e.onlyLedger && time.Since(e.at) <= replacedWarning {
			out = append(out, control.Warning{Kind: "destination_replaced", Text: e.Error()})
		}
	}
	return out
}

// groups are what this instance knows of group offsets.
func (h *half) groups(keep func(mirror, group, topic string) bool) []control.Group {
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
