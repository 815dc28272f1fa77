package txnbuffer

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
)

// Replay rebuilds a partition's transaction buffer from the spool, where the instances that mirrored the partition earlier have stored it.
// The buffer holds the records that were fetched from the source and are not yet in the destination's log. Replay keeps none of the batches
// in memory.
//
// With zero_loss, a record counts as copied once it is in the spool. A front may then acknowledge the record to its producer, and show it
// to consumers. Such a record must never be lost, whichever instance wrote it to the spool (Z3). So Replay joins the entries of all earlier
// instances.
//
// The spool's entries are not simply in order. An instance that has lost the partition can write its last entry after the next instance has
// read the spool. The next instance then writes the same offsets again, in different pieces. An instance can also start a new buffer at the
// end of the destination's log, while the instance after it continues the older buffer.
type Replay struct {
	Pool   *kconn.Pool
	Budget *Budget
	Start  Start // where the destination's log ends
	// PreferLongest decides which buffer [Replay.Result] returns. The spool can hold several buffers, because an instance may start a new
	// one instead of continuing its predecessor's. Result normally returns the latest. If PreferLongest is set, it returns an earlier
	// buffer that extends further, unless the latest has a newer leader epoch.
	PreferLongest bool
	NeedsRelease  bool // NeedsRelease makes ended transactions wait for [Buffer.Release].

	// w is the buffer that the latest spool entries belong to. An instance may have started w instead of continuing an earlier buffer.
	// longest is then the buffer that Result would have returned until that point.
	w, longest *Buffer
	forks      []fork
	forked     bool // an unclean leader election was found during this pass over the spool
}

// fork is an unclean leader election on the source, as found while reading the spool. fork.at is the spool offset of the entry that
// revealed the election. fork.from is the source offset at which that entry begins. Earlier entries that extend beyond this source offset
// are ignored, because the source has lost those records.
type fork struct{ at, from int64 }

// Add processes the spool's next entry, given with its offset in the spool. It reports whether the entry was used for the transaction
// buffer that r is rebuilding.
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

// Restart is called after a pass over the spool, and reports whether the caller must pass all the spool's entries to [Replay.Add] again.
// That is necessary if some entries turned out to contain records that the source lost in an unclean leader election. Restart then discards
// the buffer built so far, and the next pass ignores those entries.
func (r *Replay) Restart() bool {
	again := r.forked
	if again {
		r.w = nil
		r.longest = nil
		r.forked = false
	}
	return again
}

// Result returns the transaction buffer that was rebuilt from the spool. It returns nil if the spool has no records that follow on from the
// end of the destination's log.
func (r *Replay) Result() *Buffer {
	l := r.longest
	if !r.PreferLongest || l == nil {
		return r.w
	}
	if l.end > r.w.end && l.epoch >= r.w.epoch {
		// The spool holds two buffers: l was started first, and r.w later. l extends further, and a front may have acknowledged its
		// additional records to producers. So l is used, unless a newer leader epoch in r.w shows that the source has replaced those
		// records.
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

// extendsLog reports whether the spool entry e continues a log, given that log's end offset and last leader epoch. The entry must have
// records beyond the log's end, and must have the same leader epoch just below that end. Two logs with the same leader epoch at the same
// offset are equal up to that offset.
func (e Entry) extendsLog(end int64, epoch int32) bool {
	return end < e.Next && e.epochBelow(end) == epoch
}

// extends reports whether the spool entry e adds records to the end of the transaction buffer w, without leaving a gap. w may be nil.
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
