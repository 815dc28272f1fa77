package mirror

import (
	"cmp"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	judged "github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
)

// entryLookup is a function that returns a partition's entry in the ledger, or nil.
type entryLookup func(topic string, partition int32) *ledger.Partition

// uncopiedTopic is a source topic that a mirror selects, but of which at least one partition is not being copied. The verdict reports such
// topics, because a failover would lose their records.
type uncopiedTopic struct {
	topic        string
	createdAfter time.Time // a time at which the uncopied partition did not exist yet, or zero
	// trouble is the problem that the verdict shows for the topic. It is empty if the topic is merely new, or if its problem is reported
	// elsewhere.
	trouble problem.Problem
}

// cleanComparison is a cache entry which says that every topic in one list of the source's topics is being copied. It holds that list, and
// the time up to which the statement is known to be true. It saves comparing the same list with the ledger again.
type cleanComparison struct {
	list  *listedTopics
	until time.Time
}

// findUncopied compares the newest list of the source's topics with the ledger. It stores the result in the sample x, and returns the
// uncopied topics, sorted. The caller must hold s.lastSample.mu.
func (s *runningMirror) findUncopied(x *judged.Sample, entry entryLookup, now time.Time) []uncopiedTopic {
	list := s.sourceTopics.get()
	if list == nil {
		return nil
	}
	x.Coverage.Listed = list.requestedAt
	if s.topics.Deleted() {
		return nil
	}
	if s.lastSample.lastClean.list == list {
		x.Coverage.Listed = s.lastSample.lastClean.until
		return nil
	}
	view := s.m.opts.View
	clientsMoved := !s.clientsOnSource()
	theirs := cmp.Or(s.o.SourceLedger, s.followedLedger())
	// The clients have moved to this cluster, but they may move back to the source. At first, only the source's ledger would show that. So
	// the result is valid only up to the time when that ledger was last read, and Coverage.Listed is limited to that time. The time is
	// taken before the loop, because the ledger goes on being read during the loop.
	mayReturn := clientsMoved && theirs != nil
	if mayReturn {
		x.Coverage.Listed = slices.MinFunc([]time.Time{list.requestedAt, theirs.FreshAt()}, time.Time.Compare)
	}
	fronted := view.HasFront(s.o.Name, now) && !clientsMoved
	var all []uncopiedTopic
	for name, t := range list.topics {
		if !s.selects(name, t.internal) {
			continue
		}
		u := uncopiedTopic{topic: name}
		if mayReturn && s.clientsReturned(theirs, name) {
			all = append(all, u)
			continue
		}
		switch first := entry(name, 0); {
		case first == nil && s.topics.KnownLoop(name): // The source's topic is a copy of this cluster's topic.
			continue
		case first == nil:
			u = s.describeUncopied(name, t.createdAfter(0))
		case first.Record == nil: // The topic's entry is unreadable, or was lost together with a ledger.
		case first.Record.Mirror != s.o.Name && first.Record.SourceCluster == list.cluster:
			// Another mirror or wave of the same source copies the topic, and reports on it.
			continue
		case s.m.local.BeingRemoved(name), deletenote.Recopied(view, first.Record, now): // The topic's copy is gone.
		case first.Record.Mirror != s.o.Name, deletenote.Orphan(view, name) != nil, s.topics.HasNameConflict(name):
		case fronted && first.Stopped() && first.Mark() == 0: // An operator has failed the topic over without a switch.
			u.trouble = judged.LeftOnSource(name)
		case first.Record.State == epoch.StateStopped:
			// The topic has failed over, so skip it. Either its clients have left the source, or the verdict already shows an unknown loss
			// for its partitions.
			continue
		case idsDiffer(first.Record.SourceTopicID, t.id):
			u = s.describeUncopied(name, t.createdAfter(0))
		case t.partitions > 0 && entry(name, t.partitions-1) == nil:
			u = s.describeUncopied(name, t.createdAfter(firstMissingPartition(entry, name)))
		default:
			continue
		}
		if clientsMoved && u.createdAfter.IsZero() { // The clients have left the source, so whatever remains there counts as diverged records.
			continue
		}
		all = append(all, u)
	}
	for _, name := range s.sourceTopics.stillHidden(list) {
		if !clientsMoved && s.selects(name, false) && entry(name, 0) == nil {
			all = append(all, uncopiedTopic{topic: name, trouble: judged.HiddenTopic()})
		}
	}
	if len(all) == 0 {
		s.lastSample.lastClean = cleanComparison{list: list, until: x.Coverage.Listed}
	}
	slices.SortFunc(all, func(a, b uncopiedTopic) int { return cmp.Compare(a.topic, b.topic) })
	x.Uncopied = make(map[string]int32, len(all))
	for _, u := range all {
		x.Coverage.Add(u.topic, u.createdAfter)
		x.Uncopied[u.topic] = list.topics[u.topic].partitions
	}
	return all
}

// clientsReturned reports whether a topic's clients may have moved back to the source. That is the case if the source's ledger shows such a
// switch, and this cluster's ledger doesn't show it yet.
func (s *runningMirror) clientsReturned(theirs *ledger.View, topic string) bool {
	p := theirs.Partition(topic, 0)
	if p == nil || p.Record == nil || p.Record.SourceCluster != s.m.clusterID() {
		return false
	}
	states := sites.States{
		sites.First:  theirs.Switch(p.Record.Mirror).Switch,
		sites.Second: s.m.opts.View.Switch(s.o.Name).Switch,
	}
	return states.MayHaveClients(sites.First)
}

// describeUncopied describes a topic of which some partitions are missing from the ledger. created is a time at which these partitions did
// not exist yet, or zero.
func (s *runningMirror) describeUncopied(topic string, created time.Time) uncopiedTopic {
	switch {
	case s.topics.Refuses(topic):
		// Don't return the creation time. The topic may have existed for long, and appeared in Metadata responses only when Lockstep's user
		// got the right to describe it.
		return uncopiedTopic{topic: topic}
	case created.IsZero():
		return uncopiedTopic{topic: topic, trouble: judged.NotCopiedYet()}
	}
	return uncopiedTopic{topic: topic, createdAfter: created}
}

// idsDiffer reports whether two topic ids are both known and differ.
func idsDiffer(a, b ledger.ID) bool { return !a.IsZero() && !b.IsZero() && a != b }

// firstMissingPartition returns the lowest partition of a topic that has no entry in the ledger.
func firstMissingPartition(entry entryLookup, topic string) (partition int32) {
	for entry(topic, partition) != nil {
		partition++
	}
	return partition
}
