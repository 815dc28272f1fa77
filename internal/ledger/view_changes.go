package ledger

import "github.com/lockstep-kafka/lockstep/internal/turn"

// Feed reports the mirror partitions that have a new record or command, so that its reader need not scan all
// partitions. It ignores checkpoints.
type Feed struct {
	v       *View
	wake    chan struct{}
	changed map[*slot]bool // under View.mu
}

// Feed returns a feed of the changes from now on.
func (v *View) Feed() *Feed {
	f := &Feed{v: v, wake: make(chan struct{}, 1), changed: map[*slot]bool{}}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.feeds[f] = true
	return f
}

// Close ends the feed.
func (f *Feed) Close() {
	f.v.mu.Lock()
	defer f.v.mu.Unlock()
	delete(f.v.feeds, f)
}

// Wake returns a channel that becomes ready when Take has changes.
func (f *Feed) Wake() <-chan struct{} { return f.wake }

// Take passes each partition that has changed since the last call to the given function. p is nil if the partition's
// record was deleted.
func (f *Feed) Take(with func(topic string, partition int32, p *Partition)) {
	f.v.mu.Lock()
	list := f.changed
	f.changed = map[*slot]bool{}
	f.v.mu.Unlock()
	for sl := range list {
		with(sl.topic, sl.partition, sl.cur.Load())
	}
}

// add queues the slots that the view has just published. View.mu is held.
func (f *Feed) add(touched map[*slot]bool) {
	for sl, counts := range touched {
		if counts {
			f.changed[sl] = true
		}
	}
	if len(f.changed) == 0 {
		return
	}
	turn.Wake(f.wake)
}
