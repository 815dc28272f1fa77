package txnbuffer

import (
	"sort"
	"time"
)

// Entry is one record of the spool (R4). It holds the source's batches for the offsets [From, Next), which wait to be written to the
// destination's log.
type Entry struct {
	// Floor is the end of the last record below From. It is lower than From if markers or aborted records lie in between.
	Floor int64 `json:"floor"`
	From  int64 `json:"from"`
	Next  int64 `json:"next"`
	Epoch int32 `json:"epoch"` // the leader epoch at From-1, or -1
	// Whole says how far the spool holds only whole transactions: every transaction that begins below the offset Whole has its marker in
	// this entry or an earlier one. It is -1 if that is not known.
	Whole   int64  `json:"whole"`
	Batches []byte `json:"-"`
}

// SpoolRef is a reference to an [Entry] in the spool, so that the entry's batches can be read back later. It has the entry's offset in the
// spool, and the source offsets that the entry covers.
type SpoolRef struct {
	From, Next int64
	At         int64 // the entry's offset in the spool
	total      int64 // total is the running sum of the sizes in Buffer.spooled, up to and including this entry.
	size       int
}

// loadedEntry holds the batches of one spool entry that was read back into memory, so that they can be written to the destination.
type loadedEntry struct {
	SpoolRef
	data []byte
}

// Overdue reports whether a batch has been waiting in memory since before the given time, because an open transaction of the source keeps
// it from being copied.
func (w *Buffer) Overdue(before time.Time) bool {
	limit := w.Limit()
	i := sort.Search(len(w.segments), func(i int) bool { return w.segments[i].next > limit })
	return i < len(w.segments) && w.segments[i].began.Before(before)
}

// unspooled returns the segments that are not yet in the spool.
func (w *Buffer) unspooled() []segment {
	end := w.SpooledEnd()
	return w.segments[sort.Search(len(w.segments), func(i int) bool { return w.segments[i].next > end }):]
}

// Unspooled returns the size of the batches that are not yet in the spool.
func (w *Buffer) Unspooled() (size int) {
	for _, s := range w.unspooled() {
		size += len(s.data)
	}
	return size
}

// NextEntry returns a spool entry with a copy of the oldest batches that are not yet in the spool, or false if there are none. The batches
// stay in memory until [Buffer.MarkSpooledAndFree] is called.
func (w *Buffer) NextEntry() (Entry, bool) {
	segments := w.unspooled()
	if len(segments) == 0 {
		return Entry{}, false
	}
	first := &segments[0]
	e := Entry{Floor: first.from, From: first.from, Epoch: first.prevEpoch, Whole: -1}
	if len(w.spooled) == 0 {
		e.Floor = min(e.Floor, w.start.Floor)
	}
	for i := range segments {
		s := &segments[i]
		if i > 0 && len(e.Batches)+len(s.data) > maxEntry {
			break
		}
		e.Batches = append(e.Batches, s.data...)
		e.Next = s.next
		s.sealed = true
	}
	if e.Next == w.end && w.HasAllMarkers() {
		e.Whole = max(w.markersEnd(), w.start.Offset)
	}
	return e, true
}

// MarkSpooledAndFree records that the entry e was written to the spool at the offset at, and frees the memory of its batches.
func (w *Buffer) MarkSpooledAndFree(e Entry, at int64) {
	w.MarkSpooled(e, at)
	w.free(e.Next)
}

// Evict frees the memory of the batches that are also in the spool.
func (w *Buffer) Evict() { w.free(w.SpooledEnd()) }

// SpoolProgress returns two source offsets. The first is the offset up to which the buffer has been written to the spool. The second is
// like a last stable offset: every transaction that begins below it also has its marker in the spool. Unlike [Buffer.SpooledEnd],
// SpoolProgress still counts the entries that [Buffer.Trim] has discarded.
func (w *Buffer) SpoolProgress() (end, stable int64) {
	if w.spoolProgress.end == w.end && !w.txns.anyForced() {
		w.spoolProgress.stable = max(w.spoolProgress.stable, w.markersEnd())
	}
	return w.spoolProgress.end, w.txns.firstUnreleased(w.spoolProgress.stable)
}

// MarkSpooled records that the entry e was written to the spool at the offset at. The entry's batches stay in memory.
func (w *Buffer) MarkSpooled(e Entry, at int64) {
	w.spoolProgress.end = e.Next
	w.spoolProgress.stable = max(w.spoolProgress.stable, e.Whole)
	if e.Next <= w.start.Offset {
		return
	}
	s := SpoolRef{From: e.From, Next: e.Next, At: at, size: len(e.Batches), total: int64(len(e.Batches))}
	if n := len(w.spooled); n > 0 {
		s.total += w.spooled[n-1].total
	}
	w.spooled = append(w.spooled, s)
}

// Spooled returns the spool offset of the buffer's oldest entry, and the total size of its entries. The size is 0 if the buffer has no
// entry in the spool. w may be nil.
func (w *Buffer) Spooled() (oldest, size int64) {
	if w == nil || len(w.spooled) == 0 {
		return 0, 0
	}
	first := w.spooled[0]
	last := w.spooled[len(w.spooled)-1]
	return first.At, last.total - first.total + int64(first.size)
}

// SpooledEnd returns the source offset at which the buffer's last entry in the spool ends, or -1 if there is no entry. w may be nil.
func (w *Buffer) SpooledEnd() int64 {
	if w == nil || len(w.spooled) == 0 {
		return -1
	}
	return w.spooled[len(w.spooled)-1].Next
}

// Load gives the buffer the batches of a spool entry that [Buffer.Read] has reported as missing.
func (w *Buffer) Load(s SpoolRef, batches []byte) { w.loaded = loadedEntry{s, batches} }

func (w *Buffer) spoolRefAt(offset int64) (SpoolRef, bool) {
	i := sort.Search(len(w.spooled), func(i int) bool { return w.spooled[i].Next > offset })
	if i == len(w.spooled) {
		return SpoolRef{}, false
	}
	return w.spooled[i], true
}
