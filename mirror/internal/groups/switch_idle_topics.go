package groups

import (
	"maps"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
)

// This file handles the topics that a switch has found idle and fully copied. Their partitions are still mirrored during the switch's last
// sync of the groups, so their offsets are treated as in a regular sync. That is enough if both clusters have the same offsets afterwards.
// Otherwise the topic needs the usual last sync of a failover, which uses the final log end and stores a report.

// UnsyncedTopics returns the topics in which a group's offset differs between the clusters. A switch can't treat these topics as idle.
func (s *Sync) UnsyncedTopics() map[string]bool {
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

// finishIdleTopics ends the syncing of the request's idle topics whose offsets are in sync, and lists those topics in the request's result.
// It returns the topics' partitions that have something to report or to store.
func (s *Sync) finishIdleTopics(x *lastSyncRequest) partSet {
	synced := s.syncedTopics(x.idleTopics)
	reporting := partSet{}
	if len(synced) == 0 {
		return reporting
	}
	now := s.now()
	s.mu.Lock()
	for topic := range synced {
		reports := make([]report, len(s.topics[topic]))
		first := true
		for i, p := range s.topics[topic] {
			if p == nil {
				continue
			}
			reports[i] = report{Report: groupreport.Report{AllRead: true, ReadUntil: now.UTC()}, complete: true}
			p.reason = Stopped
			p.lastSyncDone = true
			p.since = now.Unix()
			p.report = &reports[i]
			if first || p.copiesUnsaved {
				reporting[p] = true
				first = false
			}
		}
	}
	s.mu.Unlock()
	s.summarize(reporting, func(p *Partition) bool { return synced[p.Topic] })
	x.result.IdleTopics = synced
	return reporting
}

// syncedTopics returns those of the given topics in which all groups have the same offsets on both clusters.
func (s *Sync) syncedTopics(topics map[string]bool) map[string]bool {
	topics = maps.Clone(topics)
	if len(topics) == 0 {
		return nil
	}
	// If zero_loss protects transactions, its journal of transaction outcomes has the offsets that the transactions have committed. The
	// groups must have these offsets after the switch.
	if s.journal != nil {
		for _, o := range s.journal.Committed() {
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
		if !isMirrored(p) || p.lastSyncDone {
			delete(topics, p.Topic)
		}
	}
	for _, g := range s.groups {
		g.each(func(p *Partition) bool { return topics[p.Topic] }, func(e *offsetEntry) {
			if _, behind := s.reportRow(g, e); behind || e.read.At != e.dst.At {
				delete(topics, e.part.Topic)
			}
		})
	}
	return topics
}
