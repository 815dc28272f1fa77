package mirror

import (
	"context"
	"fmt"
	"regexp"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
)

// uncleanRule sets, for the topics that match an expression, whether a mirror truncates its copy when the source loses records in an
// unclean leader election. The last matching rule wins.
type uncleanRule struct {
	topics *regexp.Regexp // nil matches all topics
	on     bool
}

// SetUnclean sets whether a mirror truncates its copy when the source loses records in an unclean leader election. The setting applies to
// the topics that match the expression topics, or to all topics if the expression is empty. A setting made by an operator's command takes
// precedence.
func (m *Manager) SetUnclean(mirror, topics string, on bool) error {
	s := m.mirrorByName(mirror)
	if s == nil {
		return fmt.Errorf("no mirror %q", mirror)
	}
	return s.setUnclean(topics, on)
}

func (s *runningMirror) setUnclean(topics string, on bool) error {
	r := uncleanRule{on: on}
	if topics != "" {
		re, err := regexp.Compile(`\A(?:` + topics + `)\z`)
		if err != nil {
			return fmt.Errorf("topic expression %q: %w", topics, err)
		}
		r.topics = re
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.topics == nil {
		s.rules = nil
	}
	s.rules = append(s.rules, r)
	return nil
}

// followsUnclean reports whether a topic's copy is truncated when the source loses records in an unclean leader election.
func (s *runningMirror) followsUnclean(topic string) bool {
	if f := s.m.opts.Unclean; f != nil {
		return f(s.o.Name, topic)
	}
	s.mu.Lock()
	on := false
	for _, r := range s.rules {
		if r.topics == nil || r.topics.MatchString(topic) {
			on = r.on
		}
	}
	s.mu.Unlock()
	return s.m.opts.View.MirrorSettings(s.o.Name).SupportsUnclean(topic, on)
}

// clusterIDs returns the cluster ids of the destination and the source. Each is "" while it is not known.
func (s *runningMirror) clusterIDs() (self, source string) { return s.m.clusterID(), s.sourceID() }

// clusterID returns the destination's cluster id, or "" while it is not known.
func (m *Manager) clusterID() string {
	if id := m.cluster.Load(); id != nil {
		return *id
	}
	return ""
}

// fetchClusterID requests the destination's cluster id, and retries until it succeeds.
func (m *Manager) fetchClusterID(ctx context.Context) error {
	for ctx.Err() == nil {
		meta, err := fetchBrokers(ctx, m.client)
		if err == nil && meta.Cluster != "" {
			m.cluster.Store(&meta.Cluster)
			close(m.clusterKnown)
			return nil
		}
		if err != nil && ctx.Err() == nil {
			m.log.Warn("the destination can't be asked for its cluster id", "err", err, "cause", fault.Code(err))
		}
		backoff.Sleep(ctx, time.Second)
	}
	return nil
}

// Status is a snapshot of a mirrored partition's state, offsets and last error, as `lockstep describe` shows them.
type Status struct {
	State       ledger.State
	Failed      bool
	Error       string // the most recent error; empty after a success
	Position    int64  // first source offset not yet mirrored
	VirtualEnd  int64
	SourceStart int64 // -1: not known
	SourceEnd   int64 // last stable offset; -1: not known
	SourceEpoch int32
	DestEpoch   int32
	LastFetch   time.Time
	LastAppend  time.Time
	// Waiting lists the instances or conditions that LOG_ALIGNMENT, ULE_RECOVERY or STOPPING waits for.
	Waiting []string
	Left    *ledger.Left // how far the partition had been mirrored at its last failover
}

// PartitionStatus is the [Status] of a mirrored partition that runs on this instance, together with the partition's mirror, topic and
// number.
type PartitionStatus struct {
	Mirror    string
	Topic     string
	Partition int32
	Status
}

// Partitions returns the status of the partitions that run on this instance.
func (m *Manager) Partitions() []PartitionStatus {
	var out []PartitionStatus
	for _, e := range m.engines() {
		for _, p := range e.All() {
			k := p.Key()
			out = append(out, PartitionStatus{Mirror: e.Mirror, Topic: k.Topic, Partition: k.Partition, Status: Status(p.Status())})
		}
	}
	return out
}
