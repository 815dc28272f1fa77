package pipeline

import "time"

// logStartState tracks how far the copy's log start offset may follow the source's. The copy's start is delayed until the consumer groups
// no longer need the records below the source's start ([Config].DelaysStart).
//
// This state is not stored. The ledger contains only start offsets that were allowed. An instance that takes the partition over gets the
// source's start with its first fetch.
type logStartState struct {
	allowed   int64 // the log start may move up to this offset
	keepBelow int64 // the offset that was passed to KeepBelow
	overtaken bool  // the source's log start lies above the next offset to mirror
}

// KeepBelow protects this log's records below offset from deletion. It is for a source that is itself a copy of this log, and that began
// copying at offset. While the source's log still starts at offset, the source has deleted nothing, so this log doesn't follow the source's
// start. With a negative offset, this log keeps all records.
func (p *Pipeline) KeepBelow(offset int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.activate()
	p.start.keepBelow = offset
}

// setSourceStart stores the source's log start offset. mu is held.
func (p *Pipeline) setSourceStart(start int64) {
	if start != p.stats.SourceStart {
		p.ws.changes.Add(1)
	}
	p.stats.SourceStart = start
	p.start.allowed = min(p.start.allowed, start)
}

// allowedStart is the offset up to which the log start may move. mu is held.
func (p *Pipeline) allowedStart() int64 {
	switch {
	case p.start.keepBelow < 0, p.start.keepBelow > 0 && p.start.keepBelow == p.stats.SourceStart:
		return 0
	case p.ws.DelaysStart:
		return min(p.stats.SourceStart, p.start.allowed)
	}
	return p.stats.SourceStart
}

// followStart makes the partition's goroutine move the copy's log start as far as is allowed. mu is held.
func (p *Pipeline) followStart() {
	if to := min(p.allowedStart(), p.tail.Position); to > p.log.Start {
		p.todo.start = to
		p.startFollowedAt = time.Now()
		p.wake()
	}
}

// AllowStart lets the copy's log start move up to start. fromSource says that the caller has just read start from the source, which matters
// when the pipeline no longer fetches.
func (p *Pipeline) AllowStart(start int64, fromSource bool) {
	p.mu.Lock()
	p.activate()
	p.start.allowed = max(p.start.allowed, start)
	overtaken := p.start.overtaken
	switch {
	case fromSource:
		p.stats.SourceStart = max(p.stats.SourceStart, start)
	case p.running && overtaken:
		p.fetchNotBefore = time.Time{}
	case p.running:
		p.followStart()
	}
	p.mu.Unlock()
	if overtaken {
		p.wakeWorkers()
	}
}

// ReportOvertaken tells the pipeline that the source's log starts at start, above the next offset to mirror. first is true for the first
// call, and for the first call after each successful fetch. passed reports whether the copy's log start may move to start.
func (p *Pipeline) ReportOvertaken(start int64) (first, passed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.setSourceStart(start)
	first = !p.start.overtaken
	p.start.overtaken = true
	return first, p.allowedStart() >= start
}
