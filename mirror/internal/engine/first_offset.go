package engine

import (
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/topics/beginnote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
)

// firstOffset returns the offset at which mirroring begins in a log that has never had a record. sourceStart is the source's log start
// offset.
func (p *Partition) firstOffset(sourceStart int64) int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return max(sourceStart, beginnote.Of(p.eng.store, p.rec))
}

// sourceCopyStart is for a failback. The other cluster was once mirrored from this one, and that mirror may have skipped old records.
// sourceCopyStart returns the first offset that it copied, or 0 if it skipped nothing. The failback keeps this cluster's records below that
// offset. If the offset is unknown, the result is -1, and the failback keeps all records.
func (p *Partition) sourceCopyStart() int64 {
	point, err := beginnote.Remote.Shared(p.eng.store, p.topic)
	if err != nil {
		p.slog.Warn("the log start does not follow the source's", "err", err)
		return -1
	}
	return point.Offset(p.partition)
}

// omitted returns how many offsets below the start of l the source still has.
func omitted(s pipeline.Snapshot, l *epoch.Log) int64 {
	if s.SourceStart < 0 {
		return 0
	}
	return max(l.Start-s.SourceStart, 0)
}

// Omits reports whether the copy lacks old records that the source still has. l describes the copy's log.
func (p *Partition) Omits(l *epoch.Log) bool { return omitted(p.pipe.Snapshot(), l) > 0 }
