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

// partitionWait describes the held responses that are waiting for one partition's records to be copied. It has the time at which the
// waiting began, and the offsets that the oldest response needs. A front uses it to detect that the copy has stalled.
type partitionWait struct {
	zeroloss.Need
	since, until time.Time // when a response first had to wait, and until when a response may still be waiting
	// when the front last asked the mirror to look for this partition on the source, because no instance mirrors it yet
	lookupRequestedAt time.Time
	// compareRequest is set when, after some waiting, the front asks the mirror to catch up with the source's current end. It has the
	// position of that request in the zero-loss journal. The source may have lost the awaited records, which would then never be copied. So
	// the wait also ends once the mirror has caught up.
	compareRequest *atomic.Int64
}

const (
	// abandonedAfter is how long a partitionWait is kept after its last held response has timed out. A client that retries its request
	// renews the entry.
	abandonedAfter = 30 * time.Second
	// maxWait caps the request timeout that a partitionWait takes into account. Otherwise a client that has disconnected could, with a very
	// long timeout, make the partition appear to block clients for that long.
	maxWait     = 15 * time.Minute
	lookupEvery = time.Second
)

// Position implements [zeroloss.ReleasePolicy].
func (k *Enforcer) Position() int64 { return k.journal.Position() }

// Passes implements [zeroloss.ReleasePolicy]. It returns true if the partition is copied up to the offsets in n, or if the hold doesn't
// apply to the partition.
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

		// Fronts exchange bounds through the source's ledger. A bound is a front's promise to use the journal only up to a certain
		// position, and may list the copied offsets at that position. This front must respect its own bound. It may also use the offsets
		// that the other fronts list.
		boundAllows := k.boundAllows(s)
		safe := s.Satisfies(n) || k.ends.bounds.Load().Satisfies(s, n)
		switch {
		case safe && (boundAllows || !f.Holds(n.Key)):
			// The destination has the records. Sending them breaks no promise to the other fronts, or the partition is not held anyway.
			passes = true
			return
		case k.movedToDestination(n.Topic):
			// The topic's wave has moved to the destination, and the source only shows a copy. So the destination has these records.
			passes = true
			return
		case safe:
			// The records are copied, but the front must first withdraw its promise not to use newer journal entries. The copy is not at
			// fault, so don't track this wait.
			return
		}

		k.mu.Lock()
		defer k.mu.Unlock()
		// Once the clients are leaving the source, the front must pass on no more uncopied records. It then reports those that it has
		// passed on, and the failover relies on that list being final. The list is built under the same lock, so no record can slip in
		// between.
		if leaving, _ := k.clientsLeaving(); !f.Holds(n.Key) && !leaving {
			// The partition is not held, for example during a lift. The front remembers the offsets that it releases, so that a failover's
			// report can name any loss.
			k.released.Raise(n.Key, n.Safe)
			if n.Stable > s.Part(n.Key).Stable {
				// The response also reveals how its transactions have ended, but their markers are not copied yet. The markers may lie
				// anywhere below the log's end, so remember that end.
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

// ended reports whether the copy has reached the offsets that w waits for. It is also true if the mirror has caught up with the source's
// end at w's request, because the source may have lost the awaited records.
func (w *partitionWait) ended(s *zeroloss.State) bool {
	return s.Satisfies(&w.Need) || s.Compared(w.Key, w.compareRequest)
}

// trackWait records that a response waits for its records to be copied. For some responses, the copied offsets alone can't show that the
// wait is over. trackWait then asks the mirror to look up the source's current end, and to report when the copy has reached it. The caller
// must hold mu.
func (k *Enforcer) trackWait(s *zeroloss.State, n *zeroloss.Need) {
	if n.Ask == nil && s.NeedsComparison(n) {
		// The copied offsets can't be trusted for this response. Either the response contains no offset, or the source's log now ends below
		// them, as when the topic was created anew. So ask the mirror to check its copy against the source again (Z4).
		n.Ask = k.compareRequestsAt
		k.compareRequests[n.Key] = true
		wake(k.compareWake)
	}
	if n.Ask == nil && n.Unsure && s.Part(n.Key).Safe >= n.Safe {
		// The records are copied, but their transaction may stay open for a long time, so the response can't wait for its marker. Instead,
		// ask the mirror to catch up with the source's current end. If the marker exists already, that copies it too. Such requests are
		// frequent, so they are only sent in the next round of monitorHold.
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

// requestLookupIfNew handles responses that wait for a partition which no instance mirrors yet, as in a new topic. It asks the mirror to
// look for new partitions on the source now, instead of at its next regular search. The caller must hold mu.
func (k *Enforcer) requestLookupIfNew(s *zeroloss.State, w *partitionWait) {
	if s.At > 0 && s.Part(w.Key).History == "" && time.Since(w.lookupRequestedAt) > lookupEvery {
		w.lookupRequestedAt = time.Now()
		k.compareRequests[w.Key] = true
		wake(k.compareWake)
	}
}

// sendCompareRequests asks the mirror to check the partitions in k.compareRequests against the source again. It writes each request to the
// zero-loss journal, and retries until the write succeeds. A request is written only after the front has received the responses that caused
// it, so the check covers their records.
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

// sweepWaits removes from k.waits the partitions for whose copies no response is waiting any more. It returns a sorted list of the
// partitions whose copies have kept responses waiting for a long time. It also reports whether the front may lift the hold by itself.
func (k *Enforcer) sweepWaits() (keys []partkey.Key, mayLift bool) {
	k.journal.Read(func(s *zeroloss.State) {
		f := k.frontState(s)
		leaving, _ := k.clientsLeaving()
		k.mu.Lock()
		defer k.mu.Unlock()
		for key, w := range k.waits {
			// Remove the entry if no response waits any more, as when the clients leave the source. A leftover entry would be reported as a
			// stalled copy, and could trigger an automatic lift.
			if leaving || k.waitEnded(f, s, key, w) {
				delete(k.waits, key)
				continue
			}
			k.requestLookupIfNew(s, w)
			if w.compareRequest == nil && time.Since(w.since) >= zeroloss.LagsAfter {
				// Responses have waited for this partition for a while. The source may have lost their records, which would then never be
				// copied. So ask the mirror to report when it has caught up with the source's current end.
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

// waitEnded reports whether w is obsolete, because no held response is waiting any more for the partition's records to be copied. The
// caller must hold mu.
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

// monitorHold does the work that must continue while the destination is unreachable. It detects stalled copies, lifts the hold if the
// settings allow automatic lifts (go_on), and makes the front check its held responses again. It runs until ctx ends or the Enforcer is no
// longer active.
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

// liftAutomatically lifts the hold, because responses have waited too long for their records to be copied. The lift is stored in the
// source's ledger, so it applies to every front and survives a restart. The responses stay held until the lift is stored.
func (k *Enforcer) liftAutomatically(ctx context.Context, cause partkey.Key) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	// If the lift can't be stored, the responses go on waiting.
	if k.o.Writer.PutNotes(ctx, liftNote.New(k.o.Mirror, max(k.storedLifts().Auto+1, time.Now().UnixMilli()))) == nil {
		k.o.Logger.Warn("answers have waited too long for the other cluster, so the topics of zero_loss go on unprotected until they have caught up",
			"topic", cause.Topic, "partition", cause.Partition)
	}
}

// updateReportData maintains the data that a failover's report needs from this front: the other fronts' ids, and the offsets of uncopied
// records that this front has acknowledged or shown. The offsets are kept until the clients have left the source.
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
	if !leaving { // A topic is copied completely when its wave moves to the destination. So k.released no longer needs the topic.
		maps.DeleteFunc(k.released, func(topic string, _ map[int32]int64) bool { return k.movedBefore(topic, math.MaxInt64) })
	}

	// While a `switch --lost` is under way, claim is its sequence number, and its report still needs k.released. The number is 0 once that
	// switch has ended, and after a planned switch.
	clientsHaveLeft := leaving && claim == 0
	if clientsHaveLeft && (len(k.released) > 0 || k.releasedUnknown) {
		// Forget which uncopied records the front has acknowledged or shown, because a failback may give their offsets to other records.
		// The front also takes a new id, as if it had restarted, so that the other instances know that the list is gone.
		k.released = zeroloss.Offsets{}
		k.releasedUnknown = false
		k.newProcess()
	}
}
