package ledger

import (
	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// ChangeFeed is a subscription to changes in the ledger. It reports the mirrored partitions that have a new state or a new command, so that
// the subscriber need not scan all partitions. It ignores checkpoints.
type ChangeFeed struct {
	v       *View
	wake    chan struct{}
	changed map[partkey.Key]bool // guarded by View.mu
}

// NewChangeFeed returns a feed of the changes from now on.
func (v *View) NewChangeFeed() *ChangeFeed {
	f := &ChangeFeed{v: v, wake: make(chan struct{}, 1), changed: map[partkey.Key]bool{}}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.feeds[f] = true
	return f
}

// Close ends the feed.
func (f *ChangeFeed) Close() {
	f.v.mu.Lock()
	defer f.v.mu.Unlock()
	delete(f.v.feeds, f)
}

// Wake returns a channel that becomes ready when Take has changes to report.
func (f *ChangeFeed) Wake() <-chan struct{} { return f.wake }

// Take passes each partition that has changed since the last call to the given function. p is nil if the partition's state was deleted from
// the ledger.
func (f *ChangeFeed) Take(with func(topic string, partition int32, p *Partition)) {
	f.v.mu.Lock()
	list := f.changed
	f.changed = map[partkey.Key]bool{}
	f.v.mu.Unlock()
	for k := range list {
		with(k.Topic, k.Partition, f.v.Partition(k.Topic, k.Partition))
	}
}

// add queues the partitions whose snapshots have just changed, unless only their checkpoints changed. The caller holds View.mu.
func (f *ChangeFeed) add(touched map[*partitionSlot]bool) {
	for sl, notOnlyCheckpoint := range touched {
		if notOnlyCheckpoint {
			f.changed[partkey.Of(sl.topic, sl.partition)] = true
		}
	}
	if len(f.changed) == 0 {
		return
	}
	ctxsync.Wake(f.wake)
}
