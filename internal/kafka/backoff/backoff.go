// Package backoff waits between two tries. It imports nothing of Lockstep, so that every package can use it.
package backoff

import (
	"context"
	"math/rand/v2"
	"time"
)

// Sleep waits for d, or until ctx ends. It reports whether ctx is still alive.
func Sleep(ctx context.Context, d time.Duration) bool { return SleepOrWake(ctx, d, nil) }

// SleepOrWake is Sleep, which a value from wake ends early.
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

// Doubled returns first doubled n times, but no more than most.
func Doubled(n int, first, most time.Duration) time.Duration {
	n = max(n, 0)
	if first > most>>n {
		return most
	}
	return first << n
}

// Spread shortens d at random, by at most 1/part of it, so that those who failed together don't try again together.
func Spread(d time.Duration, part int) time.Duration {
	return d - rand.N(d/time.Duration(part)+1)
}

// Pauses is a series of pauses, each twice as long as the one before it.
type Pauses struct {
	first, most time.Duration
	n           int
}

// New returns the series that begins with first and grows up to most.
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

// After returns the pause that follows last, for a caller that keeps the pause itself. After 0 comes first.
func After(last, first, most time.Duration) time.Duration { return max(Doubled(1, last, most), first) }
