package app

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/operate/control"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// newControl returns the service that the admin API calls.
func newControl(c *config.Config, h *half) *control.Service {
	o := control.Options{View: h.view, Writer: h.writer, ID: h.id, UncleanElections: h.uncleanElections, MaxBytesPerSecond: h.switches.maxBytesPerSecond, Ends: h.ends, PartitionCount: h.partitionCount, Topics: h.topics, ACLs: h.acls, Groups: h.groups, SourceAway: h.sourceAway, Unselected: h.unselected}
	if o.Mirrors = declared(c); c.Paired() {
		o.Left, o.LeftAt, o.LeftWith = h.left, h.leftAt, h.leftWith
	}
	return control.New(h.withReplacement(h.withMirrors(o)))
}

func declared(c *config.Config) (out []control.Mirror) {
	for _, m := range c.MirrorsAndWaves() {
		out = append(out, control.Mirror{Name: m.Name, Whole: m.Whole(), Source: strings.Join(m.Source.Bootstrap, ","), Fingerprint: m.Fingerprint()})
	}
	return out
}

// topics returns the topics that this instance knows not to be mirrored.
func (h *half) topics() (rows []control.Topic, left int) {
	m := h.mirrors.manager()
	if m == nil {
		return nil, 0
	}
	all, left := m.Topics()
	for _, t := range all {
		rows = append(rows, control.Topic(t))
	}
	return rows, left
}

// sourceAway returns when and why a mirror's source stopped answering.
func (h *half) sourceAway(name string) (since time.Time, why string) {
	if m := h.mirrors.manager(); m != nil {
		since, why = m.SourceAway(name)
	}
	return since, why
}

// unselected reports whether a partition's topic is no longer selected.
func (h *half) unselected(r *ledger.Record) bool {
	m := h.mirrors.manager()
	return m != nil && m.Unselected(r)
}

// acls returns the changes that a sync of a mirror's ACLs would make now.
func (h *half) acls(ctx context.Context, name string) (*control.ACLs, error) {
	m := h.mirrors.manager()
	if m == nil {
		return nil, mirror.ErrNoMirror
	}
	d, err := m.ACLDiff(ctx, name)
	if err != nil {
		return nil, err
	}
	return &control.ACLs{
		Mirror: d.Mirror, Enabled: d.Enabled, DryRun: d.DryRun, Add: texts(d.Create), Remove: texts(d.Remove), HeldBack: texts(d.Held),
		SourceError: d.SourceError, InStep: d.InStep, NotUnderstood: d.NotUnderstood,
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

// withMirrors adds the hooks through which the control service queries the running mirrors.
func (h *half) withMirrors(o control.Options) control.Options {
	o.RunsMirrors = true
	o.Warnings = h.warnings
	o.SourceEnd = h.sourceEnd
	o.Shared = h.shared
	o.GroupHooks = h.groupHooks()
	return o
}

func (h *half) sourceEnd(r *ledger.Record) (end int64, current, here bool) {
	if m := h.mirrors.manager(); m != nil {
		return m.SourceEnd(r)
	}
	return -1, false, false
}

func (h *half) shared(ctx context.Context, recs []*ledger.Record) ([]int64, error) {
	if m := h.mirrors.manager(); m != nil {
		return m.Shared(ctx, recs)
	}
	return nil, errors.New("this instance runs no mirror")
}

// warnings returns the warnings for status and describe.
func (h *half) warnings() []control.Warning {
	out := []control.Warning{}
	if m := h.mirrors.manager(); m != nil {
		for _, w := range m.Warnings() {
			out = append(out, control.Warning(w))
		}
	}
	return out
}
