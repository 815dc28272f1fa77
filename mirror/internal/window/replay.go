package window

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
)

// Replay makes a window from the entries that the partition's earlier owners, the instances that mirrored it, left in the spool. A window
// is a stretch of the source's log that has been fetched and is not in the destination's log yet. Replay keeps none of the batches in
// memory.
//
// What a front has released must be recoverable from the standby alone, whoever owns the partition then (Z3). So the result
// reaches as far as any window whose owner could still call it safe. The entries of those windows don't simply follow each other.
// An evicted owner's last entry can land after its successor has read the spool, and the successor then writes the same offsets
// again, in other pieces. And an owner can begin again at the log's end, while its successor continues the window before that.
type Replay struct {
	Pool   *kconn.Pool
	Budget *Budget
	Start  Start // where the destination's log ends
	// Longest prefers an earlier window that reaches further to one that was begun again, unless that has a newer epoch.
	Longest bool
	Gated   bool // as in an [Answer]

	w, longest *Window // the window that is being built, and the best one from before an owner began again
	forks      []fork
	forked     bool // forks has grown in this pass
}

// A fork is an entry that leaves the window's branch at the offset from, because the source has had an unclean election. The
// entries before it in the spool count only below that offset.
type fork struct{ at, from int64 }

// Take takes the spool's next entry, and reports whether it is part of the window.
func (r *Replay) Take(e Entry, at int64) bool {
	if !e.sound() || slices.ContainsFunc(r.forks, func(f fork) bool { return at < f.at && f.from < e.Next }) {
		return false
	}
	switch {
	case e.continues(r.w) && e.From == r.w.end:
	case e.Floor <= r.Start.Offset && e.passes(r.Start.Offset, r.Start.Epoch):
		r.longest = r.Window()
		r.w = New(r.Pool, r.Budget, r.Start, false)
		r.w.txns.gated = r.Gated
	case e.continues(r.w):
	case e.continues(r.longest):
		r.w, r.longest = r.longest, r.w
	default:
		if w, f := r.Window(), (fork{at, e.From}); e.leaves(w) && !slices.Contains(r.forks, f) {
			r.forks = append(r.forks, f)
			r.forked = true
		}
		return false
	}
	for b := range Batches(e.Batches) {
		if b.NextOffset() > r.w.end {
			r.w.note(b, false)
		}
	}
	r.w.lastTxn.next = r.w.end
	r.w.whole = r.w.whole || e.Whole >= r.Start.Offset
	r.w.Spilled(e, at)
	return true
}

// Again reports whether all entries must be taken once more, because some have turned out to be of an abandoned branch.
func (r *Replay) Again() bool {
	again := r.forked
	if again {
		r.w = nil
		r.longest = nil
		r.forked = false
	}
	return again
}

// Window returns the result, which is nil if no entry joined the destination's log.
func (r *Replay) Window() *Window {
	l := r.longest
	if !r.Longest || l == nil {
		return r.w
	}
	if l.end > r.w.end && l.epoch >= r.w.epoch {
		// The earlier window reaches further, and a front may have acknowledged those records. Only a newer leader epoch in the later
		// window would show that the source has replaced them.
		return l
	}
	return r.w
}

// sound reports whether the entry's batches rise from From to Next.
func (e Entry) sound() bool {
	end := e.From
	for b := range Batches(e.Batches) {
		if b.NextOffset() <= end {
			return false
		}
		end = b.NextOffset()
	}
	return end == e.Next && end > e.From
}

// epochBelow returns the leader epoch at the offset before one.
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

// passes reports whether the entry leads beyond the end of a log, on the same branch. Two logs with the same leader epoch at one
// offset are equal up to there.
func (e Entry) passes(end int64, epoch int32) bool {
	return end < e.Next && e.epochBelow(end) == epoch
}

// continues reports whether the entry makes a window longer. It accepts nil.
func (e Entry) continues(w *Window) bool {
	return w != nil && e.From <= w.end && e.passes(w.end, w.epoch)
}

// leaves reports whether the entry has a newer leader epoch than a window, at an offset that both have. The source has then replaced the
// window's last records in an unclean election. It accepts nil.
func (e Entry) leaves(w *Window) bool {
	if w == nil {
		return false
	}
	beginsInside := w.start.Offset < e.From && e.From < w.end
	return beginsInside && e.epochBelow(w.end) > w.epoch
}
