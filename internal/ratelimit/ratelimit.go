// Package ratelimit limits a mirror to a number of bytes per second, and gives priority to partitions that are caught up.
//
// The size of a Fetch response is known only after the response has arrived. So the limiter doesn't hand out tokens in advance, but counts
// the bytes that were fetched beyond the rate as a debt. It keeps two debts: one for the partitions that are caught up, and one for all
// partitions. Partitions that are caught up wait only until their own debt is paid. Partitions with a backlog wait until the debt of all
// partitions is paid, and so get only the rest of the rate.
package ratelimit

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

const (
	// maxSavedTime limits bursts. A mirror that fetches less than its rate can save the unused bytes for later, but only as many as the
	// rate allows in this time.
	maxSavedTime = time.Second
	// requestsPerSecond sets the size of requests under a limit: one request may fetch the bytes of one second, divided by this number.
	requestsPerSecond = 4
	// minRequestBytes is the lower bound on the bytes that one request may fetch. Without it, the traffic at a very low rate would be
	// mostly headers.
	minRequestBytes = 16 << 10
	// maxDebtTime is the longest time for which a past peak of traffic can delay the partitions with a backlog. These partitions get only
	// the part of the rate that caught-up partitions leave over. If caught-up partitions exceed the rate, the backlog waits until the
	// excess is made up for. Any excess that would make this wait longer than maxDebtTime is ignored.
	maxDebtTime = 30 * time.Second
	// recheckInterval is the longest time that a caller waits before it checks the limit again, and so notices a new rate.
	recheckInterval = 250 * time.Millisecond
)

// Rates are the limits, in bytes per second, at which one instance may fetch for a mirror: one limit for the partitions that are caught up,
// and one for all partitions. The zero value sets no limit.
type Rates struct {
	CaughtUp int64 // the limit for the partitions that are caught up
	All      int64 // the limit for all partitions together, including those with a backlog
}

// debt is a rate limiter's account of the bytes that were fetched and the bytes that the rate has allowed so far. While more bytes were
// fetched than allowed, further requests must wait.
type debt struct {
	paid  float64 // all bytes that the rate has allowed so far
	taken float64
}

func (d *debt) pay(rate int64, elapsed time.Duration) {
	d.paid = min(d.paid+float64(rate)*elapsed.Seconds(), d.taken+float64(rate)*maxSavedTime.Seconds())
}

// addCapped adds n bytes to the debt, but not beyond the amount that the rate pays off within maxDebtTime.
func (d *debt) addCapped(n int, rate int64) {
	d.taken += min(float64(n), max(d.paid+float64(rate)*maxDebtTime.Seconds()-d.taken, 0))
}

// waitTime returns how long a request must wait until the rate has allowed a total of target bytes. d.paid is the total that the rate has
// allowed so far. The result is at most recheckInterval.
func (d *debt) waitTime(target float64, rate int64) time.Duration {
	// target may include bytes that a request had reserved and then didn't fetch. The caller needn't wait for those bytes.
	target = min(target, d.taken)
	if target <= d.paid {
		return 0
	}
	return max(time.Duration(min((target-d.paid)/float64(rate), recheckInterval.Seconds())*float64(time.Second)), time.Millisecond)
}

// Limiter is a rate limiter that enforces one instance's share of a mirror's limit in bytes per second. The zero value limits nothing, and
// neither does a nil Limiter.
type Limiter struct {
	mu            sync.Mutex
	rates         Rates
	paidUntil     time.Time // the time up to which the bytes that the rates allow have been credited to caughtUp and all
	caughtUp, all debt
	caughtUpBytes int64
	lastThrottled time.Time // when the limit last made a caller wait
	// abandoned holds the bytes that calls of Wait had reserved before they were cancelled, oldest first. Later calls of Wait take over
	// these reservations.
	abandoned []Reader
}

// Set changes the limits in bytes per second. Bytes that were already fetched in excess still delay further requests, by a time that
// follows from the new limits.
func (l *Limiter) Set(r Rates, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.pay(now)
	if r == (Rates{}) {
		l.caughtUp.paid = l.caughtUp.taken
		l.all.paid = l.all.taken
		l.lastThrottled = time.Time{}
	} else {
		r = Rates{max(r.CaughtUp, 1), max(r.All, 1)}
	}
	l.rates = r
}

// pay credits the bytes that the limits have allowed since the last call. It updates both accounts of fetched and allowed bytes: l.caughtUp
// and l.all. It reports whether a limit is set. The caller must hold mu.
func (l *Limiter) pay(now time.Time) bool {
	if elapsed := now.Sub(l.paidUntil); elapsed > 0 {
		l.caughtUp.pay(l.rates.CaughtUp, elapsed)
		l.all.pay(l.rates.All, elapsed)
		l.paidUntil = now
	}
	return l.rates != Rates{}
}

// Usage returns the total bytes fetched for caught-up partitions, and the time at which the limit last made a caller wait.
func (l *Limiter) Usage() (caughtUpBytes int64, lastThrottled time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.caughtUpBytes, l.lastThrottled
}

// Charge counts n bytes of a fetch that was exempt from the limit. The bytes count as traffic of caught-up partitions. They delay other
// requests, but by no more than maxDebtTime.
func (l *Limiter) Charge(now time.Time, n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.caughtUpBytes += int64(n)
	if l.pay(now) {
		l.caughtUp.addCapped(n, l.rates.CaughtUp)
		l.all.addCapped(n, l.rates.All)
	}
}

// Wait blocks until the limit allows n bytes to be transferred for partitions with a backlog, and counts those bytes.
//
// Wait reserves the bytes before it blocks. If ctx ends first, the next call of Wait takes over the reservation. Otherwise callers that
// give up and retry would reserve bytes again and again, faster than the rate allows them.
func (l *Limiter) Wait(ctx context.Context, n int) error {
	if l == nil {
		return nil
	}
	r := l.takeAbandoned()
	for {
		now := time.Now()
		p := r.permit(now, true, n, n)
		if p.Backlog {
			r.Done(now, p, 0, n)
			return nil
		}
		if !backoff.Sleep(ctx, p.RetryAfter) {
			l.abandon(r)
			return ctx.Err()
		}
	}
}

// takeAbandoned returns a Reader for a new call of [Limiter.Wait]. Wait reserves its bytes before it blocks, so a cancelled call leaves
// reserved bytes behind. The returned Reader takes over the oldest such reservation, if there is one.
func (l *Limiter) takeAbandoned() Reader {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.abandoned) == 0 {
		return Reader{Limiter: l}
	}
	r := l.abandoned[0]
	l.abandoned = l.abandoned[1:]
	return r
}

func (l *Limiter) abandon(r Reader) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.abandoned = append(l.abandoned, r)
	slices.SortFunc(l.abandoned, func(a, b Reader) int { return cmp.Compare(a.readyAt, b.readyAt) })
}

// Reader is a handle on a mirror's rate limiter for one caller that sends Fetch requests one at a time. It holds the caller's reservation
// of bytes for partitions with a backlog. Reservations are served in the order in which they were made.
type Reader struct {
	Limiter *Limiter

	reserved int // the bytes reserved for the next request that fetches a backlog; the limiter has already counted them
	// readyAt is the reservation's place in the queue, in bytes. The reserved bytes may be fetched once the limit has allowed this many
	// bytes in total (Limiter.all.paid).
	readyAt float64
}

// Permit is the rate limiter's decision about a mirror's next Fetch request. It says how many bytes the request may fetch, and which
// partitions it may include: those that are caught up, and those with a backlog.
type Permit struct {
	Limited           bool // whether a limit is set at all
	CaughtUp, Backlog bool
	MaxBytes          int32 // the maximum size of the response
	// If CaughtUp or Backlog is false, the request must leave those partitions out. RetryAfter is then how long to wait before asking for
	// another Permit.
	RetryAfter time.Duration
}

// Permit decides what the next Fetch request may fetch. The argument most is the largest response size that the caller wants, and backlog
// says whether some partition is behind. The caller must call Done after the request.
func (r *Reader) Permit(now time.Time, backlog bool, most int32) Permit {
	return r.permit(now, backlog, min(minRequestBytes, int(most)), int(most))
}

func (r *Reader) permit(now time.Time, backlog bool, least, most int) Permit {
	p := Permit{CaughtUp: true, Backlog: true, MaxBytes: int32(most)}
	l := r.Limiter
	if l == nil {
		return p
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.pay(now) {
		r.reserved = 0
		return p
	}
	p.Limited = true
	size := func(rate int64) int { return int(min(max(rate/requestsPerSecond, int64(least)), int64(most))) }
	if backlog && r.reserved == 0 {
		r.reserved = size(l.rates.All)
		r.readyAt = l.all.taken
		l.all.taken += float64(r.reserved)
	}
	p.MaxBytes = int32(size(l.rates.CaughtUp))
	p.RetryAfter = l.caughtUp.waitTime(l.caughtUp.taken, l.rates.CaughtUp)
	p.CaughtUp = p.RetryAfter == 0
	p.Backlog = backlog && p.CaughtUp
	if p.Backlog {
		p.RetryAfter = l.all.waitTime(r.readyAt, l.rates.All)
		if p.RetryAfter > 0 {
			p.Backlog = false
		} else {
			p.MaxBytes = int32(r.reserved)
		}
	}
	if p.RetryAfter > 0 {
		l.lastThrottled = now
	}
	return p
}

// Done counts the bytes that a request has fetched, for caught-up partitions and for partitions with a backlog.
func (r *Reader) Done(now time.Time, p Permit, caughtUp, backlog int) {
	l := r.Limiter
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.caughtUpBytes += int64(caughtUp)
	if !l.pay(now) {
		return
	}
	if p.Backlog {
		backlog -= r.reserved
		r.reserved = 0
	}
	l.caughtUp.taken += float64(caughtUp)
	l.all.addCapped(caughtUp, l.rates.All)
	l.all.taken += float64(backlog)
}
