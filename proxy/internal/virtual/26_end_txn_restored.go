package virtual

import (
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers"
)

// A Flink job that is restored from a checkpoint commits the checkpoint's transactions once more, and continues reading at the checkpoint's
// offsets. Those offsets have no leader epochs. If such an offset lies beyond a partition's mirrored end, new records get the offsets in
// between, and the job skips them (W5). The job's Fetch looks like any other, so the proxy can only refuse the commit. The job read its
// input before the source committed the transaction. So the commit is safe if every partition has all records that the source had at that
// time.
const (
	// clockSlack allows for the difference between the clocks of Lockstep and the source's brokers, and for the travel time of a response.
	clockSlack = time.Second
	// maxRestoreAge limits the age of the checkpoint from which the proxy may require a Flink job to be restored. A failover doesn't
	// remember older transactions, so the commits of an older Flink checkpoint would be refused too.
	maxRestoreAge = producers.IdleRetention / 2
)

// possibleLoss identifies a failed-over partition that may be missing records, namely those that the source acknowledged after a given
// time. The time is zero if unknown. The proxy uses a possibleLoss to decide whether a restored Flink job could skip input.
type possibleLoss struct {
	key   string
	since time.Time
}

// findPossibleLosses looks for failed-over partitions that may be missing records which the source had at the time of a commit. For some
// partitions, restoring an earlier Flink checkpoint would help, and near is the one furthest behind. far is any partition that is too far
// behind for that, so that refusing the commit would only stop the job for good.
func findPossibleLosses(view View, commit time.Time) (near, far *possibleLoss) {
	view.Each(func(p *ledger.Partition) {
		r := p.Record
		switch {
		case r == nil || r.State != epoch.StateStopped || r.Left == nil:
			return // The partition has not failed over, so it has no failover result (Left) that could show a loss.
		case ledger.IsDrillTopic(p.Topic):
			return // No job reads a drill's stand-in topic, so its failover is no reason to refuse a commit.
		}

		since, may := r.Left.MayLack()
		switch {
		case !may || since.Sub(commit) >= clockSlack:
		case commit.Sub(since) > maxRestoreAge:
			if r.Left.At.After(commit) { // A failover before the commit has already reported its own losses.
				far = &possibleLoss{r.Key(), since}
			}
		case near == nil || since.Before(near.since):
			near = &possibleLoss{r.Key(), since}
		}
	})
	return near, far
}

// mayHaveReadLostInput reports whether a Flink job may have read input that was never mirrored. Its sink's commit must then be refused,
// although the transaction's records are on this cluster.
func (h *Handlers) mayHaveReadLostInput(x Exchange, id string, history producers.TxnHistory) bool {
	near, far := findPossibleLosses(h.view, time.UnixMilli(history.CommitMillis))
	if near != nil {
		x.Log().Warn("a sink's job may have read records that are not here, and is refused so that it skips no input: "+
			"restore its job from a checkpoint before the time given",
			"transactional_id", id, "before", near.since.Add(-clockSlack), "partition", near.key)
	} else if far != nil {
		x.Log().Warn("a sink's job goes on, but a partition was far behind the source: "+
			"if the job reads it, start the job at that partition's mirrored end, or it skips new records",
			"transactional_id", id, "partition", far.key)
	}
	return near != nil
}
