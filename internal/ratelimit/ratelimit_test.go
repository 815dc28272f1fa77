package ratelimit

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

const mb = 1 << 20

// source is a broker whose partitions have an endless backlog, live traffic, or both.
type source struct {
	Reader
	batch, liveRate int // the least size of a backlog's response; bytes per second
	waiting         int // live bytes
	live, backlog   int // fetched
	mostWaiting     int
}

// run lets each source ask every 10 ms.
func run(l *Limiter, now *time.Time, d time.Duration, all ...*source) {
	for end := now.Add(d); now.Before(end); *now = now.Add(10 * time.Millisecond) {
		for _, s := range all {
			s.Limiter, s.waiting = l, s.waiting+s.liveRate/100
			s.mostWaiting = max(s.mostWaiting, s.waiting)
			p := s.Permit(*now, s.batch > 0, 16*mb)
			var live, backlog int
			if p.CaughtUp {
				live = min(s.waiting, int(p.MaxBytes))
			}
			if p.Backlog && s.batch > 0 {
				backlog = max(int(p.MaxBytes)-live, s.batch)
			}
			s.Done(*now, p, live, backlog)
			s.waiting -= live
			s.live += live
			s.backlog += backlog
		}
	}
}

func limited(rate int64) (*Limiter, *time.Time) {
	l, now := &Limiter{}, time.Unix(1e9, 0)
	l.Set(Rates{rate, rate}, now)
	return l, &now
}

func TestBacklogsShareWhatLiveTrafficLeaves(t *testing.T) {
	l, now := limited(10 * mb)
	a := &source{batch: 1}
	b := &source{batch: 1, liveRate: 2 * mb}
	c := &source{liveRate: 4 * mb}
	run(l, now, 100*time.Second, a, b, c)
	require.InEpsilon(t, 1000*mb, a.backlog+b.backlog+b.live+c.live, 0.02)
	require.InEpsilon(t, a.backlog, b.backlog, 0.05)
	require.Less(t, c.mostWaiting, mb/4, "live traffic does not wait")
	bytes, held := l.Usage()
	require.EqualValues(t, b.live+c.live, bytes)
	require.WithinDuration(t, *now, held, time.Second)
}

func TestABatchAboveTheLimitHoldsUpNoLiveTraffic(t *testing.T) {
	l, now := limited(100 << 10)
	a, b := &source{batch: mb}, &source{liveRate: 10 << 10}
	run(l, now, 1000*time.Second, a, b)
	require.InEpsilon(t, 1000*100<<10, a.backlog+b.live, 0.03)
	require.Less(t, b.mostWaiting, 1<<10)
}

func TestLiveTrafficIsLimitedToo(t *testing.T) {
	l, now := limited(mb)
	a := &source{liveRate: 5 * mb}
	run(l, now, 100*time.Second, a)
	require.InEpsilon(t, 100*mb, a.live, 0.02)
}

func TestANewRateCountsAtOnce(t *testing.T) {
	l, now := limited(1 << 10)
	a := &source{batch: mb}
	run(l, now, time.Second, a)
	require.Equal(t, mb, a.backlog)
	l.Set(Rates{10 * mb, 10 * mb}, *now)
	run(l, now, 10*time.Second, a)
	require.InEpsilon(t, 100*mb, a.backlog, 0.05)

	l.Set(Rates{}, *now)
	require.Equal(t, Permit{CaughtUp: true, Backlog: true, MaxBytes: mb}, a.Permit(*now, true, mb))
	_, held := l.Usage()
	require.Zero(t, held)
}

func TestWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l *Limiter
		require.NoError(t, l.Wait(t.Context(), mb))
		l = &Limiter{}
		l.Set(Rates{mb, mb}, time.Now())
		began := time.Now()
		for range 11 {
			require.NoError(t, l.Wait(t.Context(), mb))
		}
		require.InDelta(t, 10, time.Since(began).Seconds(), 0.1) // on the bubble's clock
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		require.ErrorIs(t, l.Wait(ctx, mb), context.Canceled)
	})
}

// A fill waits for one second at most, and then asks again.
func TestWaitersThatGiveUpLeaveNoDebt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const fills = 4
		l := &Limiter{}
		l.Set(Rates{mb / 2, mb / 2}, time.Now())
		var moved atomic.Int64
		var wg sync.WaitGroup
		for range fills {
			wg.Go(func() {
				for began := time.Now(); time.Since(began) < 2*time.Minute; {
					turn, cancel := context.WithTimeout(t.Context(), time.Second)
					if l.Wait(turn, mb) == nil {
						moved.Add(1)
					}
					cancel()
				}
			})
		}
		wg.Wait()
		require.InDelta(t, 60, moved.Load(), 2)
		backlog := Reader{Limiter: l}
		backlog.Permit(time.Now(), true, mb)
		time.Sleep((fills + 1) * 2 * time.Second)
		require.True(t, backlog.Permit(time.Now(), true, mb).Backlog, "a new topic waits only for one batch of each fill")
	})
}

func TestATurnComesAlthoughAnEarlierOneWasNotUsedUp(t *testing.T) {
	l, now := &Limiter{}, time.Now()
	l.Set(Rates{CaughtUp: 1000, All: 1000}, now)
	first, second := Reader{Limiter: l}, Reader{Limiter: l}
	p := first.permit(now, true, 10_000, 10_000)
	require.False(t, second.permit(now, true, 100, 100).Backlog)
	first.Done(now, p, 0, 1)
	require.True(t, second.permit(now.Add(time.Minute), true, 100, 100).Backlog)
}
