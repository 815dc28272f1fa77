package ledger

import "github.com/lockstep-kafka/lockstep/internal/ctxsync"

// ChangeFeed is a subscription to changes in the ledger. It reports the mirrored partitions that have a new state or a new command, so that
// the subscriber need not scan all partitions. It ignores checkpoints.
type ChangeFeed struct {
	v       *View
	wake    chan struct{}
	changed map[*partitionSlot]bool // guarded by View.mu
}

// NewChangeFeed returns a feed of the changes from now on.
func (v *View) NewChangeFeed() *ChangeFeed {
	f := &ChangeFeed{v: v, wake: make(chan struct{}, 1), changed: map[*partitionSlot]bool{}}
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
	f.changed = map[*partitionSlot]bool{}
	f.v.mu.Unlock()
	for sl := range list {
		with(sl.topic, sl.partition, sl.cur.Load())
	}
}

// add queues the partitions whose snapshots have just changed, unless only their checkpoints changed. The caller holds View.mu.
func (f *ChangeFeed) add(touched map[*partitionSlot]bool) {
	for sl, notOnlyCheckpoint := range touched {
		if notOnlyCheckpoint {
			f.changed[sl] = true
		}
	}
	if len(f.changed) == 0 {
		return
	}
	ctxsync.Wake(f.wake)
}
