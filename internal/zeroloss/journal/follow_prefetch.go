package journal

import (
	"context"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/turn"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// The follower has one Fetch under way, so a record that is written just behind an answer waits a whole round trip for the
// next one. While clients wait, an instance that is far from the journal therefore sends further ones in between.

const (
	// readsPerTrip divides that wait, but no two Fetches are closer than leastStep.
	readsPerTrip = 8
	leastStep    = 2 * time.Millisecond
	// hurriedReads last two round trips. An owner's Fetch has brought a record by then, and its mark has been written.
	hurriedReads = 2 * readsPerTrip
)

// followed is a state, and the leader from which the follower has just continued it.
type followed struct {
	*leader
	state *zeroloss.State
}

// shortest is the least time that something has taken, or 0.
type shortest struct{ atomic.Int64 }

func (s *shortest) note(began time.Time) {
	if took, was := int64(time.Since(began)), s.Load(); was == 0 || took < was {
		s.CompareAndSwap(was, max(took, 1))
	}
}

// Hurry says that a client waits for an entry. It neither blocks nor takes a lock.
func (j *Journal) Hurry() { turn.Wake(j.hurried) }

// hurry sends those Fetches until ctx ends.
func (j *Journal) hurry(ctx context.Context) {
	var reads errgroup.Group
	defer func() { _ = reads.Wait() }()
	reads.SetLimit(hurriedReads) // a broker answers them only after the follower's, which it may hold
	for left := 0; ; left-- {
		if left == 0 || len(j.hurried) > 0 {
			select {
			case <-j.hurried:
				left = hurriedReads
			case <-ctx.Done():
				return
			}
		}
		f := j.followed.Load()
		if f == nil || time.Duration(f.trip.Load()) < 2*leastStep {
			left = 1
			continue
		}
		reads.TryGo(func() error { return j.readAhead(ctx, f) })
		if !backoff.Sleep(ctx, max(time.Duration(f.trip.Load())/readsPerTrip, leastStep)) {
			return
		}
	}
}

// readAhead takes in what the leader has now. The follower deals with any error, because it gets the same one.
func (j *Journal) readAhead(ctx context.Context, f *followed) error {
	ctx, cancel := transit.WithTimeout(ctx, poll+requestLimit)
	defer cancel()
	position := func() int64 {
		j.mu.RLock()
		defer j.mu.RUnlock()
		return f.state.At
	}
	from := position()
	asked := time.Now()
	a, err := logread.Fetch(ctx, f.broker, logread.Query{Target: f.target, MaxBytes: 64 << 10}, from)
	if err != nil {
		return err
	}
	f.trip.note(asked)
	records, err := decodeFrom(a.RecordBatches, position()) // other answers have brought most of them
	if len(records) > 0 {
		j.publish(func() {
			if j.state == f.state {
				j.apply(j.state, records)
			}
		})
	}
	return err
}
