package virtual

import (
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers"
)

// A job that is restored commits its checkpoint's transactions once more, and reads on from the checkpoint's offsets.
// Those have no leader epochs. If they lie beyond a partition's mirrored end, new records take the offsets between, and the
// job skips them (W5). The Fetch looks like any other, so only the commit can be refused. The job read its input before
// the source committed, so it is safe if every partition has what the source had then.
const (
	// clockSlack allows for the clocks of Lockstep and the source's brokers, and for an answer's way between them.
	clockSlack = time.Second
	// restoreReach is how far back a job can be sent. The stops know no older transactions, and would refuse those too.
	restoreReach = producers.KeptFor / 2
)

// shortfall is a partition that may lack what the source acknowledged after a time, which is zero if it is not known.
type shortfall struct {
	key   string
	since time.Time
}

// shortOf looks for stopped partitions that may lack what the source had at a commit. near is the one furthest behind that
// an earlier checkpoint can make up for. far is any other, for which a refusal would only stop the job for good.
func shortOf(view View, commit time.Time) (near, far *shortfall) {
	view.Each(func(p *ledger.Partition) {
		r := p.Record
		switch {
		case r == nil || r.State != epoch.StateStopped || r.Left == nil:
			return // The partition has not been failed over, so no failover has left a result (Left) that tells of a loss.
		case ledger.IsDrillTopic(p.Topic):
			return // A drill has failed its stand-in topic over. No job reads that, so it is no reason to refuse one.
		}

		since, may := r.Left.MayLack()
		switch {
		case !may || since.Sub(commit) >= clockSlack:
		case commit.Sub(since) > restoreReach:
			if r.Left.At.After(commit) { // an earlier failover has told its own losses
				far = &shortfall{r.Key(), since}
			}
		case near == nil || since.Before(near.since):
			near = &shortfall{r.Key(), since}
		}
	})
	return near, far
}

// outranMirror reports whether a sink's commit must be refused although its records are here.
func (h *Handlers) outranMirror(x Exchange, id string, there producers.History) bool {
	near, far := shortOf(h.view, time.UnixMilli(there.CommitMillis))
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
