package ledger

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
)

// The ledger's partitions have no common order. So an entry that is missing from an instance's copy of the ledger may merely be unread.
// This file has the only way to distinguish an unread entry from an entry that doesn't exist.

// view is an unexported alias of [View], an instance's in-memory copy of the ledger. [SyncedView] embeds the alias, so that other packages
// can't set the embedded field.
type view = View

// SyncedView is an instance's in-memory copy of the ledger ([View]) that is known to contain everything written before some moment. It lets
// code conclude that a missing entry really doesn't exist. Only [View.Sync] and [View.SyncedSince] create one. It is not a snapshot, so it
// shows later entries too.
//
// A function that truncates, deletes or adopts something because an entry is missing must look that entry up through a SyncedView. The
// function takes the SyncedView as an argument, or creates it if only the function knows the right moment. A caller that discards the
// SyncedView says why in a comment.
//
// Two cases need no SyncedView. First, the instance that is assigned a partition of the ledger topic has read every [PartitionState] in
// that partition. Second, an instance that has read an entry has also read all earlier entries in the same partition of the ledger topic.
type SyncedView struct{ *view }

// View returns the underlying [View], for functions that take a plain View, such as [Subject.All].
func (c SyncedView) View() *View { return c.view }

// SyncedSince reports whether this instance's copy of the ledger contains everything that was written before t. It sends no request and
// takes no lock, so an event loop can call it.
func (v *View) SyncedSince(t time.Time) (SyncedView, bool) {
	freshAt := v.freshAt.Load()   // when the fetches last reached the end of every ledger partition
	syncedAt := v.syncedAt.Load() // the time of Sync's last successful request for the ledger's end offsets
	switch {
	case freshAt == nil:
		// The copy of the ledger can't be relied on. A partition of the ledger topic may still be loading. Or the topic may have been
		// replaced, or be empty because the ledger was lost, or be one of two ledgers on the cluster.
	case freshAt.After(t):
		return SyncedView{v}, true // Fetches that were sent after t have reached the ledger's end.
	case syncedAt != nil && syncedAt.After(t):
		return SyncedView{v}, true // The leaders' end offsets were requested after t, and the ledger has been read that far.
	}
	return SyncedView{}, false
}

// Sync waits until this instance's copy of the ledger contains everything that was written before t. Concurrent callers share the requests
// to the brokers.
func (v *View) Sync(ctx context.Context, t time.Time) (SyncedView, error) {
	defer v.reading.Await(ctx).End()
	for {
		read := v.nextRead()
		if c, ok := v.SyncedSince(t); ok {
			return c, nil
		}
		if !t.After(time.Now()) {
			ctxsync.Wake(v.syncWanted)
		}
		if !ctxsync.Wait(ctx, read) {
			return SyncedView{}, fmt.Errorf("the ledger is not read to its end: %w", context.Cause(ctx))
		}
	}
}

// nextRead returns a channel that is closed the next time that a response from any broker confirms that this instance has read to the
// ledger's end.
func (v *View) nextRead() <-chan struct{} {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.read == nil {
		v.read = make(chan struct{})
	}
	return v.read
}

// wakeSyncs wakes the callers of Sync. The caller holds v.mu.
func (v *View) wakeSyncs() {
	if v.read != nil {
		close(v.read)
		v.read = nil
	}
}

// serveSyncs requests the ledger's end offsets whenever a Sync is waiting. This is faster than relying on the regular fetches, which return
// from an idle ledger only after their maximum wait. If a request fails, the regular fetches still complete the Sync.
func (r *reader) serveSyncs(ctx context.Context) {
	for v := r.v; ; {
		if !ctxsync.Wait(ctx, v.syncWanted) {
			return
		}
		// A Sync is complete only if the end offsets were requested strictly after its argument t. Sleep briefly, so that requestedAt is
		// later than t even if the clock is coarse.
		backoff.Sleep(ctx, time.Millisecond)
		requestedAt := time.Now()
		if !v.Ready() || r.reachEnds(ctx) != nil {
			backoff.Sleep(ctx, retryPause)
			continue
		}
		v.mu.Lock()
		v.syncedAt.Store(&requestedAt)
		v.wakeSyncs()
		v.mu.Unlock()
	}
}

// reachEnds requests the current last stable offset of each ledger partition, and waits until this instance has read up to those offsets.
func (r *reader) reachEnds(ctx context.Context) error {
	v := r.v
	led := map[int32][]logread.Target{}
	var read [Partitions]int64
	v.mu.Lock()
	for p := range v.parts {
		f := &v.parts[p]
		read[p] = f.position
		led[f.leader] = append(led[f.leader], logread.Target{Topic: v.name, Partition: int32(p), Epoch: -1})
	}
	v.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, v.opts.Lease/4)
	defer cancel()
	all, ctx := errgroup.WithContext(ctx)
	for broker, parts := range led {
		all.Go(func() error {
			ends, err := logread.Offsets(ctx, r.cl.Broker(int(broker)), logread.Stable, parts...)
			for i := 0; err == nil && i < len(ends); i++ {
				if p, end := parts[i].Partition, ends[i]; end.Offset < read[p] {
					err = cmp.Or(end.Err, errShorter)
				} else {
					err = v.WaitFor(ctx, p, end.Offset)
				}
			}
			return err
		})
	}
	return cmp.Or(all.Wait(), v.checkUsable())
}

var errShorter = errors.New("the log ends below what was read")

// untilPollInterval is the time between two checks of a condition while no ledger entry changes.
const untilPollInterval = 500 * time.Millisecond

// Until waits until done returns true, and calls done again whenever a ledger entry changes. Until returns false if ctx ends first.
func (v *View) Until(ctx context.Context, done func() bool) bool { return until(ctx, v.Changed, done) }

// UntilSwitch is like Until, for a condition on the states and acknowledgements of switches.
func (v *View) UntilSwitch(ctx context.Context, done func() bool) bool {
	return until(ctx, v.SwitchChanged, done)
}

func until(ctx context.Context, changes func() <-chan struct{}, done func() bool) bool {
	for {
		changed := changes()
		if done() {
			return true
		}
		select {
		case <-changed:
		case <-time.After(untilPollInterval):
		case <-ctx.Done():
			return false
		}
	}
}
