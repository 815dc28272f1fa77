package groups

import (
	"maps"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
)

// This file handles the topics that a switch has found idle and fully copied. To save time, the switch doesn't fail these topics over
// before it moves the clients. Their group offsets are copied as during normal mirroring. If the two clusters then have the same offsets,
// nothing more is needed. Otherwise the topic gets the usual last sync of a failover, which uses the final log end and stores its outcome
// in the ledger.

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

// finishIdleTopics handles x.idleTopics, the topics that a switch has found idle and fully copied. If all group offsets of such a topic are
// in sync, it stops syncing the topic, and lists it in x.result. It returns one partition of each such topic, to carry the topic's report,
// and also the partitions with an unsaved ledger note.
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
	// With zero_loss, Lockstep keeps a journal of the transactions that have committed, including the group offsets that they committed.
	// The groups must have these offsets after the switch.
	if s.journal != nil {
		for _, o := range s.journal.Committed() {
			g := s.groups[o.Group]
			p := s.find(o.Topic, o.Partition)
			if p == nil || !s.o.Match(o.Group) {
				continue // This instance doesn't own the partition, or the mirror doesn't select the group.
			}
			if g == nil || g.entry(p) == nil || g.entry(p).src.At < o.Offset {
				// The offset that is ready to be copied is missing, or lower than the offset that the transaction committed. The group
				// would process the same input again.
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
