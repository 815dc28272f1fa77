package pipeline

import (
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/mirror/internal/status/exposure"
)

// A flowing pipeline that has all of the source's log falls quiet. Its fetcher's session keeps it, and neither fetchers nor
// writers look at it. Each answer that leaves it out proves that it is still up to date, and the fetcher notes that once for
// all, in its voucher. Any change rouses the pipeline, which first takes over what the voucher has proved until then.

// voucher holds a fetcher's newest proof. Its lock comes after that of a pipeline.
type voucher struct {
	mu     sync.Mutex
	asked  time.Time   // the request was not sent before
	heard  time.Time   // when the answer came
	quiet  int         // how many pipelines rely on it
	roused []*Pipeline // those that have ceased to, until the fetcher has taken note
}

func (v *voucher) renew(asked, heard time.Time) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.asked = asked
	v.heard = heard
}

// seat is a pipeline's place with a fetcher or a writer.
type seat struct {
	loop   *brokerLoop
	member *active.Member[*Pipeline]
}

// These index a pipeline's seats.
const (
	writerSeat = iota
	fetcherSeat
)

// awake is the one reason for which fetchers and writers look at a pipeline.
const awake active.Reason = 1

// quieting is a pipeline's part in this.
type quieting struct {
	voucher *voucher // nil unless it is quiet
	seats   [2]seat
	stirred func(awake bool)
}

// sit gives the pipeline to a fetcher or a writer, or takes it away if l is nil.
func (p *Pipeline) sit(side int, l *brokerLoop) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now := p.seats[side].loop; now != l && (now == nil || now.routed != l) {
		p.move(side, l)
	}
}

// move changes one of the pipeline's seats. mu is held.
func (p *Pipeline) move(side int, l *brokerLoop) {
	s := &p.seats[side]
	if s.loop != nil {
		s.member.Remove()
	}
	*s = (seat{loop: l})
	if l != nil {
		s.member = l.awake.Add(p)
	}
	p.rouse()
}

// rouse ends a quiet, and tells everybody who follows changes. It belongs to every change that doesn't come from an
// answer. mu is held.
func (p *Pipeline) rouse() {
	if v := p.voucher; v != nil {
		p.takeProof()
		p.exposure.Rested(exposure.Sighting{At: p.stats.LastFetch, Position: p.tail.Position, Bytes: p.stats.Bytes})
		p.voucher = nil
		v.mu.Lock()
		v.quiet--
		v.roused = append(v.roused, p)
		v.mu.Unlock()
	}
	p.mark(p.flowing)
}

func (p *Pipeline) mark(is bool) {
	for _, s := range p.seats {
		if s.loop != nil {
			s.member.Mark(awake, is)
		}
	}
	p.stirred(is)
}

// Rouse makes fetchers and writers look at the pipeline again.
func (p *Pipeline) Rouse() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rouse()
}

// HaltQuietly is [Pipeline.Halt], but leaves a quiet pipeline in its fetcher's keeping, so that nobody has to look at it. It takes
// no answer any more.
func (p *Pipeline) HaltQuietly() {
	p.mu.Lock()
	quiet := p.voucher != nil
	p.flowing = p.flowing && !quiet
	p.mu.Unlock()
	if !quiet {
		p.Halt()
	}
}

// takeProof notes what [Pipeline.took] would have noted of the answers that have left a quiet pipeline out. mu is held.
func (p *Pipeline) takeProof() {
	v := p.voucher
	if v == nil {
		return
	}
	v.mu.Lock()
	asked, heard := v.asked, v.heard
	v.mu.Unlock()
	if heard.After(p.stats.LastFetch) {
		p.stats.LastFetch = heard
		p.stats.CaughtUp = heard
		p.reached = heard
		p.caught = asked
		p.exposure.Told(p.stats.SourceHigh, asked, p.tail.Position)
	}
}

// unfinished names what keeps a flowing pipeline from being quiet, or returns "". mu is held.
func (p *Pipeline) unfinished() string {
	switch end := p.stats.SourceHigh; {
	case !p.flowing:
		return "it is halted"
	case len(p.queue) > 0, p.inflight != nil, p.drain, p.txns.window != nil,
		p.tail.Position != end, p.walk.Position != end, p.stats.SourceEnd != end:
		return "it has records to copy"
	case p.todo.err != nil, p.todo.question != nil, p.suspect != nil, p.unexamined != nil, p.shadowing(), p.spooling():
		return "it needs its owner"
	case max(p.todo.start, min(p.allowedStart(), end)) > p.log.Start, p.start.overtaken:
		return "its log start has to move"
	case p.lastErr != "", p.stats.Verified != p.src.Epoch, p.mayShow < 0, p.setOpen, p.sourceTry > 0:
		return "it needs an answer of the source"
	}
	return ""
}

// spooling reports whether the spool has entries, which are trimmed after a while. mu is held.
func (p *Pipeline) spooling() bool {
	return p.ws.Spools != nil && (p.txns.window != nil || p.txns.spool.start < p.txns.spool.end)
}

// Spooling reports whether a [Needs].Chore may come up by the mere passing of time.
func (p *Pipeline) Spooling() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.spooling()
}

// fallQuiet makes the pipeline quiet if it has nothing left to do, and reports whether it did. q is its part of f's last request, whose
// response came at now.
func (p *Pipeline) fallQuiet(f *fetcher, q *asked, now time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.seats[fetcherSeat].loop != &f.brokerLoop:
		return false // Another fetcher has the pipeline now.
	case p.voucher != nil:
		return false // It is quiet already.
	case p.token != q.token || !p.stats.LastFetch.Equal(now):
		return false // Its position was reset since the request (token), or it has ignored the response, which so proves nothing.
	case p.walk.Position != q.spec.offset:
		return false // The fetch session would keep asking at another offset than the pipeline's.
	case p.unfinished() != "":
		return false // It has work left.
	}
	p.voucher = &f.voucher
	// all are empty, but hold memory
	p.queue = nil
	p.answers = nil
	p.gathered = chunks.Run{Eager: p.gathered.Eager, ChainEnd: p.gathered.ChainEnd}
	f.voucher.mu.Lock()
	f.voucher.quiet++
	f.voucher.mu.Unlock()
	p.mark(false)
	return true
}

// Audit names the work that a quiet pipeline has, or returns "". Anything else means that a change has not roused it.
func (p *Pipeline) Audit() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.voucher == nil || !p.flowing {
		return ""
	}
	return p.unfinished()
}

// A broker reads every partition of a session for each request, so only a longer wait saves it work. A record still ends the
// wait at once. The loss that the verdict names grows by twice the addition, and stays far below what counts as unheard.
const (
	manyQuiet = 1000
	quietMore = 250 * time.Millisecond
)

// quietWait returns how long a broker may hold a request for nothing but n quiet partitions.
func quietWait(n int, usual time.Duration) time.Duration {
	if n < manyQuiet {
		return usual
	}
	return usual + min(usual/2, quietMore)
}

// sleeper is what a fetcher keeps of a quiet pipeline. Its session has the rest of the request.
type sleeper struct {
	p     *Pipeline
	token uint64
	since time.Time
}

// releaseRoused takes the pipelines that others have roused out of the session's keeping.
func (f *fetcher) releaseRoused() {
	f.voucher.mu.Lock()
	roused := f.voucher.roused
	f.voucher.roused = nil
	f.voucher.mu.Unlock()
	for _, p := range roused {
		p.mu.Lock()
		again := p.voucher == &f.voucher // it has fallen quiet again since
		p.mu.Unlock()
		if k := partkey.Of(p.topic, p.partition); !again && f.sleepers[k].p == p {
			delete(f.sleepers, k)
			f.session.Release(k)
		}
	}
}

// rouseAll ends the quiet of all that f vouches for. Any goroutine may call it.
func (f *fetcher) rouseAll() {
	for _, p := range f.partitions() {
		p.mu.Lock()
		if p.voucher == &f.voucher {
			p.rouse()
		}
		p.mu.Unlock()
	}
}

// RouseUnheard rouses the quiet pipelines for which no answer has vouched since a time.
func (ws *Workers) RouseUnheard(since time.Time) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	for f := range ws.allFetchers {
		f.voucher.mu.Lock()
		lapsed := f.voucher.quiet > 0 && !f.voucher.heard.After(since)
		f.voucher.mu.Unlock()
		if lapsed {
			f.rouseAll()
		}
	}
}

// Vouched returns when the oldest of the requests was sent that quiet pipelines rely on, and when the newest was answered.
func (ws *Workers) Vouched() (asked, heard time.Time) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	for f := range ws.allFetchers {
		if f.ws != ws.lanes() {
			continue
		}
		v := &f.voucher
		v.mu.Lock()
		if v.quiet > 0 && (asked.IsZero() || v.asked.Before(asked)) {
			asked = v.asked
		}
		if v.quiet > 0 && v.heard.After(heard) {
			heard = v.heard
		}
		v.mu.Unlock()
	}
	return asked, heard
}
