package writeback

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// A search finds only the retries that have arrived. One that arrives after its record was written back would double it, so
// nothing is written back while a producer may still be on its way to this cluster (H19).

const (
	// retryTime is how long a producer may go on trying. It is the default delivery.timeout.ms of Java's.
	retryTime = 2 * time.Minute
	// searchPause is the time between two searches for a producer that has not written here yet.
	searchPause = time.Second
)

// Wait is one command's wait for producers. Its limits are points in time, so they don't add up over the partitions.
type Wait struct {
	Began time.Time
	// Tell is called once, if the command has to wait. It may be nil.
	Tell func(until time.Time)

	told bool
}

// Moved returns when the clients of a partition came to this cluster. r may be nil.
func Moved(view *ledger.View, r *ledger.PartitionState) time.Time {
	switch {
	case r == nil:
		return time.Time{}
	case r.Left != nil:
		return r.Left.At
	}
	return view.ClientLocation(r.Mirror).Since
}

// For repeats a search until each producer has sent its wanted records again or has gone beyond them, or can't be trying any
// more. x must have been searched once. moved is when the clients came to this cluster.
func (w *Wait) For(ctx context.Context, x *Retries, moved time.Time, search func() error) error {
	for {
		until := w.limit(x, moved)
		if !time.Now().Before(until) {
			return nil
		}
		if !w.told && w.Tell != nil {
			w.told = true
			w.Tell(until)
		}
		if !backoff.Sleep(ctx, searchPause) {
			return context.Cause(ctx)
		}
		err := search()
		if err != nil {
			return err
		}
	}
}

// limit returns the time after which no producer is expected any more, or zero if all have come.
func (w *Wait) limit(x *Retries, moved time.Time) (until time.Time) {
	for who, s := range x.wanted {
		if x.resumed[who] {
			continue
		}
		// A producer that was cut off with the other cluster has written there after the failover.
		last := moved
		if s.newest.After(last) {
			last = s.newest
		}
		if last.After(w.Began) { // producers choose their timestamps
			last = w.Began
		}
		if last.Add(retryTime).After(until) {
			until = last.Add(retryTime)
		}
	}
	return until
}
