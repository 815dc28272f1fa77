package txnbuffer

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
)

// Replay rebuilds a partition's transaction buffer from the spool, where the instances that mirrored the partition earlier have stored it.
// The buffer holds the records that were fetched from the source and are not yet in the destination's log. Replay keeps none of the batches
// in memory.
//
// Records that a front has acknowledged or shown must be recoverable from the standby alone, whichever instance mirrors the partition by
// then (Z3). So the result extends as far as any earlier instance could still report records as safely copied.
//
// The spool's entries are not simply in order. An instance that has lost the partition can write its last entry after the next instance has
// read the spool. The next instance then writes the same offsets again, in different pieces. An instance can also start a new buffer at the
// end of the destination's log, while the instance after it continues the older buffer.
type Replay struct {
	Pool   *kconn.Pool
	Budget *Budget
	Start  Start // where the destination's log ends
	// PreferLongest selects an earlier buffer if it extends further than a buffer that was started later. The later buffer is still
	// selected if it has a newer leader epoch.
	PreferLongest bool
	NeedsRelease  bool // NeedsRelease makes ended transactions wait for [Buffer.Release].

	// w is the buffer that is being built. longest is the best buffer from before an instance started a new buffer.
	w, longest *Buffer
	forks      []fork
	forked     bool // an unclean leader election was found during this pass over the spool
}

// fork is a point at which the source's log diverged in an unclean leader election, as found while reading the spool. at is the spool
// offset of the entry that revealed the election. Earlier entries are ignored if they extend beyond the source offset from, because the
// source has lost those records.
type fork struct{ at, from int64 }

// Add processes the spool's next entry, which is at the spool offset at. It reports whether the entry is part of the buffer.
func (r *Replay) Add(e Entry, at int64) bool {
	if !e.valid() || slices.ContainsFunc(r.forks, func(f fork) bool { return at < f.at && f.from < e.Next }) {
		return false
	}
	switch {
	case e.extends(r.w) && e.From == r.w.end:
	case e.Floor <= r.Start.Offset && e.extendsLog(r.Start.Offset, r.Start.Epoch):
		r.longest = r.Result()
		r.w = New(r.Pool, r.Budget, r.Start, false)
		r.w.txns.needsRelease = r.NeedsRelease
	case e.extends(r.w):
	case e.extends(r.longest):
		r.w, r.longest = r.longest, r.w
	default:
		if w, f := r.Result(), (fork{at, e.From}); e.divergesFrom(w) && !slices.Contains(r.forks, f) {
			r.forks = append(r.forks, f)
			r.forked = true
		}
		return false
	}
	for b := range Batches(e.Batches) {
		if b.NextOffset() > r.w.end {
			r.w.observe(b, false)
		}
	}
	r.w.lastTxn.next = r.w.end
	r.w.whole = r.w.whole || e.Whole >= r.Start.Offset
	r.w.MarkSpooledAndFree(e, at)
	return true
}

// Restart reports whether the caller must add all entries again, and resets the result if so. That is necessary when some entries have
// turned out to contain records that the source lost in an unclean leader election.
func (r *Replay) Restart() bool {
	again := r.forked
	if again {
		r.w = nil
		r.longest = nil
		r.forked = false
	}
	return again
}

// Result returns the rebuilt buffer, or nil if no entry continues the destination's log.
func (r *Replay) Result() *Buffer {
	l := r.longest
	if !r.PreferLongest || l == nil {
		return r.w
	}
	if l.end > r.w.end && l.epoch >= r.w.epoch {
		// The earlier buffer extends further, and a front may have acknowledged those records. Only a newer leader epoch in the later
		// buffer would show that the source has replaced the records.
		return l
	}
	return r.w
}

// valid reports whether the entry's batches are in ascending order from From, and end exactly at Next.
func (e Entry) valid() bool {
	end := e.From
	for b := range Batches(e.Batches) {
		if b.NextOffset() <= end {
			return false
		}
		end = b.NextOffset()
	}
	return end == e.Next && end > e.From
}

// epochBelow returns the leader epoch of the last batch that begins below offset.
func (e Entry) epochBelow(offset int64) int32 {
	epoch := e.Epoch
	for b := range Batches(e.Batches) {
		if b.BaseOffset() >= offset {
			break
		}
		epoch = max(epoch, b.PartitionLeaderEpoch(), 0)
	}
	return epoch
}

// extendsLog reports whether the entry has records beyond a log that ends at end with the leader epoch epoch, and agrees with that log. Two
// logs with the same leader epoch at the same offset are equal up to that offset.
func (e Entry) extendsLog(end int64, epoch int32) bool {
	return end < e.Next && e.epochBelow(end) == epoch
}

// extends reports whether the entry continues the buffer w beyond its end, without a gap. w may be nil.
func (e Entry) extends(w *Buffer) bool {
	return w != nil && e.From <= w.end && e.extendsLog(w.end, w.epoch)
}

// divergesFrom reports whether the entry has a newer leader epoch than the buffer w, at an offset that both contain. If so, the source has
// replaced the buffer's last records in an unclean leader election. w may be nil.
func (e Entry) divergesFrom(w *Buffer) bool {
	if w == nil {
		return false
	}
	beginsInside := w.start.Offset < e.From && e.From < w.end
	return beginsInside && e.epochBelow(w.end) > w.epoch
}
