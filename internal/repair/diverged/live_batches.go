package diverged

import (
	"context"
	"sort"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/repair/writeback"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// live knows where the live batches lie, and reads their records again on demand. So it needs little memory, however
// long the log is.
type live struct {
	runs []run
	open bool // the last run may grow

	loaded   *run
	contents map[int64]writeback.Content // of that run, by virtual offset
}

// run is a stretch of live batches with one leader epoch. Only markers lie between them.
type run struct {
	place
	p, pEnd int64
	size    int
}

// runBytes lets one Fetch bring a whole run.
const runBytes = 3 << 20

func (l *live) add(h epoch.Batch, at place, size int) {
	if n := len(l.runs) - 1; !l.open || l.runs[n].epoch != at.epoch || l.runs[n].size >= runBytes {
		l.runs = append(l.runs, run{place: at, p: h.P})
		l.open = true
	}
	r := &l.runs[len(l.runs)-1]
	r.vEnd = at.vEnd
	r.pEnd = h.PEnd()
	r.size += size
}

func (l *live) interrupt() { l.open = false }

// end returns the virtual offset after the last live batch, or 0.
func (l *live) end() int64 {
	if len(l.runs) == 0 {
		return 0
	}
	return l.runs[len(l.runs)-1].vEnd
}

// shows reports whether the live log has a record with this offset, leader epoch and content. The first two alone would
// not do, because a topic that was created again uses them a second time.
func (f *found) shows(ctx context.Context, physical writeback.Log, v int64, e int32, content writeback.Content) (bool, error) {
	l := &f.live
	i := sort.Search(len(l.runs), func(i int) bool { return l.runs[i].vEnd > v })
	if i == len(l.runs) || v < l.runs[i].v || l.runs[i].epoch != e {
		return false, nil
	}
	if r := &l.runs[i]; r != l.loaded {
		l.loaded = nil
		l.contents = map[int64]writeback.Content{}
		err := physical.Batches(ctx, r.p, r.pEnd, func(b protocol.Batch) error {
			pl, is := writeback.Live(f.log, b)
			if !is || b.IsControl() {
				return nil
			}
			return restored(b, pl.V, pl.Epoch, 0, func(r writeback.Record) error {
				l.contents[r.Offset] = r.Content()
				return nil
			})
		})
		if err != nil {
			return false, err
		}
		l.loaded = r
	}
	c, ok := l.contents[v]
	return ok && c == content, nil
}
