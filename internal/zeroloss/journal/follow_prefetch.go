package journal

import (
	"context"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// The follower has only one Fetch in flight. So a record that is written just after a response would wait a whole round trip for the next
// Fetch. While clients are waiting, an instance that is far from the journal's broker therefore sends extra Fetch requests in between.

const (
	// readsPerTrip is the number of extra Fetch requests in each round trip. minFetchInterval is the least time between two of them.
	readsPerTrip     = 8
	minFetchInterval = 2 * time.Millisecond
	// prefetchReads is the number of extra Fetch requests after a call of Prefetch, enough for two round trips. That is about how long the
	// mirror needs to fetch a newly produced record and to report it as copied.
	prefetchReads = 2 * readsPerTrip
)

// prefetchTarget says where to send the extra Fetch requests that speed up the reading of the zero-loss journal topic, and where to apply
// their records. Its broker is the one that served the last ordinary Fetch. Its state is the [Journal]'s in-memory state at that time.
type prefetchTarget struct {
	*leader
	state *zeroloss.State
}

// minDuration is the shortest of a series of measured durations, or 0 before the first. It is used to estimate the round-trip time to a
// broker.
type minDuration struct{ atomic.Int64 }

func (s *minDuration) observe(began time.Time) {
	if took, was := int64(time.Since(began)), s.Load(); was == 0 || took < was {
		s.CompareAndSwap(was, max(took, 1))
	}
}

// Prefetch makes the Journal fetch its topic more often for a short time, so that new entries arrive sooner. It is called when a client's
// response is waiting for such an entry. Prefetch doesn't block and takes no lock.
func (j *Journal) Prefetch() { ctxsync.Wake(j.prefetchWake) }

// prefetchLoop sends a series of overlapping Fetch requests after each call of Prefetch, until ctx ends. They bring in new entries sooner
// than the Journal's ordinary Fetch, of which only one is in flight.
func (j *Journal) prefetchLoop(ctx context.Context) {
	var reads errgroup.Group
	defer func() { _ = reads.Wait() }()
	// Limit the number of concurrent requests. They can queue up behind the Journal's ordinary Fetch, which may be waiting at the broker
	// for records.
	reads.SetLimit(prefetchReads)
	for left := 0; ; left-- {
		if left == 0 || len(j.prefetchWake) > 0 {
			select {
			case <-j.prefetchWake:
				left = prefetchReads
			case <-ctx.Done():
				return
			}
		}
		f := j.prefetchTarget.Load()
		if f == nil || time.Duration(f.roundTrip.Load()) < 2*minFetchInterval {
			left = 1
			continue
		}
		reads.TryGo(func() error { return j.readAhead(ctx, f) })
		if !backoff.Sleep(ctx, max(time.Duration(f.roundTrip.Load())/readsPerTrip, minFetchInterval)) {
			return
		}
	}
}

// readAhead fetches and applies the records that the leader has now, without waiting for new ones. Its errors need no handling, because the
// Journal's ordinary fetch loop will run into the same error.
func (j *Journal) readAhead(ctx context.Context, f *prefetchTarget) error {
	ctx, cancel := transit.WithTimeout(ctx, fetchMaxWait+requestTimeout)
	defer cancel()
	position := func() int64 {
		j.mu.RLock()
		defer j.mu.RUnlock()
		return f.state.At
	}
	from := position()
	sentAt := time.Now()
	a, err := logread.Fetch(ctx, f.broker, logread.Query{Target: f.target, MaxBytes: 64 << 10}, from)
	if err != nil {
		return err
	}
	f.roundTrip.observe(sentAt)
	// Concurrent Fetch requests have usually delivered most of these records already, so decode only those after the current position.
	records, err := decodeFrom(a.RecordBatches, position())
	if len(records) > 0 {
		j.publish(func() {
			if j.state == f.state {
				j.apply(j.state, records)
			}
		})
	}
	return err
}
