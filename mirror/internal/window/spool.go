package window

import (
	"sort"
	"time"
)

// Entry is a piece of a window as it is stored in the spool (R4): the batches of
// the source offsets [From, Next).
type Entry struct {
	Floor int64 `json:"floor"` // see [Start]
	From  int64 `json:"from"`
	Next  int64 `json:"next"`
	Epoch int32 `json:"epoch"` // the leader epoch at From-1, or -1
	// Whole is an offset below which every transaction has its marker below Next,
	// or -1.
	Whole   int64  `json:"whole"`
	Batches []byte `json:"-"`
}

// Stretch says where an [Entry] is in the spool.
type Stretch struct {
	From, Next int64
	At         int64 // its offset in the spool
	total      int64 // the window's spooled bytes up to and with it
	size       int
}

type loaded struct {
	Stretch
	data []byte
}

// Overdue reports whether the window has held a batch back in memory since before
// a time.
func (w *Window) Overdue(before time.Time) bool {
	limit := w.Limit()
	i := sort.Search(len(w.segments), func(i int) bool { return w.segments[i].next > limit })
	return i < len(w.segments) && w.segments[i].began.Before(before)
}

// unspooled returns the segments that the spool lacks.
func (w *Window) unspooled() []segment {
	end := w.SpooledEnd()
	return w.segments[sort.Search(len(w.segments), func(i int) bool { return w.segments[i].next > end }):]
}

// Unspooled returns the size of the batches that the spool lacks.
func (w *Window) Unspooled() (size int) {
	for _, s := range w.unspooled() {
		size += len(s.data)
	}
	return size
}

// Spill returns a copy of the oldest batches that the spool lacks, or false if there are none.
// They stay in memory until [Window.Spilled] is called.
func (w *Window) Spill() (Entry, bool) {
	segments := w.unspooled()
	if len(segments) == 0 {
		return Entry{}, false
	}
	first := &segments[0]
	e := Entry{Floor: first.from, From: first.from, Epoch: first.before, Whole: -1}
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
	if e.Next == w.end && w.Whole() {
		e.Whole = max(w.marked(), w.start.Offset)
	}
	return e, true
}

// Spilled takes in that the spool has an entry at an offset.
func (w *Window) Spilled(e Entry, at int64) {
	w.Duplicated(e, at)
	w.free(e.Next)
}

// Evict frees the memory of the batches that the spool has too.
func (w *Window) Evict() { w.free(w.SpooledEnd()) }

// Copied returns the offset up to which the window was written to the spool, and the one below which all its
// transactions have their markers there too. Unlike [Window.SpooledEnd], they outlast a trim.
func (w *Window) Copied() (end, stable int64) {
	if w.copied.end == w.end && !w.txns.anyForced() {
		w.copied.stable = max(w.copied.stable, w.marked())
	}
	return w.copied.end, w.txns.firstEnded(w.copied.stable)
}

// Duplicated is [Window.Spilled], but keeps the batches in memory too.
func (w *Window) Duplicated(e Entry, at int64) {
	w.copied.end = e.Next
	w.copied.stable = max(w.copied.stable, e.Whole)
	if e.Next <= w.start.Offset {
		return
	}
	s := Stretch{From: e.From, Next: e.Next, At: at, size: len(e.Batches), total: int64(len(e.Batches))}
	if n := len(w.spooled); n > 0 {
		s.total += w.spooled[n-1].total
	}
	w.spooled = append(w.spooled, s)
}

// Spooled returns the offset of the window's oldest entry in the spool and the
// size of all its entries. The size is 0 if it has none. It accepts nil.
func (w *Window) Spooled() (oldest, size int64) {
	if w == nil || len(w.spooled) == 0 {
		return 0, 0
	}
	first := w.spooled[0]
	last := w.spooled[len(w.spooled)-1]
	return first.At, last.total - first.total + int64(first.size)
}

// SpooledEnd returns the source offset up to which the spool has the window, or -1.
// It accepts nil.
func (w *Window) SpooledEnd() int64 {
	if w == nil || len(w.spooled) == 0 {
		return -1
	}
	return w.spooled[len(w.spooled)-1].Next
}

// Load hands over the batches of a stretch that [Window.Read] asked for.
func (w *Window) Load(s Stretch, batches []byte) { w.loaded = loaded{s, batches} }

func (w *Window) stretchAt(offset int64) (Stretch, bool) {
	i := sort.Search(len(w.spooled), func(i int) bool { return w.spooled[i].Next > offset })
	if i == len(w.spooled) {
		return Stretch{}, false
	}
	return w.spooled[i], true
}
