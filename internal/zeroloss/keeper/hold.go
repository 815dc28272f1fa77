package keeper

import (
	"context"
	"maps"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/internal/turn"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

var _ zeroloss.Gate = (*Keeper)(nil)

// wait is the oldest need of a partition that may still be unmet.
type wait struct {
	zeroloss.Need
	since, last time.Time // when an answer first had to wait, and until when one does
	asked       time.Time // for a partition that the mirror has not found
	// checked is an ask whose answer ends the wait, because the source may have lost the records that it is about.
	checked *atomic.Int64
}

const (
	// forgottenAfter ends a wait for which no client has come back.
	forgottenAfter = 30 * time.Second
	// longestWait ends it even so, because the client may have left an answer with a very long timeout.
	longestWait   = 15 * time.Minute
	askAgainAfter = time.Second
)

// Position implements [zeroloss.Gate].
func (k *Keeper) Position() int64 { return k.journal.Position() }

// Passes implements [zeroloss.Gate]. n says how far a partition must be copied before a response may pass. s is the state of the journal, a
// topic on the destination. In it, the instance that copies a partition (its owner) reports its progress as marks.
func (k *Keeper) Passes(n *zeroloss.Need) (passes bool) {
	if !k.named(n) {
		return !k.Active() // The topic's name is not known yet, so it may be a protected one.
	}

	k.journal.Read(func(s *zeroloss.State) {
		f := k.front(s)
		covered := s.Covers(n.Topic) || f.Promise.Covers(n.Topic) || k.file.Load().covers.Covers(n.Topic)
		passes = !covered
		if passes {
			return // Neither the journal, nor the source's ledger (Promise), nor this instance's configuration protects the topic.
		}

		// A front's bound is its promise to the other fronts to use no marks beyond a position in the journal. It must be taken back before
		// the front does. The others' bounds also tell of marks that this front has not read.
		boundAllows := k.mayShow(s)
		safe := s.Meets(n) || k.ends.bounds.Load().Meet(s, n)
		switch {
		case safe && (boundAllows || !f.Holds(n.Key)):
			// The destination has the records. The front's own bound allows their release, or the partition is not held anyway.
			passes = true
			return
		case k.copied(n.Topic):
			// The topic's wave has moved to the destination, and the source only shows a copy. So the destination has these records.
			passes = true
			return
		case safe:
			// The response waits only until the front has taken its bound back, so it doesn't count as a stall of the copy.
			return
		}

		k.mu.Lock()
		defer k.mu.Unlock()
		// A failover's report counts on this front's last word, which is taken under the same lock. So once the clients are
		// leaving the source, nothing passes that is not safe.
		if leaving, _ := k.leaving(); !f.Holds(n.Key) && !leaving {
			// The partition is not held, as during a lift. The front notes what it releases, so that the report can name a loss.
			k.released.Raise(n.Key, n.Safe)
			if n.Stable > s.Part(n.Key).Stable {
				k.released.Raise(n.Key, n.End) // a reader relies on markers that may lie anywhere below it
			}
			passes = true
			k.blind = k.blind || n.Blind
			return
		}
		k.await(s, n)
	})
	return passes
}

// named reports whether a need has its topic's name, which it adds if it can.
func (k *Keeper) named(n *zeroloss.Need) bool {
	if n.Topic == "" {
		n.Topic = k.nameOf(n.ID)
	}
	return n.Topic != ""
}

// over reports whether the copy has moved on since the wait began.
func (w *wait) over(s *zeroloss.State) bool { return s.Meets(&w.Need) || s.Compared(w.Key, w.checked) }

// await notes that an answer waits, and asks the partition's owner if only that can end the wait. mu is held.
func (k *Keeper) await(s *zeroloss.State, n *zeroloss.Need) {
	if n.Ask == nil && s.Doubtful(n) {
		// The response shows a shorter log than an older mark, or no offset. The marks may be about other records, such as those of an
		// earlier topic of that name. An ask is a journal entry that has the owner compare its copy with the source again (Z4).
		n.Ask = k.askedAt
		k.asks[n.Key] = true
		wake(k.asked)
	}
	if n.Ask == nil && n.Unsure && s.Part(n.Key).Safe >= n.Safe {
		// The records are copied (Safe), but the response doesn't tell whether their transaction has ended (Unsure). That may stay open for
		// long, so the owner is asked for a comparison instead. Such asks are frequent, so they wait for the next round of watch.
		n.Ask = k.askedAt
		k.asks[n.Key] = true
	}

	w := k.waits[n.Key]
	now := time.Now()
	if w == nil || w.over(s) {
		w = &wait{Need: *n, since: now}
		if n.Unsure { // an open transaction is no stall
			w.Stable = 0
		}
		k.waits[n.Key] = w
	}
	w.renew(now.Add(min(n.Timeout, longestWait)))
	k.journal.Hurry()
	k.askIfNew(s, w)
}

func (w *wait) renew(until time.Time) {
	if until.After(w.last) {
		w.last = until
	}
}

// askIfNew has the mirror look for a partition that no owner has claimed. mu is held.
func (k *Keeper) askIfNew(s *zeroloss.State, w *wait) {
	if s.At > 0 && s.Part(w.Key).History == "" && time.Since(w.asked) > askAgainAfter {
		w.asked = time.Now()
		k.asks[w.Key] = true
		wake(k.asked)
	}
}

// sendAsks writes the asks that have gathered, until it has succeeded. Each entry is written after the answers that wait for it
// have come.
func (k *Keeper) sendAsks(ctx context.Context) {
	for {
		if !turn.Wait(ctx, k.asked) {
			return
		}
		k.mu.Lock()
		keys := slices.Collect(maps.Keys(k.asks))
		askedAt := k.askedAt
		k.asks = map[partkey.Key]bool{}
		k.askedAt = new(atomic.Int64)
		k.mu.Unlock()
		for len(keys) > 0 && ctx.Err() == nil {
			if at, err := k.journal.Write(ctx, zeroloss.Entry{Asks: keys}); err == nil {
				askedAt.Store(at)
				k.o.Recheck()
				break
			}
			backoff.Sleep(ctx, pace)
		}
	}
}

// stalled forgets the waits that are over, and returns the partitions whose answers have waited for long, sorted.
func (k *Keeper) stalled() (keys []partkey.Key, goOn bool) {
	k.journal.Read(func(s *zeroloss.State) {
		f := k.front(s)
		leaving, _ := k.leaving()
		k.mu.Lock()
		defer k.mu.Unlock()
		for key, w := range k.waits {
			// A wait that stayed would be reported as a stall, or make go_on lift the hold. All end when the clients leave the source.
			if leaving || k.waitEnded(f, s, key, w) {
				delete(k.waits, key)
				continue
			}
			k.askIfNew(s, w)
			if w.checked == nil && time.Since(w.since) >= zeroloss.LagsAfter {
				// The source may have lost the records, in which case no mark would ever end the wait.
				w.checked = k.askedAt
				k.asks[key] = true
			}
			if time.Since(w.since) >= timing.StalledAfter {
				keys = append(keys, key)
			}
		}
		goOn = f.GoesOn()
		if len(k.asks) > 0 {
			wake(k.asked)
		}
	})
	slices.SortFunc(keys, partkey.Compare)
	return keys, goOn
}

// waitEnded reports whether no response waits any longer for a partition's copy. mu is held.
func (k *Keeper) waitEnded(f zeroloss.Front, s *zeroloss.State, key partkey.Key, w *wait) bool {
	switch {
	case !f.Holds(key):
		return true // The partition is no longer held, as after a lift.
	case k.copied(key.Topic):
		return true // The topic has moved to the destination with its wave.
	case w.over(s):
		return true // The copy has moved on.
	}
	return time.Since(w.last) > forgottenAfter // No client has come back for it.
}

// pace is how often the keeper looks at what nothing announces.
const pace = 200 * time.Millisecond

// watch does what must not wait for the destination, until ctx ends or the keeper is no longer active.
func (k *Keeper) watch(ctx context.Context) {
	var lift zeroloss.Lift
	var promise *zeroloss.Promise
	defer k.silent.Store(nil)
	defer k.stalls.Store(false)
	for ctx.Err() == nil && k.Active() {
		here := k.o.Source.SwitchChanged()
		there := k.o.Destination.SwitchChanged()
		keys, goOn := k.stalled()
		k.noteStalls(len(keys) > 0)
		if len(keys) > 0 && goOn {
			k.goOn(ctx, keys[0])
		}
		if l, p := k.lift(), k.promise(); l != lift || p != promise {
			lift, promise = l, p
			k.o.Recheck()
		}
		k.remember()
		select {
		case <-here:
			k.o.Recheck()
		case <-there:
			k.o.Recheck()
		case <-time.After(pace):
		case <-ctx.Done():
		}
	}
}

// goOn stores a lift. No answer is released before that, so every front follows, and a restart forgets nothing.
func (k *Keeper) goOn(ctx context.Context, cause partkey.Key) {
	ctx, cancel := context.WithTimeout(ctx, requestLimit)
	defer cancel()
	// If the lift can't be stored, the responses go on waiting.
	if k.o.Writer.PutNotes(ctx, liftNote.New(k.o.Mirror, max(k.lift().Auto+1, time.Now().UnixMilli()))) == nil {
		k.o.Logger.Warn("answers have waited too long for the other cluster, so the topics of zero_loss go on unprotected until they have caught up",
			"topic", cause.Topic, "partition", cause.Partition)
	}
}

// remember keeps what the front's last word needs, for as long as the clients stay.
func (k *Keeper) remember() {
	var lifted bool
	k.journal.Read(func(s *zeroloss.State) { lifted = k.lift().After(s.Ended) })
	leaving, claim := k.leaving()
	members := k.o.Source.SwitchAcks(k.o.Mirror)
	k.mu.Lock()
	defer k.mu.Unlock()
	if !lifted {
		clear(k.knows)
	}
	for id := range members {
		k.knows[id] = true
	}
	if !leaving { // what has left with a wave was complete then
		maps.DeleteFunc(k.released, func(topic string, _ map[int32]int64) bool { return k.goneBefore(topic, math.MaxInt64) })
	}

	// claim identifies a `switch --lost` that is under way, whose report still needs to know what this front has released before it was
	// copied. It is 0 after a planned switch, and once such a failover has ended. blind says that some of those offsets are unknown.
	clientsHaveLeft := leaving && claim == 0
	if clientsHaveLeft && (len(k.released) > 0 || k.blind) {
		// The front forgets what it has released, because a failback may give those offsets to other records. A new process id tells the
		// other instances that it has forgotten.
		k.released = zeroloss.Offsets{}
		k.blind = false
		k.newProcess()
	}
}
