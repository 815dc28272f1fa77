package pipeline

import (
	"cmp"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ratelimit"
)

// Under a rate limit, partitions that are caught up are fetched first. The other partitions are the backlog. The backlog gets separate
// requests, outside of the fetch session, so that the two kinds never compete for the room in a response. Partitions that zero_loss
// protects never wait for the limit. Their bytes count against the limit, and the other partitions get the rest.

const (
	// caughtUpFor is how long a partition counts as caught up after it was last at the source's end.
	caughtUpFor = time.Minute
	// caughtUpLag is the number of offsets by which a partition may lag and still count as caught up.
	caughtUpLag = 100
	// suspendLimitFor is how long [Pipeline.SuspendRateLimit] exempts a partition from the rate limit. It is longer than a failover's
	// longest request to the source.
	suspendLimitFor = 15 * time.Second
	// withheldFor is how long a partition counts as rate-limited after the limit has kept it out of a request.
	withheldFor = 5 * time.Second
)

// rateClass is a partition's precedence under the mirror's limit in bytes per second: caught up, backlog, or urgent and so exempt.
type rateClass uint8

const (
	classCaughtUp rateClass = iota
	classBacklog            // gets the bytes that the caught-up partitions don't use
	// classUrgent is exempt from the rate limit, and its bytes are not counted. It applies while a failover waits for the partition. It
	// also applies while zero_loss makes clients wait for a partition whose old records are still being copied.
	classUrgent
)

// rateLimitState holds one partition's timestamps for the mirror's limit in bytes per second. They show whether the partition is caught up,
// is exempt from the limit, or has lately been delayed by it.
type rateLimitState struct {
	reachedEndAt time.Time // when a response last reached the source's end
	urgentUntil  time.Time // until when the partition is exempt from the limit
	withheldAt   time.Time // when the limit last kept the partition out of a request
}

// SuspendRateLimit exempts the pipeline from the rate limit for some seconds.
func (p *Pipeline) SuspendRateLimit() {
	p.mu.Lock()
	now := time.Now()
	waited := p.limited(now)
	p.urgentUntil = now.Add(suspendLimitFor)
	p.withheldAt = time.Time{}
	p.mu.Unlock()
	if waited {
		p.wakeWorkers()
	}
}

// limited reports whether the rate limit has lately delayed the pipeline. mu is held.
func (p *Pipeline) limited(now time.Time) bool { return now.Sub(p.withheldAt) < withheldFor }

// rateClass returns how the rate limit treats a fetch of the partition at the given offset: as urgent, as caught up, or as a backlog. mu is
// held.
func (p *Pipeline) rateClass(offset int64, now time.Time) rateClass {
	switch end := p.stats.SourceEnd; {
	case now.Before(p.urgentUntil), p.prio.hold == Held && p.copiesOld():
		return classUrgent
	case now.Sub(p.reachedEndAt) < caughtUpFor, end >= 0 && end-offset <= caughtUpLag:
		return classCaughtUp
	}
	return classBacklog
}

// pacer applies the mirror's limit in bytes per second to one fetcher. It selects the partitions that may be in the next Fetch request, and
// counts the response's bytes against the limit.
type pacer struct {
	reader ratelimit.Reader
	// permit is the rate limiter's decision about the request in flight: which partitions the request may contain, and how many bytes it
	// may fetch.
	permit  ratelimit.Permit
	bytes   [classUrgent + 1]int // the bytes of the current response, by rateClass
	turn    int                  // the index of the partition that comes first in the next request for the backlog
	hasIdle bool                 // the fetch session has idle partitions, which count as caught up
	exempt  bool                 // zero_loss protects the fetcher's partitions
}

// admitsIdle reports whether the rate limit allows a Fetch that lists no partition. Such a Fetch still polls the caught-up partitions that
// are in the fetch session.
func (c *pacer) admitsIdle() bool { return c.hasIdle && c.permit.CaughtUp && !c.forBacklog() }

func (c *pacer) forBacklog() bool { return c.permit.Limited && c.permit.Backlog }

// admit returns the partitions that the rate limit allows in the next request, and the request's maximum wait. If no partition is allowed,
// the duration says when to call admit again. most is the size limit of the response.
func (c *pacer) admit(list []fetchPart, wait time.Duration, most int32, now time.Time) ([]fetchPart, time.Duration) {
	if c.exempt {
		c.permit = ratelimit.Permit{CaughtUp: true, MaxBytes: most}
		c.bytes = [classUrgent + 1]int{}
		return list, wait
	}
	has := [classUrgent + 1]bool{classCaughtUp: c.hasIdle}
	for i := range list {
		has[list[i].spec.class] = true
	}
	// Ask the rate limiter what may be fetched. p.Limited says that a limit is set, and p.Backlog that the lagging partitions may be
	// fetched now. Lagging partitions get a request of their own, so the switch below clears p.Backlog if other partitions must go first.
	p := c.reader.Permit(now, has[classBacklog] && !has[classUrgent], most)
	due := p.Backlog
	switch {
	case !p.Limited:
	case has[classUrgent]:
		// A failover or clients wait for an urgent partition, so the backlog doesn't get this request.
		p.Backlog = false
	case has[classCaughtUp] && c.forBacklog():
		// The last request was for the backlog. The caught-up partitions get this request, so that they don't fall behind.
		p.Backlog = false
	}
	if has[classUrgent] {
		p.MaxBytes = most
	}
	c.permit = p
	c.bytes = [classUrgent + 1]int{}
	if !p.Limited {
		return list, wait
	}
	allowed := [...]bool{classCaughtUp: p.CaughtUp, classBacklog: due, classUrgent: true}
	list = slices.DeleteFunc(list, func(a fetchPart) bool {
		if !allowed[a.spec.class] {
			a.p.mu.Lock()
			defer a.p.mu.Unlock()
			a.p.withheldAt = now
			return true
		}
		return (a.spec.class == classBacklog) != p.Backlog
	})
	switch {
	case p.Backlog:
		slices.SortFunc(list, func(a, b fetchPart) int { return cmp.Compare(uint32(a.index-c.turn), uint32(b.index-c.turn)) })
		return list, min(wait, busyWait)
	case due:
		return list, 0
	case p.RetryAfter > 0:
		return list, min(wait, p.RetryAfter)
	}
	return list, wait
}

// chargeResponse counts a response's bytes against the limit. last is the highest index in list that got records, or -1.
func (c *pacer) chargeResponse(list []fetchPart, last int, now time.Time) {
	if c.exempt {
		c.reader.Limiter.Charge(now, c.bytes[classCaughtUp]+c.bytes[classBacklog])
		return
	}
	c.reader.Done(now, c.permit, c.bytes[classCaughtUp], c.bytes[classBacklog])
	if c.forBacklog() && last >= 0 {
		c.turn = list[last].index + 1
	}
}

// prepay counts n bytes against the limit in advance, for one of several concurrent requests. It returns false, and counts nothing, if the
// limit doesn't allow the request now.
func (c *pacer) prepay(a fetchPart, n int) bool {
	now := time.Now()
	if admitted, _ := c.admit([]fetchPart{a}, 0, int32(n), now); len(admitted) == 0 {
		return false
	}
	c.bytes[a.spec.class] = n
	c.chargeResponse(nil, -1, now)
	return true
}

// chargeDifference counts n more bytes against the rate limit. It corrects the estimate that prepay counted before a request, once the
// response's real size is known. n is negative if the estimate was too high.
func (c *pacer) chargeDifference(r rateClass, n int) {
	c.permit = ratelimit.Permit{}
	c.bytes = [classUrgent + 1]int{}
	c.bytes[r] = n
	c.chargeResponse(nil, -1, time.Now())
}
