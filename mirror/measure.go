package mirror

import (
	"errors"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/beginnote"
	"github.com/lockstep-kafka/lockstep/internal/ledger/fate"
	judged "github.com/lockstep-kafka/lockstep/internal/verdict"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

// Measure returns, for each mirror, what a failover would cost those of the entries that this instance owns. It asks no
// broker.
func (m *Manager) Measure(entries []*ledger.Partition) []judged.Sample {
	mine, now := m.owned.Mine(), time.Now()
	out := make([]judged.Sample, 0, len(m.sources))
	for _, s := range m.sources {
		x := judged.Sample{
			Mirror: s.o.Name, Quiet: probeSilence + 2*s.engine.Tuning.FetchWaitMax, Groups: judged.Groups{Off: true},
			SourceQuota: s.engine.Workers().SourceQuota.Throttles(now), DestinationQuota: s.engine.Workers().DestQuota.Throttles(now),
			Partitions: make([]judged.Reading, 0, len(entries)/len(m.sources)), Findings: s.findings(),
		}
		x.Away, x.Alive = s.reach.cause()
		x.Empty = s.hasNothing()
		if s.groups != nil {
			x.Groups = s.groups.Carried()
			for _, t := range s.groups.Troubles() {
				x.Findings.Add("", "", t)
			}
		}
		topic, unselected, elsewhere := "", false, false
		for _, e := range entries {
			if !judged.Measured(e) || e.Record.Mirror != s.o.Name {
				continue
			}
			if !mine[e.Home] {
				elsewhere = true
				continue
			}
			if e.Topic != topic {
				topic, unselected = e.Topic, s.topics.Unselected(e.Record) || fate.Orphan(m.opts.View, e.Topic) != nil
			}
			r := judged.Reading{Entry: e, Unselected: unselected, Records: -1, Bytes: -1, Rate: -1}
			p := s.engine.Partition(e.Topic, e.Partition)
			if p != nil {
				p.Measure(&r, now)
				s.addOmitted(&x, p, e)
			}
			if p == nil || p.Idle() {
				r.Unlisted, r.SourceError = s.whyIdle(e)
			}
			x.Partitions = append(x.Partitions, r)
		}
		s.addUncovered(&x, elsewhere, now)
		out = append(out, x)
	}
	return out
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
		if t.State == TopicFailed && !ledger.DrillTopic(t.Topic) && fate.Orphan(s.m.opts.View, t.Topic) == nil {
			out.Add("topic", t.Topic, t.Trouble())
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
				t.Title, t.Blocks = "trimmed by the destination", true
			}
			out.Add("topic", t.Where[0], t)
		}
	}
	return out
}

// addOmitted warns of a partition that lacks records of the source on purpose.
func (s *source) addOmitted(x *judged.Sample, p *engine.Partition, e *ledger.Partition) {
	if s.o.Begin == nil || !p.Omits(e.Log) || beginnote.Of(s.m.opts.View, e.Record) == 0 {
		return
	}
	x.Findings.Add("partition", partkey.Of(e.Topic, e.Partition).String(), judged.Trouble{
		Kind: judged.KindBegin, Title: "without older records", Cause: "topics.begin_at has left out records that the source still has",
		Remedy: "This ends when the source has deleted them. To accept it now, remove the key; the copies stay as they are.",
	})
}
