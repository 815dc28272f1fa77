// Package backoff waits between two tries. It imports nothing of Lockstep, so that every package can use it.
package backoff

import (
	"context"
	"math/rand/v2"
	"time"
)

// Sleep waits for d, or until ctx ends. It reports whether ctx is still alive.
func Sleep(ctx context.Context, d time.Duration) bool { return SleepOrWake(ctx, d, nil) }

// SleepOrWake is like Sleep, but also returns when it receives from wake.
func SleepOrWake(ctx context.Context, d time.Duration, wake <-chan struct{}) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-wake:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// Doubled returns min(first × 2ⁿ, most), without overflowing.
func Doubled(n int, first, most time.Duration) time.Duration {
	n = max(n, 0)
	if first > most>>n {
		return most
	}
	return first << n
}

// Jitter shortens d by a random amount of at most d/part, so that callers that failed at the same time don't retry at the same time.
func Jitter(d time.Duration, part int) time.Duration {
	return d - rand.N(d/time.Duration(part)+1)
}

// Pauses is an exponential back-off for retries: each pause is twice as long as the previous pause, up to a maximum.
type Pauses struct {
	first, most time.Duration
	n           int
}

// New returns a back-off. The parameter first is its first pause, and most is its longest pause.
func New(first, most time.Duration) *Pauses { return &Pauses{first: first, most: most} }

// Next returns the next pause.
func (p *Pauses) Next() time.Duration {
	p.n++
	return Doubled(p.n-1, p.first, p.most)
}

// Sleep waits for the next pause, and reports whether ctx is still alive.
func (p *Pauses) Sleep(ctx context.Context) bool { return Sleep(ctx, p.Next()) }

// Reset begins the series again.
func (p *Pauses) Reset() { p.n = 0 }

// After returns the next pause of an exponential back-off, for a caller that stores the previous pause itself. The result is 2 × last, kept
// within the range [first, most].
func After(last, first, most time.Duration) time.Duration { return max(Doubled(1, last, most), first) }
