package writeback

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// A search finds only the retries that have already arrived. A retry that arrives after its record was written back would duplicate the
// record. So nothing is written back while a producer may still be reconnecting to this cluster (H19).

const (
	// retryTime is how long a producer may keep retrying. It is the Java client's default delivery.timeout.ms.
	retryTime = 2 * time.Minute
	// searchPause is the time between two searches for a producer that has not written to this cluster yet.
	searchPause = time.Second
)

// Wait delays the append of late or diverged records until their producers can no longer send them again. One Wait serves a whole command.
// Its deadlines are points in time, so the waits for several partitions don't add up.
type Wait struct {
	Began time.Time
	// Notify is called once, if the command has to wait. It may be nil.
	Notify func(until time.Time)

	notified bool
}

// MovedAt returns the time at which a partition's clients moved to this cluster. r may be nil.
func MovedAt(view *ledger.View, r *ledger.PartitionState) time.Time {
	switch {
	case r == nil:
		return time.Time{}
	case r.Left != nil:
		return r.Left.At
	}
	return view.ClientLocation(r.Mirror).Since
}

// For calls search repeatedly, until no more retries can arrive. It waits for each producer until the producer has sent its records again,
// has sent later records, or has used up retryTime. x must already have been searched once. moved is the time at which the clients moved to
// the destination.
func (w *Wait) For(ctx context.Context, x *Retries, moved time.Time, search func() error) error {
	for {
		until := w.deadline(x, moved)
		if !time.Now().Before(until) {
			return nil
		}
		if !w.notified && w.Notify != nil {
			w.notified = true
			w.Notify(until)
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

// deadline returns the time after which no more retries are expected. It returns the zero time if all producers have resumed writing.
func (w *Wait) deadline(x *Retries, moved time.Time) (until time.Time) {
	for who, s := range x.wanted {
		if x.resumed[who] {
			continue
		}
		// A producer that could reach only the former source may have written to it after the failover. That producer's retryTime then
		// begins with its newest record.
		last := moved
		if s.newest.After(last) {
			last = s.newest
		}
		if last.After(w.Began) { // producers choose their timestamps, which may lie in the future
			last = w.Began
		}
		if last.Add(retryTime).After(until) {
			until = last.Add(retryTime)
		}
	}
	return until
}
