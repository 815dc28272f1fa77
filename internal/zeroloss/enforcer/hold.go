package enforcer

import (
	"context"
	"maps"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

var _ zeroloss.ReleasePolicy = (*Enforcer)(nil)

// partitionWait records since when responses have been waiting for one partition's copy, and for which offsets the oldest of them waits. A
// front uses it to detect that the copy has stalled.
type partitionWait struct {
	zeroloss.Need
	since, until      time.Time // when a response first had to wait, and until when a response may still be waiting
	lookupRequestedAt time.Time // when the front last requested a search for the partition, if no instance mirrors it yet
	// compareRequest receives the journal position of a request to compare the copy with the source. The comparison ends the wait, because
	// the source may have lost the records that the response waits for.
	compareRequest *atomic.Int64
}

const (
	// abandonedAfter is the time after which a wait is forgotten if no client has retried.
	abandonedAfter = 30 * time.Second
	// maxWait limits how long one response counts as waiting, because a client with a very long timeout may have disconnected.
	maxWait     = 15 * time.Minute
	lookupEvery = time.Second
)

// Position implements [zeroloss.ReleasePolicy].
func (k *Enforcer) Position() int64 { return k.journal.Position() }

// Passes implements [zeroloss.ReleasePolicy]. It compares n, the offsets that must be copied before a response is released, with the
// progress that the zero-loss journal reports for the partition.
func (k *Enforcer) Passes(n *zeroloss.Need) (passes bool) {
	if !k.resolveTopic(n) {
		return !k.Active() // The topic's name is not known yet, so the topic may be protected.
	}

	k.journal.Read(func(s *zeroloss.State) {
		f := k.frontState(s)
		covered := s.Covers(n.Topic) || f.LedgerSettings.Covers(n.Topic) || k.config.Load().selection.Covers(n.Topic)
		passes = !covered
		if passes {
			return // Neither the journal, nor the source's ledger, nor this instance's configuration protects the topic.
		}

		// This front may have declared to the other fronts that it uses the journal only up to a certain position, its bound. It must
		// remove that bound before it uses later entries. The other fronts' bounds may also contain progress that this front has not read.
		boundAllows := k.boundAllows(s)
		safe := s.Satisfies(n) || k.ends.bounds.Load().Satisfies(s, n)
		switch {
		case safe && (boundAllows || !f.Holds(n.Key)):
			// The destination has the records. The front's own bound allows their release, or the partition is not held anyway.
			passes = true
			return
		case k.movedToDestination(n.Topic):
			// The topic's wave has moved to the destination, and the source only shows a copy. So the destination has these records.
			passes = true
			return
		case safe:
			// The response waits only until the front has removed its bound, so this doesn't count as a stall of the copy.
			return
		}

		k.mu.Lock()
		defer k.mu.Unlock()
		// A failover's report relies on this front's final status in the journal, which is built under the same lock. So once the clients
		// are leaving the source, only copied records are released.
		if leaving, _ := k.clientsLeaving(); !f.Holds(n.Key) && !leaving {
			// The partition is not held, for example during a lift. The front remembers the offsets that it releases, so that a failover's
			// report can name any loss.
			k.released.Raise(n.Key, n.Safe)
			if n.Stable > s.Part(n.Key).Stable {
				// The consumer relies on transaction markers, which may lie anywhere below the log's end.
				k.released.Raise(n.Key, n.End)
			}
			passes = true
			k.releasedUnknown = k.releasedUnknown || n.Blind
			return
		}
		k.trackWait(s, n)
	})
	return passes
}

// resolveTopic fills in n's topic name from the topic id, if the name is missing and can be found. It reports whether n has a topic name
// afterwards.
func (k *Enforcer) resolveTopic(n *zeroloss.Need) bool {
	if n.Topic == "" {
		n.Topic = k.nameOf(n.ID)
	}
	return n.Topic != ""
}

// ended reports whether the copy has reached the offsets that w waits for, or has been compared with the source as w has requested.
func (w *partitionWait) ended(s *zeroloss.State) bool {
	return s.Satisfies(&w.Need) || s.Compared(w.Key, w.compareRequest)
}

// trackWait records that a response waits for a partition's copy. If only a new comparison of the copy with the source can end the wait,
// trackWait requests that comparison. The caller must hold mu.
func (k *Enforcer) trackWait(s *zeroloss.State, n *zeroloss.Need) {
	if n.Ask == nil && s.NeedsComparison(n) {
		// The response has no offset, or shows a shorter log than was earlier reported as copied. The reported progress may be about other
		// records, such as those of an earlier topic of the same name. So request, through the journal, that the copy is compared with the
		// source again (Z4).
		n.Ask = k.compareRequestsAt
		k.compareRequests[n.Key] = true
		wake(k.compareWake)
	}
	if n.Ask == nil && n.Unsure && s.Part(n.Key).Safe >= n.Safe {
		// The records are copied, but the response doesn't show whether their transaction has ended. The transaction may stay open for a
		// long time, so request a comparison with the source instead of waiting for the marker. Such requests are frequent, so they are
		// only sent in the next round of monitorHold.
		n.Ask = k.compareRequestsAt
		k.compareRequests[n.Key] = true
	}

	w := k.waits[n.Key]
	now := time.Now()
	if w == nil || w.ended(s) {
		w = &partitionWait{Need: *n, since: now}
		if n.Unsure { // An open transaction must not count as a stall of the copy.
			w.Stable = 0
		}
		k.waits[n.Key] = w
	}
	w.extend(now.Add(min(n.Timeout, maxWait)))
	k.journal.Prefetch()
	k.requestLookupIfNew(s, w)
}

func (w *partitionWait) extend(until time.Time) {
	if until.After(w.until) {
		w.until = until
	}
}

// requestLookupIfNew makes the mirror search the source for w's partition, if no instance has announced in the journal that it mirrors the
// partition. The caller must hold mu.
func (k *Enforcer) requestLookupIfNew(s *zeroloss.State, w *partitionWait) {
	if s.At > 0 && s.Part(w.Key).History == "" && time.Since(w.lookupRequestedAt) > lookupEvery {
		w.lookupRequestedAt = time.Now()
		k.compareRequests[w.Key] = true
		wake(k.compareWake)
	}
}

// sendCompareRequests writes to the journal the collected requests to compare copies with the source, and retries each write until it
// succeeds. An entry is always written after the responses that wait for it have arrived from the source.
func (k *Enforcer) sendCompareRequests(ctx context.Context) {
	for {
		if !ctxsync.Wait(ctx, k.compareWake) {
			return
		}
		k.mu.Lock()
		keys := slices.Collect(maps.Keys(k.compareRequests))
		requestsAt := k.compareRequestsAt
		k.compareRequests = map[partkey.Key]bool{}
		k.compareRequestsAt = new(atomic.Int64)
		k.mu.Unlock()
		for len(keys) > 0 && ctx.Err() == nil {
			if at, err := k.journal.Write(ctx, zeroloss.Entry{CompareRequests: keys}); err == nil {
				requestsAt.Store(at)
				k.o.Recheck()
				break
			}
			backoff.Sleep(ctx, pollInterval)
		}
	}
}

// sweepWaits forgets the waits that have ended. It returns the partitions whose responses have waited for a long time, sorted, and whether
// the front may lift the hold by itself.
func (k *Enforcer) sweepWaits() (keys []partkey.Key, mayLift bool) {
	k.journal.Read(func(s *zeroloss.State) {
		f := k.frontState(s)
		leaving, _ := k.clientsLeaving()
		k.mu.Lock()
		defer k.mu.Unlock()
		for key, w := range k.waits {
			// A wait that was not removed would be reported as a stall, or would make go_on lift the hold. All waits end when the clients
			// leave the source.
			if leaving || k.waitEnded(f, s, key, w) {
				delete(k.waits, key)
				continue
			}
			k.requestLookupIfNew(s, w)
			if w.compareRequest == nil && time.Since(w.since) >= zeroloss.LagsAfter {
				// Request a comparison with the source. The source may have lost the records, and then no progress of the copy would ever
				// end the wait.
				w.compareRequest = k.compareRequestsAt
				k.compareRequests[key] = true
			}
			if time.Since(w.since) >= timing.AutoLiftAfter {
				keys = append(keys, key)
			}
		}
		mayLift = f.MayLiftHold()
		if len(k.compareRequests) > 0 {
			wake(k.compareWake)
		}
	})
	slices.SortFunc(keys, partkey.Compare)
	return keys, mayLift
}

// waitEnded reports whether responses have stopped waiting for a partition's copy. The caller must hold mu.
func (k *Enforcer) waitEnded(f zeroloss.FrontState, s *zeroloss.State, key partkey.Key, w *partitionWait) bool {
	switch {
	case !f.Holds(key):
		return true // The partition is no longer held, as after a lift.
	case k.movedToDestination(key.Topic):
		return true // The topic has moved to the destination with its wave.
	case w.ended(s):
		return true // The copy has caught up with the response.
	}
	return time.Since(w.until) > abandonedAfter // No client has retried for a long time.
}

// pollInterval is how often the Enforcer checks for changes of which it gets no notification.
const pollInterval = 200 * time.Millisecond

// monitorHold does the work that must continue while the destination is unreachable. It detects stalled copies, lifts the hold if go_on
// allows that, and makes the front check its held responses again. It runs until ctx ends or the Enforcer is no longer active.
func (k *Enforcer) monitorHold(ctx context.Context) {
	var lift zeroloss.Lift
	var settings *zeroloss.LedgerSettings
	defer k.unreadableSince.Store(nil)
	defer k.stalls.Store(false)
	for ctx.Err() == nil && k.Active() {
		sourceChanged := k.o.Source.SwitchChanged()
		destinationChanged := k.o.Destination.SwitchChanged()
		keys, mayLift := k.sweepWaits()
		k.updateStalls(len(keys) > 0)
		if len(keys) > 0 && mayLift {
			k.liftAutomatically(ctx, keys[0])
		}
		if l, p := k.storedLifts(), k.ledgerSettings(); l != lift || p != settings {
			lift, settings = l, p
			k.o.Recheck()
		}
		k.updateReportData()
		select {
		case <-sourceChanged:
			k.o.Recheck()
		case <-destinationChanged:
			k.o.Recheck()
		case <-time.After(pollInterval):
		case <-ctx.Done():
		}
	}
}

// liftAutomatically stores a lift in the source's ledger, because responses have waited too long. No response is released before the lift
// is stored. So the lift applies to every front, and survives a restart.
func (k *Enforcer) liftAutomatically(ctx context.Context, cause partkey.Key) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	// If the lift can't be stored, the responses go on waiting.
	if k.o.Writer.PutNotes(ctx, liftNote.New(k.o.Mirror, max(k.storedLifts().Auto+1, time.Now().UnixMilli()))) == nil {
		k.o.Logger.Warn("answers have waited too long for the other cluster, so the topics of zero_loss go on unprotected until they have caught up",
			"topic", cause.Topic, "partition", cause.Partition)
	}
}

// updateReportData maintains the data that a failover's report needs from this front: the other fronts' ids, and the offsets that were
// released before they were copied. The offsets are kept until the clients have left the source.
func (k *Enforcer) updateReportData() {
	var lifted bool
	k.journal.Read(func(s *zeroloss.State) { lifted = k.storedLifts().After(s.EndedLifts) })
	leaving, claim := k.clientsLeaving()
	acks := k.o.Source.SwitchAcks(k.o.Mirror)
	k.mu.Lock()
	defer k.mu.Unlock()
	if !lifted {
		clear(k.knownFronts)
	}
	for id := range acks {
		k.knownFronts[id] = true
	}
	if !leaving { // A topic that has moved with its wave was completely copied at that time, so its offsets are not needed.
		maps.DeleteFunc(k.released, func(topic string, _ map[int32]int64) bool { return k.movedBefore(topic, math.MaxInt64) })
	}

	// claim identifies a `switch --lost` that is under way, whose report still needs the offsets that this front has released before they
	// were copied. claim is 0 after a planned switch, and once such a failover has ended.
	clientsHaveLeft := leaving && claim == 0
	if clientsHaveLeft && (len(k.released) > 0 || k.releasedUnknown) {
		// The front forgets the offsets that it has released, because a failback may give those offsets to other records. A new process id
		// shows the other instances that the front has forgotten them.
		k.released = zeroloss.Offsets{}
		k.releasedUnknown = false
		k.newProcess()
	}
}
