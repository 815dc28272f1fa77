package keeper

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// Stalled implements [zeroloss.Gate].
func (k *Keeper) Stalled() bool { return k.stalls.Load() && k.Grace() == 0 }

// Grace implements [zeroloss.Gate].
func (k *Keeper) Grace() time.Duration {
	if back := k.back.Load(); back != nil {
		return max(timing.HoldGrace-time.Since(*back), 0)
	}
	return 0
}

// noteStalls is told whether answers have long been waiting.
func (k *Keeper) noteStalls(waiting bool) {
	if k.journal.Err() == nil {
		if k.silent.Swap(nil) != nil {
			k.back.Store(new(time.Now()))
		}
	} else if k.silent.Load() == nil {
		k.silent.Store(new(time.Now()))
	}
	k.stalls.Store(waiting || k.silent.Load() != nil)
}

// Lag implements [zeroloss.Gate]. Whoever asks about a copy that lags counts as a client that waits.
func (k *Keeper) Lag(n *zeroloss.Need) (lag time.Duration) {
	if !k.Active() || !k.named(n) {
		return 0
	}
	silent := k.journal.Err() != nil
	k.journal.Read(func(s *zeroloss.State) {
		f := k.front(s)
		k.mu.Lock()
		defer k.mu.Unlock()
		if w := k.waits[n.Key]; w != nil && !w.over(s) {
			lag = time.Since(w.since)
			if lag >= zeroloss.LagsAfter {
				w.renew(time.Now())
			}
		}
		if silent && !f.GoesOn() { // with go_on, only an answer that waits brings the lift
			lag = max(lag, zeroloss.LagsAfter)
			if since := k.silent.Load(); since != nil {
				lag = max(lag, time.Since(*since))
			}
		}
		if lag > 0 && (!f.Holds(n.Key) || k.copied(n.Topic)) {
			lag = 0 // No response waits for this partition: it is not held, or its wave is on the destination.
		}
	})
	return lag
}
