package pipeline

import (
	"cmp"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ratelimit"
)

// Under a limit in bytes per second, partitions that are caught up go first. The others are the backlog. It gets
// requests of its own, outside of the fetch session, so that the two never compete for the room in an answer. Protected
// partitions never wait for the limit, and the others get what those leave of it.

const (
	// liveFor is for how long a partition goes first after it was at the source's end.
	liveFor = time.Minute
	// liveLag is the number of offsets by which any partition may lag and go first.
	liveLag = 100
	// hurryFor outlasts a stop's longest question to the source.
	hurryFor = 15 * time.Second
	// withheldFor is for how long a partition counts as held back by the limit.
	withheldFor = 5 * time.Second
)

// rank is a partition's claim under a limit.
type rank uint8

const (
	live    rank = iota
	backlog      // gets what the live ones leave
	hurried      // a stop waits for it, or clients wait for its rebuild, so its bytes don't count
)

// ranking is a pipeline's part of the limit.
type ranking struct {
	reached  time.Time // when an answer last reached the source's end
	hurry    time.Time // until when it is hurried
	withheld time.Time // when the limit last kept it out of a request
}

// Hurry frees the pipeline from the limit for some seconds.
func (p *Pipeline) Hurry() {
	p.mu.Lock()
	now := time.Now()
	waited := p.limited(now)
	p.hurry = now.Add(hurryFor)
	p.withheld = time.Time{}
	p.mu.Unlock()
	if waited {
		p.kick()
	}
}

// limited reports whether the limit has lately held the pipeline back. mu is held.
func (p *Pipeline) limited(now time.Time) bool { return now.Sub(p.withheld) < withheldFor }

// rank is for a fetch at an offset. mu is held.
func (p *Pipeline) rank(offset int64, now time.Time) rank {
	switch end := p.stats.SourceEnd; {
	case now.Before(p.hurry), p.standing.demand == Held && p.copiesOld():
		return hurried
	case now.Sub(p.reached) < liveFor, end >= 0 && end-offset <= liveLag:
		return live
	}
	return backlog
}

// pacer is a fetcher's part of the limit.
type pacer struct {
	reader ratelimit.Reader
	permit ratelimit.Permit // of the request under way; Limited and Backlog together mean that it is for the backlog
	bytes  [hurried + 1]int // of its answer, by rank
	turn   int              // the backlog begins with the partition at this index
	quiet  bool             // the session keeps quiet partitions, which are live ones
	exempt bool             // its partitions are protected
}

// admitsQuiet reports whether the next request may be sent for the quiet partitions alone.
func (c *pacer) admitsQuiet() bool { return c.quiet && c.permit.Live && !c.forBacklog() }

func (c *pacer) forBacklog() bool { return c.permit.Limited && c.permit.Backlog }

// admit returns the partitions that the limit lets into the next request, and for how long a broker may hold it. If
// there is none, it is the time after which to ask again. An answer may have most bytes.
func (c *pacer) admit(list []asked, wait time.Duration, most int32, now time.Time) ([]asked, time.Duration) {
	if c.exempt {
		c.permit = ratelimit.Permit{Live: true, MaxBytes: most}
		c.bytes = [hurried + 1]int{}
		return list, wait
	}
	has := [hurried + 1]bool{live: c.quiet}
	for i := range list {
		has[list[i].spec.rank] = true
	}
	// The permit says whether a limit applies (Limited), and whether it has room for the backlog. If Backlog stays set, this request is
	// for the backlog alone.
	p := c.reader.Permit(now, has[backlog] && !has[hurried], most)
	due := p.Backlog
	switch {
	case !p.Limited:
	case has[hurried]:
		// A failover or clients wait for a hurried partition, so the backlog doesn't get this request.
		p.Backlog = false
	case has[live] && c.forBacklog():
		// The last request was for the backlog, so the partitions that are caught up (live) get this one, and don't fall behind.
		p.Backlog = false
	}
	if has[hurried] {
		p.MaxBytes = most
	}
	c.permit = p
	c.bytes = [hurried + 1]int{}
	if !p.Limited {
		return list, wait
	}
	allowed := [...]bool{live: p.Live, backlog: due, hurried: true}
	list = slices.DeleteFunc(list, func(a asked) bool {
		if !allowed[a.spec.rank] {
			a.p.mu.Lock()
			defer a.p.mu.Unlock()
			a.p.withheld = now
			return true
		}
		return (a.spec.rank == backlog) != p.Backlog
	})
	switch {
	case p.Backlog:
		slices.SortFunc(list, func(a, b asked) int { return cmp.Compare(uint32(a.at-c.turn), uint32(b.at-c.turn)) })
		return list, min(wait, busyWait)
	case due:
		return list, 0
	case p.Again > 0:
		return list, min(wait, p.Again)
	}
	return list, wait
}

// done counts an answer. last is the highest index in list that got records, or -1.
func (c *pacer) done(list []asked, last int, now time.Time) {
	if c.exempt {
		c.reader.Limiter.Charge(now, c.bytes[live]+c.bytes[backlog])
		return
	}
	c.reader.Done(now, c.permit, c.bytes[live], c.bytes[backlog])
	if c.forBacklog() && last >= 0 {
		c.turn = list[last].at + 1
	}
}

// prepay counts n bytes for one of several requests that are under way at once, unless the limit holds it back.
func (c *pacer) prepay(a asked, n int) bool {
	now := time.Now()
	if admitted, _ := c.admit([]asked{a}, 0, int32(n), now); len(admitted) == 0 {
		return false
	}
	c.bytes[a.spec.rank] = n
	c.done(nil, -1, now)
	return true
}

// settle counts the bytes by which an answer has exceeded what was prepaid. They may be negative.
func (c *pacer) settle(r rank, n int) {
	c.permit = ratelimit.Permit{}
	c.bytes = [hurried + 1]int{}
	c.bytes[r] = n
	c.done(nil, -1, time.Now())
}
