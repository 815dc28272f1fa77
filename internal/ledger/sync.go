package ledger

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/turn"
)

// The ledger's partitions have no common order, so an entry that a view lacks may only be unread. This file has the one way to
// tell that from an entry which doesn't exist.

type view = View

// Current is a view that has read all that was written before some moment. Only [View.Sync] and [View.Since] make one. It is
// no snapshot, so it shows later entries too.
//
// A function that cuts, deletes or adopts something because an entry is absent reads that entry through a Current. It takes one as
// an argument, or makes its own if only it knows the moment. A caller that drops the Current says why.
//
// Some absences need no such proof. The owner of a ledger partition has read all of that partition's records, and an entry that
// has been read proves all earlier ones of its ledger partition.
type Current struct{ *view }

// View is for the functions that serve both kinds of readers, such as [Subject.All].
func (c Current) View() *View { return c.view }

// Since reports whether the view, this instance's copy of the ledger, has all that was written before t. It asks no broker and takes
// no lock, so an event loop can use it.
func (v *View) Since(t time.Time) (Current, bool) {
	read := v.fresh.Load()   // when its fetches last reached the end of every ledger partition
	asked := v.synced.Load() // when Sync last asked the leaders for ends that have been reached since
	switch {
	case read == nil:
		// The view proves nothing: a ledger partition is still being read from its start, or the topic may not be the valid ledger.
	case read.After(t):
		return Current{v}, true // Fetches that were sent after t have reached the ledger's end.
	case asked != nil && asked.After(t):
		return Current{v}, true // The leaders were asked for their ends after t, and the view has read that far.
	}
	return Current{}, false
}

// Sync waits until the view has all that was written before t. Callers that wait together share their requests.
func (v *View) Sync(ctx context.Context, t time.Time) (Current, error) {
	defer v.reading.Await(ctx).End()
	for {
		read := v.nextRead()
		if c, ok := v.Since(t); ok {
			return c, nil
		}
		if !t.After(time.Now()) {
			turn.Wake(v.wanted)
		}
		if !turn.Wait(ctx, read) {
			return Current{}, fmt.Errorf("the ledger is not read to its end: %w", context.Cause(ctx))
		}
	}
}

// nextRead returns a channel that is closed when the view has next reached the end at some broker.
func (v *View) nextRead() <-chan struct{} {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.read == nil {
		v.read = make(chan struct{})
	}
	return v.read
}

// noteRead wakes the callers of Sync. v.mu is held.
func (v *View) noteRead() {
	if v.read != nil {
		close(v.read)
		v.read = nil
	}
}

// serveSyncs asks for the ledger's ends on behalf of Sync, because the fetches of an idle ledger tell them only after their wait.
// Those fetches still end every Sync for which this fails.
func (r *reader) serveSyncs(ctx context.Context) {
	for v := r.v; ; {
		if !turn.Wait(ctx, v.wanted) {
			return
		}
		backoff.Sleep(ctx, time.Millisecond) // the question must come after the callers' times, also by a coarse clock
		asked := time.Now()
		if !v.Ready() || r.reachEnds(ctx) != nil {
			backoff.Sleep(ctx, retryPause)
			continue
		}
		v.mu.Lock()
		v.synced.Store(&asked)
		v.noteRead()
		v.mu.Unlock()
	}
}

// reachEnds returns nil when the view has reached the stable ends that the leaders have now.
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
	return cmp.Or(all.Wait(), v.halted())
}

var errShorter = errors.New("the log ends below what was read")

// untilPause is the time between two looks at a condition while no entry changes.
const untilPause = 500 * time.Millisecond

// Until waits until done returns true, and asks it at each change of an entry. It returns false if ctx ends first.
func (v *View) Until(ctx context.Context, done func() bool) bool { return until(ctx, v.Changed, done) }

// UntilSwitch is Until for a condition on the states and members of switches.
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
		case <-time.After(untilPause):
		case <-ctx.Done():
			return false
		}
	}
}
