// Package ratelimit holds a mirror to a number of bytes per second, and lets partitions that are caught up go first.
//
// The size of a Fetch answer is known only afterwards, so the limiter keeps debts, not tokens. There are two. Live
// traffic, of partitions that are caught up, waits only for its own debt. A backlog waits for the debt of all traffic,
// and so gets what the live traffic leaves.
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
	// credit is for how long an unused rate is saved up.
	credit = time.Second
	// turns is into how many requests a second's bytes are divided.
	turns = 4
	// leastTurn keeps the requests of a very low rate from being mostly headers.
	leastTurn = 16 << 10
	// mostOwed bounds the debt that live traffic leaves to a backlog, which would otherwise wait long after a peak.
	mostOwed = 30 * time.Second
	// recheck is how soon a waiter notices a new rate.
	recheck = 250 * time.Millisecond
)

// Rates are bytes per second. The zero value sets no limit.
type Rates struct {
	Live int64 // for live traffic alone
	All  int64 // for live traffic and backlogs together
}

// debt is the bytes that were taken ahead of a rate.
type debt struct {
	paid  float64 // all bytes that the rate has allowed so far
	taken float64
}

func (d *debt) pay(rate int64, elapsed time.Duration) {
	d.paid = min(d.paid+float64(rate)*elapsed.Seconds(), d.taken+float64(rate)*credit.Seconds())
}

// owe takes n bytes, but forgives those that would take longer than mostOwed to pay.
func (d *debt) owe(n int, rate int64) {
	d.taken += min(float64(n), max(d.paid+float64(rate)*mostOwed.Seconds()-d.taken, 0))
}

// until returns how long it takes to pay up to a mark.
func (d *debt) until(mark float64, rate int64) time.Duration {
	// Bytes that were booked before the mark may have been given back, and nobody pays for those.
	mark = min(mark, d.taken)
	if mark <= d.paid {
		return 0
	}
	return max(time.Duration(min((mark-d.paid)/float64(rate), recheck.Seconds())*float64(time.Second)), time.Millisecond)
}

// Limiter is one instance's share of a mirror's limit. The zero value limits nothing, and so does a nil Limiter.
type Limiter struct {
	mu        sync.Mutex
	rates     Rates
	at        time.Time // up to when the debts are paid
	live, all debt
	liveBytes int64
	held      time.Time // when somebody last had to wait
	left      []Reader  // the turns that callers of Wait have booked and not taken, oldest first
}

// Set changes the rates. What is owed is then paid at the new ones.
func (l *Limiter) Set(r Rates, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.pay(now)
	if r == (Rates{}) {
		l.live.paid = l.live.taken
		l.all.paid = l.all.taken
		l.held = time.Time{}
	} else {
		r = Rates{max(r.Live, 1), max(r.All, 1)}
	}
	l.rates = r
}

// pay reports whether there is a limit. mu is held.
func (l *Limiter) pay(now time.Time) bool {
	if elapsed := now.Sub(l.at); elapsed > 0 {
		l.live.pay(l.rates.Live, elapsed)
		l.all.pay(l.rates.All, elapsed)
		l.at = now
	}
	return l.rates != Rates{}
}

// Use returns the live bytes so far, and when the limit last made somebody wait.
func (l *Limiter) Use() (liveBytes int64, held time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.liveBytes, l.held
}

// Charge counts n bytes of live traffic that has not waited for the limit. The debt that it leaves to others is bounded.
func (l *Limiter) Charge(now time.Time, n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.liveBytes += int64(n)
	if l.pay(now) {
		l.live.owe(n, l.rates.Live)
		l.all.owe(n, l.rates.All)
	}
}

// Wait returns when n bytes of a backlog may be moved, and counts them. If ctx ends first, the next call gets this one's
// turn. Callers that give up and ask again would otherwise run up a debt that is never paid.
func (l *Limiter) Wait(ctx context.Context, n int) error {
	if l == nil {
		return nil
	}
	r := l.resume()
	for {
		now := time.Now()
		p := r.permit(now, true, n, n)
		if p.Backlog {
			r.Done(now, p, 0, n)
			return nil
		}
		if !backoff.Sleep(ctx, p.Again) {
			l.leave(r)
			return ctx.Err()
		}
	}
}

// resume returns a reader that has the oldest turn that was left, or else none.
func (l *Limiter) resume() Reader {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.left) == 0 {
		return Reader{Limiter: l}
	}
	r := l.left[0]
	l.left = l.left[1:]
	return r
}

func (l *Limiter) leave(r Reader) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.left = append(l.left, r)
	slices.SortFunc(l.left, func(a, b Reader) int { return cmp.Compare(a.turn, b.turn) })
}

// Reader sends one request at a time. Readers with a backlog take turns in the order in which they have asked.
type Reader struct {
	Limiter *Limiter

	booked int     // the bytes of its next turn, which are counted already
	turn   float64 // that turn comes when so much is paid
}

// Permit says which partitions the next request may ask for.
type Permit struct {
	Limited       bool // there is a limit
	Live, Backlog bool
	MaxBytes      int32         // of the answer
	Again         time.Duration // when to ask again for what is not permitted
}

// Permit decides about a request whose answer may have up to most bytes. backlog says that a partition is behind. Call
// Done after the request.
func (r *Reader) Permit(now time.Time, backlog bool, most int32) Permit {
	return r.permit(now, backlog, min(leastTurn, int(most)), int(most))
}

func (r *Reader) permit(now time.Time, backlog bool, least, most int) Permit {
	p := Permit{Live: true, Backlog: true, MaxBytes: int32(most)}
	l := r.Limiter
	if l == nil {
		return p
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.pay(now) {
		r.booked = 0
		return p
	}
	p.Limited = true
	size := func(rate int64) int { return int(min(max(rate/turns, int64(least)), int64(most))) }
	if backlog && r.booked == 0 {
		r.booked = size(l.rates.All)
		r.turn = l.all.taken
		l.all.taken += float64(r.booked)
	}
	p.MaxBytes = int32(size(l.rates.Live))
	p.Again = l.live.until(l.live.taken, l.rates.Live)
	p.Live = p.Again == 0
	p.Backlog = backlog && p.Live
	if p.Backlog {
		p.Again = l.all.until(r.turn, l.rates.All)
		if p.Again > 0 {
			p.Backlog = false
		} else {
			p.MaxBytes = int32(r.booked)
		}
	}
	if p.Again > 0 {
		l.held = now
	}
	return p
}

// Done counts the bytes that a request has brought.
func (r *Reader) Done(now time.Time, p Permit, live, backlog int) {
	l := r.Limiter
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.liveBytes += int64(live)
	if !l.pay(now) {
		return
	}
	if p.Backlog {
		backlog -= r.booked
		r.booked = 0
	}
	l.live.taken += float64(live)
	l.all.owe(live, l.rates.All)
	l.all.taken += float64(backlog)
}
