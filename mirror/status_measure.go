package mirror

import (
	"cmp"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	judged "github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/topics/beginnote"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

// sampleCache remembers the last full measurement of a mirror's partitions for the verdict. With it, [Manager.Glance] needs to measure only
// the partitions that have changed or have a problem.
type sampleCache struct {
	mu                 sync.Mutex
	entries            []*ledger.Partition // sorted
	mine               [ledger.Partitions]bool
	perLedgerPartition [ledger.Partitions]int // how many measured partitions belong to each ledger partition
	othersMirror       bool                   // other instances owned some of the mirror's partitions
	runningVersion     active.Cursor
	cursor             active.Cursor
	// lastClean caches the last comparison of the source's topics with the ledger, if it found that all topics are being copied. Otherwise
	// it is zero.
	lastClean cleanComparison
	remeasure map[partkey.Key]bool // the partitions that Glance measures even if they have not changed
}

// entry looks a partition up among the cached entries. It doesn't use the instance's copy of the ledger. That copy may have newer entries,
// and the verdict has no measurements for them.
func (m *sampleCache) entry(topic string, partition int32) *ledger.Partition {
	i, found := slices.BinarySearchFunc(m.entries, partkey.Of(topic, partition), compareEntry)
	if !found {
		return nil
	}
	return m.entries[i]
}

// Measure returns, for each mirror, what a failover would lose in the partitions that this instance owns. It sends no request to any
// broker. entries must be all of the ledger's partitions, sorted.
func (m *Manager) Measure(entries []*ledger.Partition) []judged.Sample {
	mine := m.owned.Mine()
	now := time.Now()
	out := make([]judged.Sample, 0, len(m.mirrors))
	for _, s := range m.mirrors {
		last := &s.lastSample
		last.mu.Lock()
		last.entries = entries
		last.mine = mine
		last.perLedgerPartition = [ledger.Partitions]int{}
		last.remeasure = map[partkey.Key]bool{}
		last.lastClean = cleanComparison{}
		last.runningVersion = s.engine.RosterVersion()
		last.cursor = s.engine.ChangeCursor()
		own := make([]*ledger.Partition, 0, len(entries)/len(m.mirrors))
		last.othersMirror = false
		for _, e := range entries {
			switch {
			case !s.measures(e):
			case mine[e.LedgerPartition]:
				own = append(own, e)
				last.perLedgerPartition[e.LedgerPartition]++
			default:
				last.othersMirror = true
			}
		}
		out = append(out, s.sample(own, judged.IdlePartitions{}, last.entry, now))
		last.mu.Unlock()
	}
	return out
}

// Glance returns what a failover would lose, like [Manager.Measure], but more cheaply. It measures only the partitions that have a problem
// or have changed since the last call of Measure. The other partitions are only summarised. Glance returns nil if partitions have been
// added or removed since that call.
func (m *Manager) Glance() []judged.Sample {
	mine := m.owned.Mine()
	now := time.Now()
	out := make([]judged.Sample, 0, len(m.mirrors))
	for _, s := range m.mirrors {
		x, ok := s.sampleChanges(mine, now)
		if !ok {
			return nil
		}
		out = append(out, x)
	}
	return out
}

func (s *runningMirror) sampleChanges(mine [ledger.Partitions]bool, now time.Time) (_ judged.Sample, ok bool) {
	last := &s.lastSample
	last.mu.Lock()
	defer last.mu.Unlock()
	rest := judged.IdlePartitions{Homes: last.perLedgerPartition}
	rest.Safe, rest.Heard = s.engine.InactiveFetchTimes()
	changed, _ := s.engine.Changed(&last.cursor)
	if last.remeasure == nil || last.mine != mine || last.runningVersion != s.engine.RosterVersion() {
		return judged.Sample{}, false
	}
	for _, p := range changed {
		last.remeasure[p.Key()] = true
	}
	var own []*ledger.Partition
	for k := range last.remeasure {
		i, counted := slices.BinarySearchFunc(last.entries, k, compareEntry)
		counted = counted && s.measures(last.entries[i]) && mine[last.entries[i].LedgerPartition]
		if counted {
			rest.Homes[last.entries[i].LedgerPartition]--
		}
		if e := s.m.opts.View.Partition(k.Topic, k.Partition); e != nil && s.measures(e) && mine[e.LedgerPartition] {
			own = append(own, e)
			if counted {
				// The call of s.sample below puts the partition back into remeasure if it still has lag or a problem.
				delete(last.remeasure, k)
			}
		}
	}
	for _, n := range rest.Homes {
		rest.Partitions += n
	}
	slices.SortFunc(own, func(a, b *ledger.Partition) int { return compareEntry(a, partkey.Of(b.Topic, b.Partition)) })
	return s.sample(own, rest, s.m.opts.View.Partition, now), true
}

func compareEntry(e *ledger.Partition, k partkey.Key) int {
	return cmp.Or(cmp.Compare(e.Topic, k.Topic), cmp.Compare(e.Partition, k.Partition))
}

func (s *runningMirror) measures(e *ledger.Partition) bool {
	return judged.NeedsMeasuring(e) && e.Record.Mirror == s.o.Name
}

// sample measures what a failover would lose in the given partitions, which must be sorted. It remembers the partitions that have lag or a
// problem, so that they are measured again next time. The caller must hold s.lastSample.mu.
func (s *runningMirror) sample(own []*ledger.Partition, rest judged.IdlePartitions, entry entryLookup, now time.Time) judged.Sample {
	x := judged.Sample{
		Mirror: s.o.Name, Quiet: probeTimeout + 2*s.engine.Tuning.FetchWaitMax, Groups: judged.GroupSync{Off: true},
		SourceQuota: s.engine.Workers().SourceQuota.Throttles(now), DestinationQuota: s.engine.Workers().DestQuota.Throttles(now),
		Partitions: make([]judged.Reading, len(own)), Vouched: rest, Findings: s.findings(),
	}
	x.Away, x.Alive = s.reachability.cause()
	x.Empty = s.hasNoTopics()
	x.HidesDeleted = s.o.UndoFor > 0
	if s.groups != nil {
		x.Groups = s.groups.SyncedUntil()
		for _, t := range s.groups.Troubles() {
			x.Findings.Add("", "", t)
		}
	}
	topic, unselected := "", false
	for i, e := range own {
		if e.Topic != topic {
			topic = e.Topic
			view := s.m.opts.View
			unselected = s.topics.Unselected(e.Record) || deletenote.Orphan(view, topic) != nil || deletenote.Of(view, topic).Followed(view)
		}
		r, omits := &x.Partitions[i], false
		*r = judged.Reading{Entry: e, Unselected: unselected, Taken: now, Records: -1, Bytes: -1, Rate: -1}
		p := s.engine.Partition(e.Topic, e.Partition)
		if p != nil {
			p.Measure(r, now)
			omits = s.addOmitted(&x, p, e)
		}
		if p == nil || p.Idle() {
			r.Unlisted, r.SourceError = s.whyIdle(e)
		}
		if r.AwaitsGroups(x.Groups) {
			r.Created = s.sourceTopics.createdAfter(e.Topic, e.Partition)
		}
		if omits || !r.Plain(now) || r.AwaitsGroups(x.Groups) {
			s.lastSample.remeasure[partkey.Of(e.Topic, e.Partition)] = true
		}
	}
	s.addCoverageFindings(&x, s.findUncopied(&x, entry, now), s.lastSample.othersMirror, now)
	return x
}

// hasNoTopics reports whether the last sync of the source's topics has found no topic that can be mirrored.
func (s *runningMirror) hasNoTopics() bool {
	st := s.topics.State()
	for _, t := range st.Topics {
		if t.Err == nil || errors.Is(t.Err, topics.ErrPending) {
			return false
		}
	}
	return !st.At.IsZero()
}

// whyIdle says why a partition is not being copied although its state in the ledger may be MIRRORING. unlisted is true if the partition's
// topic was missing when the source's topics were last synced. If the partition has never been copied, unlisted is false, because its topic
// may simply be newer than that sync.
func (s *runningMirror) whyIdle(e *ledger.Partition) (unlisted bool, why string) {
	st := s.topics.State()
	t := st.Topics[e.Topic]
	if t != nil && t.Err != nil && !errors.Is(t.Err, topics.ErrPending) {
		why = t.Err.Error()
	}
	return t == nil && !st.At.IsZero() && e.Record.Log.Open() != nil, why
}

// GroupSums returns a summary of each consumer group's copied offsets, for the verdict. It covers only those of the mirror's partitions
// that this instance owns.
func (m *Manager) GroupSums(mirror string) []judged.Group {
	if s := m.mirrorByName(mirror); s != nil && s.groups != nil {
		return s.groups.Summaries()
	}
	return nil
}

// findings returns the mirror's failed topics and its warnings.
func (s *runningMirror) findings() (out judged.Findings) {
	for _, t := range s.topics.Failed() {
		if s.topics.AwaitsArchive(t.Topic) {
			continue // Nothing has failed. Until the old copy has made way, the verdict counts the topic among those that are not copied.
		}
		if t.State == TopicFailed && !ledger.IsDrillTopic(t.Topic) && deletenote.Orphan(s.m.opts.View, t.Topic) == nil {
			out.Add("topic", t.Topic,
				t.Trouble(s.m.opts.View.ClientLocation(s.o.Name).OnThisCluster != s.m.opts.View.ClientLocation(s.wholeMirror().o.Name).OnThisCluster))
		}
	}
	for _, t := range s.m.warnings.sorted() {
		mine := t.Mirror == s.o.Name
		t.Mirror = "" // The report that contains this warning names the mirror already.
		switch {
		case !mine:
		case t.Where == nil:
			out.Add("", "", t)
		default:
			if t.Kind == judged.KindRetention {
				t.Title = "trimmed by the destination"
				t.Blocks = true
			}
			out.Add("topic", t.Where[0], t)
		}
	}
	return out
}

// addOmitted adds a warning if a partition lacks older records of the source on purpose. It reports whether it has added the warning.
func (s *runningMirror) addOmitted(x *judged.Sample, p *engine.Partition, e *ledger.Partition) bool {
	if s.o.Begin == nil || !p.Omits(e.Log) || beginnote.Of(s.m.opts.View, e.Record) == 0 {
		return false
	}
	x.Findings.Add("partition", partkey.Of(e.Topic, e.Partition).String(), problem.Problem{
		Kind: judged.KindBegin, Title: "without older records", Cause: "topics.begin_at has left out records that the source still has",
		Remedy: "This ends when the source has deleted them. To accept it now, remove the key; the copies stay as they are.",
	})
	return true
}
