package virtual

import (
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers"
)

// This file keeps a restored Flink job from skipping input after a failover (W5). Such a job commits its checkpoint's transactions once
// more, and resumes reading at the checkpoint's offsets, which have no leader epochs. Suppose that the job had read up to offset 100, but
// the copy ends at 90. New records then get the offsets 90 to 99, and the job skips them.
//
// The job's Fetch looks like any other, so the proxy can only stop the job by refusing the commit. The job read its input before the source
// committed the transaction. So the proxy allows the commit if every partition has all records that the source had at that time.
const (
	// clockSlack allows for the difference between the clocks of Lockstep and the source's brokers, and for the travel time of a response.
	clockSlack = time.Second
	// maxRestoreAge is the age of the oldest Flink checkpoint to which the proxy may force a job back, by refusing the job's commit. An
	// older checkpoint would not help, because a failover doesn't remember such old transactions, and their commits would fail.
	maxRestoreAge = producers.IdleRetention / 2
)

// possibleLoss identifies a failed-over partition that may lack the records which the source acknowledged after a given time. The time is
// zero if unknown. A Flink job that had read those records would resume beyond the copy's end, and so skip new records.
type possibleLoss struct {
	key   string
	since time.Time
}

// findPossibleLosses looks for failed-over partitions that may lack records which a Flink job has read. The parameter commit is the time at
// which the source committed the job's transaction. Each result may be nil:
//   - near is a partition for which restoring the job from an earlier checkpoint would help. If there are several, it is the one that lags
//     most.
//   - far is a partition that lags by more than maxRestoreAge, so that no earlier checkpoint would help.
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
			if r.Left.At.After(commit) {
				// Only a failover after the commit counts. An earlier failover has already reported its own losses.
				far = &possibleLoss{r.Key(), since}
			}
		case near == nil || since.Before(near.since):
			near = &possibleLoss{r.Key(), since}
		}
	})
	return near, far
}

// mayHaveReadLostInput reports whether a Flink job may have read records on the source that were lost in the failover. Such a job would
// resume beyond the copy's end, and skip new records. The caller stops the job by refusing its commit, even if the transaction's own
// records were mirrored.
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
