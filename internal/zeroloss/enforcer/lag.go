package enforcer

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// Stalled implements [zeroloss.ReleasePolicy].
func (k *Enforcer) Stalled() bool { return k.stalls.Load() && k.Grace() == 0 }

// Grace implements [zeroloss.ReleasePolicy].
func (k *Enforcer) Grace() time.Duration {
	if back := k.readableAgainAt.Load(); back != nil {
		return max(timing.HoldGrace-time.Since(*back), 0)
	}
	return 0
}

// updateStalls updates the data behind Stalled and Grace. waiting says whether any response has been waiting for a long time.
func (k *Enforcer) updateStalls(waiting bool) {
	if k.journal.Err() == nil {
		if k.unreadableSince.Swap(nil) != nil {
			k.readableAgainAt.Store(new(time.Now()))
		}
	} else if k.unreadableSince.Load() == nil {
		k.unreadableSince.Store(new(time.Now()))
	}
	k.stalls.Store(waiting || k.unreadableSince.Load() != nil)
}

// Lag implements [zeroloss.ReleasePolicy]. If the partition's copy lags, the call itself shows that a client is still waiting. So Lag also
// postpones the expiry of the partition's entry in k.waits.
func (k *Enforcer) Lag(n *zeroloss.Need) (lag time.Duration) {
	if !k.Active() || !k.resolveTopic(n) {
		return 0
	}
	unreadable := k.journal.Err() != nil
	k.journal.Read(func(s *zeroloss.State) {
		f := k.frontState(s)
		k.mu.Lock()
		defer k.mu.Unlock()
		if w := k.waits[n.Key]; w != nil && !w.ended(s) {
			lag = time.Since(w.since)
			if lag >= zeroloss.LagsAfter {
				w.extend(time.Now())
			}
		}
		if unreadable && !f.MayLiftHold() { // With go_on, requests must be allowed to wait, because only a waiting response triggers the lift.
			lag = max(lag, zeroloss.LagsAfter)
			if since := k.unreadableSince.Load(); since != nil {
				lag = max(lag, time.Since(*since))
			}
		}
		if lag > 0 && (!f.Holds(n.Key) || k.movedToDestination(n.Topic)) {
			lag = 0 // No response waits for this partition: it is not held, or its wave is on the destination.
		}
	})
	return lag
}
