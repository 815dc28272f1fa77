package mirror

import (
	"cmp"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	judged "github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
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

// covered is a list in which a comparison has found no uncopied topic, and the time up to which that holds.
type covered struct {
	list  *listedTopics
	until time.Time
}

// cover compares the newest list of the source's topics with the ledger. It puts the result into a sample, and returns the
// uncopied topics, sorted. The lock of measured is held.
func (s *source) cover(x *judged.Sample, entry entryLookup, now time.Time) []uncopied {
	list := s.sourceTopics.get()
	if list == nil {
		return nil
	}
	x.Coverage.Listed = list.asked
	if s.topics.Deleted() {
		return nil
	}
	if s.measured.covered.list == list {
		x.Coverage.Listed = s.measured.covered.until
		return nil
	}
	view := s.m.opts.View
	left := !s.hasClients()
	theirs := cmp.Or(s.o.SourceLedger, s.followed())
	// A failover to the source needs no word from this ledger. So the clients are known to be here only up to the last reading of
	// the source's. The time is taken first, because the view goes on reading during the loop.
	mayReturn := left && theirs != nil
	if mayReturn {
		x.Coverage.Listed = slices.MinFunc([]time.Time{list.asked, theirs.FreshAt()}, time.Time.Compare)
	}
	fronted := view.HasFront(s.o.Name, now) && !left
	var all []uncopied
	for name, t := range list.topics {
		if !s.selects(name, t.internal) {
			continue
		}
		u := uncopied{topic: name}
		if mayReturn && s.returned(theirs, name) {
			all = append(all, u)
			continue
		}
		switch first := entry(name, 0); {
		case first == nil && s.topics.KnownEcho(name): // this cluster has the original
			continue
		case first == nil:
			u = s.notBegun(name, t.createdAfter(0))
		case first.Record == nil: // its entry is unreadable, or was lost with a ledger
		case first.Record.Mirror != s.o.Name && first.Record.SourceCluster == list.cluster: // another wave's figures cover it
			continue
		case s.m.local.Leaving(name), deletenote.Recopied(view, first.Record, now): // its copy is gone
		case first.Record.Mirror != s.o.Name, deletenote.Orphan(view, name) != nil, s.topics.Displaces(name):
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
		s.measured.covered = covered{list: list, until: x.Coverage.Listed}
	}
	slices.SortFunc(all, func(a, b uncopied) int { return cmp.Compare(a.topic, b.topic) })
	x.Uncopied = make(map[string]int32, len(all))
	for _, u := range all {
		x.Coverage.Add(u.topic, u.since)
		x.Uncopied[u.topic] = list.topics[u.topic].partitions
	}
	return all
}

// returned reports whether the source's ledger has taken a topic's clients back, by a state that this ledger has yet to follow.
func (s *source) returned(theirs *ledger.View, topic string) bool {
	p := theirs.Partition(topic, 0)
	if p == nil || p.Record == nil || p.Record.SourceCluster != s.m.self() {
		return false
	}
	states := sites.States{
		sites.First:  theirs.Switch(p.Record.Mirror).Switch,
		sites.Second: s.m.opts.View.Switch(s.o.Name).Switch,
	}
	return states.MayHave(sites.First)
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
