package mirror

import (
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/beginnote"
	judged "github.com/lockstep-kafka/lockstep/internal/verdict"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
)

// BeginOptions make the copies of some topics begin at the source's end or at a time. They apply to the topics that exist
// when the mirror first selects them, unless those are compacted.
type BeginOptions struct {
	At     time.Time // zero means at the end
	Topics *TopicFilter
}

// firstOffset returns where a log that has never had a record begins, given the source's log start.
func (p *Partition) firstOffset(sourceStart int64) int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return max(sourceStart, beginnote.Of(p.eng.store, p.rec))
}

// begunThere returns the offset at which the source's copy of this log has begun, or 0. A failback keeps the records
// below it.
func (p *Partition) begunThere() int64 {
	return beginnote.Read(p.eng.store, beginnote.SubjectThere, p.topic).Offset(p.partition)
}

// omitted returns how many offsets below the start of l the source still has.
func omitted(s pipeline.Snapshot, l *epoch.Log) int64 {
	if s.SourceStart < 0 {
		return 0
	}
	return max(l.Start-s.SourceStart, 0)
}

// addOmitted warns of a partition that lacks records of the source on purpose.
func (s *source) addOmitted(x *judged.Sample, p *Partition, e *ledger.Partition) {
	if s.o.Begin == nil || omitted(p.pipe.Snapshot(), e.Log) == 0 || beginnote.Of(s.m.opts.View, e.Record) == 0 {
		return
	}
	x.Findings.Add("partition", partkey.Of(e.Topic, e.Partition).String(), judged.Trouble{
		Kind: judged.KindBegin, Title: "without older records", Cause: "topics.begin_at has left out records that the source still has",
		Remedy: "This ends when the source has deleted them. To accept it now, remove the key; the copies stay as they are.",
	})
}
