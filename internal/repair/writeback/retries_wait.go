package writeback

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// After a failover, a producer may send a diverged record again by itself. If Lockstep has already appended that record to the cluster in
// use, the retry would duplicate it. A search of the log finds only the retries that have already arrived. So Lockstep appends nothing
// while a producer may still be reconnecting to this cluster (H19).

const (
	// retryTime is how long a producer may keep retrying. It is the Java client's default delivery.timeout.ms.
	retryTime = 2 * time.Minute
	// searchPause is how long to wait before reading the log again, while a producer's retries may still arrive.
	searchPause = time.Second
)

// Wait delays the appending of diverged records to the cluster in use, until their producers can no longer send them again. One Wait serves
// all partitions of a run of `lockstep late append` or `lockstep diverged import`. Its deadlines are points in time, so the waits for
// several partitions don't add up.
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

// For waits until producers can no longer send the diverged records in x again. Meanwhile, it calls the search function repeatedly to
// update x. The caller must already have called that function once. The wait for a producer ends when the producer has sent its records
// again, has sent later records, or has used up retryTime. moved is the time at which the clients moved to the destination.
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

// deadline returns the time after which no producer is expected to send its diverged records again. It returns the zero time if all
// producers have resumed writing.
func (w *Wait) deadline(x *Retries, moved time.Time) (until time.Time) {
	for who, s := range x.wanted {
		if x.resumed[who] {
			continue
		}
		// A producer retries for at most retryTime, which normally counts from the clients' move. But a producer may have gone on writing
		// to the former source after the failover. For such a producer, count from its newest record.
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
