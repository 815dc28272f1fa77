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

// uncleanRule turns the following of unclean elections on or off for some topics. The last matching rule wins.
type uncleanRule struct {
	topics *regexp.Regexp // nil: all
	on     bool
}

// SetUnclean sets whether a mirror follows unclean leader elections on its source, for the topics that match an
// expression, or for all if it is empty. A setting made by a verb takes precedence.
func (m *Manager) SetUnclean(mirror, topics string, on bool) error {
	s := m.source(mirror)
	if s == nil {
		return fmt.Errorf("no mirror %q", mirror)
	}
	return s.setUnclean(topics, on)
}

func (s *source) setUnclean(topics string, on bool) error {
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

// unclean reports whether unclean leader elections of the source are followed for
// a topic.
func (s *source) unclean(topic string) bool {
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

// clusters returns the ids of destination and source, "" while not known.
func (s *source) clusters() (self, source string) { return s.m.self(), s.cluster() }

func (m *Manager) self() string {
	if id := m.cluster.Load(); id != nil {
		return *id
	}
	return ""
}

// learnCluster asks for the destination's cluster id until it is known.
func (m *Manager) learnCluster(ctx context.Context) error {
	for ctx.Err() == nil {
		meta, err := brokers(ctx, m.client)
		if err == nil && meta.Cluster != "" {
			m.cluster.Store(&meta.Cluster)
			close(m.learned)
			return nil
		}
		if err != nil && ctx.Err() == nil {
			m.log.Warn("the destination can't be asked for its cluster id", "err", err, "cause", fault.Code(err))
		}
		backoff.Sleep(ctx, time.Second)
	}
	return nil
}

// Status is what describe says about a partition.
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
	Left    *ledger.Left // what the newest stop left behind
}

// PartitionStatus is what one instance knows of a partition that runs there.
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
