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

// updateStalls records whether clients are blocked, and when the destination's zero-loss journal became unreadable or readable again.
// Stalled and Grace use these values to decide whether writes are refused. The parameter says whether any response has long been waiting
// for its records to be copied.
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

// Lag implements [zeroloss.ReleasePolicy]. It returns how long responses have been waiting for the copy of n's partition. Lag is called for
// clients' requests, so a call shows that a client still wants the partition. If the copy lags, Lag therefore keeps the partition's entry
// in k.waits from expiring as abandoned.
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
		if unreadable && !f.MayLiftHold() {
			// An unreadable journal counts as lag, which soon makes the front refuse writes. The exception is a front that may lift the
			// hold by itself. It must let writes wait, because only a waiting response triggers the lift.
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
