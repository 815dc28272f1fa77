package pipeline

import "time"

// logStart holds the source's log start back until the consumer groups no longer need the records below it
// ([Config].HoldsStart). It is not stored: the ledger holds only starts that have passed, and a new owner hears the
// source's with its first fetch.
type logStart struct {
	passed    int64 // the start may move up to here
	begun     int64 // see KeepBelow
	overtaken bool  // the source's start lies above the position
}

// KeepBelow says that the source is a copy of this log that has begun at an offset. While its log starts there, it has
// deleted nothing, and the records below stay. With a negative offset, all stay.
func (p *Pipeline) KeepBelow(offset int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rouse()
	p.start.begun = offset
}

// heardStart notes the source's log start. mu is held.
func (p *Pipeline) heardStart(start int64) {
	if start != p.stats.SourceStart {
		p.ws.moves.Add(1)
	}
	p.stats.SourceStart = start
	p.start.passed = min(p.start.passed, start)
}

// allowedStart is the offset up to which the log start may move. mu is held.
func (p *Pipeline) allowedStart() int64 {
	switch {
	case p.start.begun < 0, p.start.begun > 0 && p.start.begun == p.stats.SourceStart:
		return 0
	case p.ws.HoldsStart:
		return min(p.stats.SourceStart, p.start.passed)
	}
	return p.stats.SourceStart
}

// followStart asks the owner to move the log start as far as it may. mu is held.
func (p *Pipeline) followStart() {
	if to := min(p.allowedStart(), p.tail.Position); to > p.log.Start {
		p.todo.start = to
		p.advanced = time.Now()
		p.wake()
	}
}

// PassStart lets the log start move up to start. heard says that the source has just named it to somebody else, which
// matters when the pipeline fetches no more.
func (p *Pipeline) PassStart(start int64, heard bool) {
	p.mu.Lock()
	p.rouse()
	p.start.passed = max(p.start.passed, start)
	overtaken := p.start.overtaken
	switch {
	case heard:
		p.stats.SourceStart = max(p.stats.SourceStart, start)
	case p.flowing && overtaken:
		p.sourceWait = time.Time{}
	case p.flowing:
		p.followStart()
	}
	p.mu.Unlock()
	if overtaken {
		p.kick()
	}
}

// Overtaken notes that the source's log starts at start, above the position. first reports that a fetch has succeeded
// since the last call, or that there was none. passed reports that the log start may move there.
func (p *Pipeline) Overtaken(start int64) (first, passed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.heardStart(start)
	first = !p.start.overtaken
	p.start.overtaken = true
	return first, p.allowedStart() >= start
}
