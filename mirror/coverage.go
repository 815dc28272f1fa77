package mirror

import (
	"cmp"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/fate"
	judged "github.com/lockstep-kafka/lockstep/internal/verdict"
)

// entryLookup returns a partition's entry in the ledger, or nil.
type entryLookup func(topic string, partition int32) *ledger.Partition

// uncopied is a selected topic of the source with a partition that nothing copies.
type uncopied struct {
	topic string
	since time.Time // a time at which that partition did not exist yet, or zero
	// trouble is empty if the topic is new, or if another finding names it.
	trouble judged.Trouble
}

// cover compares the newest list of the source's topics with the ledger. It puts the result into a sample, and returns the
// uncopied topics, sorted. The lock of measured is held.
func (s *source) cover(x *judged.Sample, entry entryLookup, now time.Time) []uncopied {
	list := s.sourceTopics.get()
	if list == nil {
		return nil
	}
	x.Coverage.Listed = list.asked
	if s.topics.Deleted() || s.measured.covered == list {
		return nil
	}
	view := s.m.opts.View
	left := !s.hasClients()
	fronted := view.Fronted(s.o.Name, now) && !left
	var all []uncopied
	for name, t := range list.topics {
		if !s.selects(name, t.internal) {
			continue
		}
		u := uncopied{topic: name}
		switch first := entry(name, 0); {
		case first == nil && s.topics.KnownEcho(name): // this cluster has the original
			continue
		case first == nil:
			u = s.notBegun(name, t.createdAfter(0))
		case first.Record == nil: // its entry is unreadable, or was lost with a ledger
		case first.Record.Mirror != s.o.Name && first.Record.SourceCluster == list.cluster: // another wave's figures cover it
			continue
		case s.m.local.Leaving(name), fate.Recopied(view, first.Record, now): // its copy is gone
		case first.Record.Mirror != s.o.Name, fate.Orphan(view, name) != nil, s.topics.Displaces(name):
		case fronted && first.Stopped() && first.Mark() == 0: // an operator has failed it over, and no switch
			u.trouble = judged.LeftOnSource(name)
		case first.Record.State == epoch.StateStopped: // its clients have left the source, or its partitions make the bound unknown
			continue
		case otherTopic(first.Record.SourceTopicID, t.id):
			u = s.notBegun(name, t.createdAfter(0))
		case t.partitions > 0 && entry(name, t.partitions-1) == nil:
			u = s.notBegun(name, t.createdAfter(firstLacking(entry, name)))
		default:
			continue
		}
		if left && u.since.IsZero() { // the clients have left the source, so what stays there counts as late
			continue
		}
		all = append(all, u)
	}
	for _, name := range s.sourceTopics.unlisted(list) {
		if !left && s.selects(name, false) && entry(name, 0) == nil {
			all = append(all, uncopied{topic: name, trouble: judged.HiddenTopic()})
		}
	}
	if len(all) == 0 {
		s.measured.covered = list
	}
	slices.SortFunc(all, func(a, b uncopied) int { return cmp.Compare(a.topic, b.topic) })
	x.Uncopied = make(map[string]int32, len(all))
	for _, u := range all {
		x.Coverage.Add(u.topic, u.since)
		x.Uncopied[u.topic] = list.topics[u.topic].partitions
	}
	return all
}

// notBegun describes a topic for which the ledger lacks partitions, which were created after a time.
func (s *source) notBegun(topic string, created time.Time) uncopied {
	switch {
	case s.topics.Refuses(topic): // it may be older than it seems, if Lockstep's user has only just got the right to describe it
		return uncopied{topic: topic}
	case created.IsZero():
		return uncopied{topic: topic, trouble: judged.NotCopiedYet()}
	}
	return uncopied{topic: topic, since: created}
}

// otherTopic reports whether two ids are known to differ.
func otherTopic(a, b ledger.ID) bool { return !a.IsZero() && !b.IsZero() && a != b }

// firstLacking returns the lowest partition of a topic that has no entry.
func firstLacking(entry entryLookup, topic string) (partition int32) {
	for entry(topic, partition) != nil {
		partition++
	}
	return partition
}
