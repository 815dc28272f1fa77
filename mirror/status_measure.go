package mirror

import (
	"cmp"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	judged "github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/topics/beginnote"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

// measured is what a glance needs of a mirror's last whole sample.
type measured struct {
	mu        sync.Mutex
	entries   []*ledger.Partition // sorted
	mine      [ledger.Partitions]bool
	homes     [ledger.Partitions]int // how many it had in each ledger partition
	elsewhere bool                   // other instances had partitions
	roster    active.Cursor
	seen      active.Cursor
	covered   covered              // zero if the last comparison has found an uncopied topic
	single    map[partkey.Key]bool // those that a glance measures even if they have not changed
}

// entry looks a partition up among the entries. The view may have newer ones, for which a verdict on these has no readings.
func (m *measured) entry(topic string, partition int32) *ledger.Partition {
	i, found := slices.BinarySearchFunc(m.entries, partkey.Of(topic, partition), compareEntry)
	if !found {
		return nil
	}
	return m.entries[i]
}

// Measure returns, for each mirror, what a failover would cost those of the entries that this instance owns. It asks no
// broker. entries are all of the ledger's, sorted.
func (m *Manager) Measure(entries []*ledger.Partition) []judged.Sample {
	mine := m.owned.Mine()
	now := time.Now()
	out := make([]judged.Sample, 0, len(m.sources))
	for _, s := range m.sources {
		last := &s.measured
		last.mu.Lock()
		last.entries = entries
		last.mine = mine
		last.homes = [ledger.Partitions]int{}
		last.single = map[partkey.Key]bool{}
		last.covered = covered{}
		last.roster = s.engine.RosterVersion()
		last.seen = s.engine.ChangeCursor()
		own := make([]*ledger.Partition, 0, len(entries)/len(m.sources))
		last.elsewhere = false
		for _, e := range entries {
			switch {
			case !s.measures(e):
			case mine[e.LedgerPartition]:
				own = append(own, e)
				last.homes[e.LedgerPartition]++
			default:
				last.elsewhere = true
			}
		}
		out = append(out, s.sample(own, judged.Vouched{}, last.entry, now))
		last.mu.Unlock()
	}
	return out
}

// Glance is [Manager.Measure] at the cost of what has changed since that was last called. The samples have no readings of
// the other partitions. It returns nil if partitions have come or gone.
func (m *Manager) Glance() []judged.Sample {
	mine := m.owned.Mine()
	now := time.Now()
	out := make([]judged.Sample, 0, len(m.sources))
	for _, s := range m.sources {
		x, ok := s.glance(mine, now)
		if !ok {
			return nil
		}
		out = append(out, x)
	}
	return out
}

func (s *source) glance(mine [ledger.Partitions]bool, now time.Time) (_ judged.Sample, ok bool) {
	last := &s.measured
	last.mu.Lock()
	defer last.mu.Unlock()
	rest := judged.Vouched{Homes: last.homes}
	rest.Safe, rest.Heard = s.engine.InactiveFetchTimes()
	changed, _ := s.engine.Changed(&last.seen)
	if last.single == nil || last.mine != mine || last.roster != s.engine.RosterVersion() {
		return judged.Sample{}, false
	}
	for _, p := range changed {
		last.single[p.Key()] = true
	}
	var own []*ledger.Partition
	for k := range last.single {
		i, counted := slices.BinarySearchFunc(last.entries, k, compareEntry)
		counted = counted && s.measures(last.entries[i]) && mine[last.entries[i].LedgerPartition]
		if counted {
			rest.Homes[last.entries[i].LedgerPartition]--
		}
		if e := s.m.opts.View.Partition(k.Topic, k.Partition); e != nil && s.measures(e) && mine[e.LedgerPartition] {
			own = append(own, e)
			if counted {
				delete(last.single, k) // sample puts it back unless it is plain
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

func (s *source) measures(e *ledger.Partition) bool {
	return judged.Measured(e) && e.Record.Mirror == s.o.Name
}

// sample measures some sorted entries, and notes which of them a glance has to measure again. The lock of measured is held.
func (s *source) sample(own []*ledger.Partition, rest judged.Vouched, entry entryLookup, now time.Time) judged.Sample {
	x := judged.Sample{
		Mirror: s.o.Name, Quiet: probeSilence + 2*s.engine.Tuning.FetchWaitMax, Groups: judged.Groups{Off: true},
		SourceQuota: s.engine.Workers().SourceQuota.Throttles(now), DestinationQuota: s.engine.Workers().DestQuota.Throttles(now),
		Partitions: make([]judged.Reading, len(own)), Vouched: rest, Findings: s.findings(),
	}
	x.Away, x.Alive = s.reach.cause()
	x.Empty = s.hasNothing()
	if s.groups != nil {
		x.Groups = s.groups.Carried()
		for _, t := range s.groups.Troubles() {
			x.Findings.Add("", "", t)
		}
	}
	topic, unselected := "", false
	for i, e := range own {
		if e.Topic != topic {
			topic = e.Topic
			unselected = s.topics.Unselected(e.Record) || deletenote.Orphan(s.m.opts.View, e.Topic) != nil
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
			s.measured.single[partkey.Of(e.Topic, e.Partition)] = true
		}
	}
	s.addUncovered(&x, s.cover(&x, entry, now), s.measured.elsewhere, now)
	return x
}

// hasNothing reports whether a look at the source has found no topic that can be mirrored.
func (s *source) hasNothing() bool {
	st := s.topics.State()
	for _, t := range st.Topics {
		if t.Err == nil || errors.Is(t.Err, topics.ErrPending) {
			return false
		}
	}
	return !st.At.IsZero()
}

// whyIdle says why a partition doesn't run although the ledger may call it MIRRORING. If it has never run, its topic
// may just be newer than this instance's last look at the source.
func (s *source) whyIdle(e *ledger.Partition) (unlisted bool, why string) {
	st := s.topics.State()
	t := st.Topics[e.Topic]
	if t != nil && t.Err != nil && !errors.Is(t.Err, topics.ErrPending) {
		why = t.Err.Error()
	}
	return t == nil && !st.At.IsZero() && e.Record.Log.Open() != nil, why
}

// GroupSums sums up each group's offsets in the partitions of a mirror that this instance owns.
func (m *Manager) GroupSums(mirror string) []judged.Group {
	if s := m.source(mirror); s != nil && s.groups != nil {
		return s.groups.Sums()
	}
	return nil
}

// findings returns the mirror's failed topics and its warnings.
func (s *source) findings() (out judged.Findings) {
	for _, t := range s.topics.Failed() {
		if t.State == TopicFailed && !ledger.IsDrillTopic(t.Topic) && deletenote.Orphan(s.m.opts.View, t.Topic) == nil {
			out.Add("topic", t.Topic, t.Trouble(s.m.opts.View.ClientLocation(s.o.Name).OnThisCluster != s.m.opts.View.ClientLocation(s.whole().o.Name).OnThisCluster))
		}
	}
	for _, t := range s.m.warnings.sorted() {
		mine := t.Mirror == s.o.Name
		t.Mirror = "" // the report that holds it names the mirror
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

// addOmitted warns of a partition that lacks records of the source on purpose, and reports whether it has.
func (s *source) addOmitted(x *judged.Sample, p *engine.Partition, e *ledger.Partition) bool {
	if s.o.Begin == nil || !p.Omits(e.Log) || beginnote.Of(s.m.opts.View, e.Record) == 0 {
		return false
	}
	x.Findings.Add("partition", partkey.Of(e.Topic, e.Partition).String(), judged.Trouble{
		Kind: judged.KindBegin, Title: "without older records", Cause: "topics.begin_at has left out records that the source still has",
		Remedy: "This ends when the source has deleted them. To accept it now, remove the key; the copies stay as they are.",
	})
	return true
}
