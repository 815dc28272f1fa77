package diverged

import (
	"context"
	"sort"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/repair/writeback"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// visibleIndex stores where a partition's visible batches lie in the broker's log, so that a hidden record can be compared with the visible
// record at the same offset. Records are fetched again on demand, so the index needs little memory even for a long log.
type visibleIndex struct {
	runs []batchRun
	// open means that the next visible batch may be added to the last element of runs, because no hidden batch has come in between.
	open bool

	loaded   *batchRun
	contents map[int64]writeback.Content // the records of the loaded run, by the offset that clients see
}

// batchRun is a range of consecutive visible batches with the same leader epoch. Only transaction markers may lie between the batches. It
// is the unit in which a visibleIndex fetches records.
type batchRun struct {
	batchPosition
	p, pEnd int64
	size    int
}

// runBytes limits the size of a batchRun, so that one Fetch returns the whole run.
const runBytes = 3 << 20

func (l *visibleIndex) add(h epoch.Batch, at batchPosition, size int) {
	if n := len(l.runs) - 1; !l.open || l.runs[n].epoch != at.epoch || l.runs[n].size >= runBytes {
		l.runs = append(l.runs, batchRun{batchPosition: at, p: h.P})
		l.open = true
	}
	r := &l.runs[len(l.runs)-1]
	r.vEnd = at.vEnd
	r.pEnd = h.PEnd()
	r.size += size
}

func (l *visibleIndex) endRun() { l.open = false }

// end returns the offset, as clients see it, after the last visible batch. It returns 0 if no batch is visible.
func (l *visibleIndex) end() int64 {
	if len(l.runs) == 0 {
		return 0
	}
	return l.runs[len(l.runs)-1].vEnd
}

// isVisible reports whether the visible log has a record with this offset, leader epoch and content. Offset and epoch alone are not enough,
// because a topic that was created again reuses them.
func (f *scanResult) isVisible(ctx context.Context, physical writeback.Log, v int64, e int32, content writeback.Content) (bool, error) {
	l := &f.visible
	i := sort.Search(len(l.runs), func(i int) bool { return l.runs[i].vEnd > v })
	if i == len(l.runs) || v < l.runs[i].v || l.runs[i].epoch != e {
		return false, nil
	}
	if r := &l.runs[i]; r != l.loaded {
		l.loaded = nil
		l.contents = map[int64]writeback.Content{}
		err := physical.Batches(ctx, r.p, r.pEnd, func(b protocol.Batch) error {
			pl, is := writeback.Visible(f.log, b)
			if !is || b.IsControl() {
				return nil
			}
			return eachRestoredRecord(b, pl.V, pl.Epoch, 0, func(r writeback.Record) error {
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
