package groups

import (
	"maps"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
)

// A topic is quiet if a switch has found it idle and fully copied. Its partitions still run during the switch's last sync of the groups,
// which treats their offsets as any regular sync does. That is enough if both clusters have the same offsets afterwards. Any other
// outcome needs the final log end and the report of a failover.

// Unsynced returns the topics for which it would not be enough.
func (s *Sync) Unsynced() map[string]bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	topics := map[string]bool{}
	for _, g := range s.groups {
		for i := range g.entries {
			if e := &g.entries[i]; e.src.At != e.dst.At {
				topics[e.part.Topic] = true
			}
		}
	}
	return topics
}

// endQuiet ends the sync of the quiet topics that are in step, and names them in the result. It returns those of their partitions
// that have something to report or to store.
func (s *Sync) endQuiet(x *lastSync) partSet {
	quiet := s.inStep(x.quiet)
	telling := partSet{}
	if len(quiet) == 0 {
		return telling
	}
	now := s.now()
	s.mu.Lock()
	for topic := range quiet {
		reports := make([]report, len(s.topics[topic]))
		first := true
		for i, p := range s.topics[topic] {
			if p == nil {
				continue
			}
			reports[i] = report{Report: groupreport.Report{Asked: true, Heard: now.UTC()}, complete: true}
			p.reason = Stopped
			p.stopped = true
			p.since = now.Unix()
			p.report = &reports[i]
			if first || p.unsaved {
				telling[p] = true
				first = false
			}
		}
	}
	s.mu.Unlock()
	s.summarize(telling, func(p *Part) bool { return quiet[p.Topic] })
	x.result.Quiet = quiet
	return telling
}

// inStep returns those of some topics whose offsets are the same on both clusters.
func (s *Sync) inStep(topics map[string]bool) map[string]bool {
	topics = maps.Clone(topics)
	if len(topics) == 0 {
		return nil
	}
	// Where zero_loss protects transactions, outcomes has their committed offsets, which the groups must have after the switch.
	if s.outcomes != nil {
		for _, o := range s.outcomes.Committed() {
			g := s.groups[o.Group]
			p := s.find(o.Topic, o.Partition)
			if p == nil || !s.o.Match(o.Group) {
				continue // This instance doesn't own the partition, or the mirror doesn't select the group.
			}
			if g == nil || g.entry(p) == nil || g.entry(p).src.At < o.Offset {
				// src, the newest offset that is ready to be copied, is missing or lower. The group would process the same input again.
				delete(topics, o.Topic)
			}
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for p := range s.parts {
		if !mirrored(p) || p.stopped {
			delete(topics, p.Topic)
		}
	}
	for _, g := range s.groups {
		g.each(func(p *Part) bool { return topics[p.Topic] }, func(e *entry) {
			if _, behind := s.row(g, e); behind || e.read.At != e.dst.At {
				delete(topics, e.part.Topic)
			}
		})
	}
	return topics
}
