package verdict

import (
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/detach/fill"
	"github.com/lockstep-kafka/lockstep/internal/plural"
)

// filling sums up the fills of a mirror, in offsets. Only a few partitions are filled at a time, so the finished ones count too.
type filling struct {
	done, left int64
	most       int64 // that one partition has left
	begun      int   // partitions that are begun and unfinished
	pace       fill.Pace
}

func (f *filling) count(e Entry) {
	switch {
	case e.Fill == nil:
	case !e.Fill.InProgress(e.Partition):
		f.done += e.Fill.Target
	default:
		left := max(e.Fill.Target-e.Fill.Reached, 0)
		f.done += e.Fill.Reached
		f.left += left
		f.most = max(f.most, left)
		if e.Fill.Reached > 0 && left > 0 {
			f.begun++
		}
	}
}

// withProgress gives the fill's trouble its cause, when all partitions are counted.
func (f filling) withProgress(fs Findings) {
	toGo := "how long that takes is not known yet"
	if f.pace.Rate > 0 {
		toGo = "that takes about " + Duration(f.pace.Takes(f.left, f.most).Seconds()) + " at the present rate"
	}
	for i := range fs {
		if fs[i].Kind == KindFill {
			fs[i].Cause = fmt.Sprintf("same_offsets advances their logs to the source's offsets: %d%% done, %s to go; %s",
				int(100*float64(f.done)/float64(max(f.done+f.left, 1))), plural.Of(f.left, "offset"), toGo)
		}
	}
}

// The notes of a fill come every few seconds. These times span several of them.
const (
	paceLeast  = 8 * time.Second
	paceWindow = time.Minute
	paceStill  = 20 * time.Second
)

// FillWatch measures how fast the fills of one mirror get on. The zero value is ready to use.
type FillWatch struct {
	seen  bool
	done  int64
	steps []fillStep // at which done has grown
}

type fillStep struct {
	at    time.Time
	done  int64
	begun int
}

// Time gives a complete census the pace of its fills. Fills that stand still have none.
func (w *FillWatch) Time(c *Census, now time.Time) {
	f := &c.filling
	switch {
	case f.left == 0 || f.done < w.done: // a topic was deleted
		w.steps = nil
	case w.seen && f.done > w.done:
		w.steps = append(w.steps, fillStep{now, f.done, f.begun})
	}
	w.seen = true
	w.done = f.done
	for len(w.steps) > 2 && now.Sub(w.steps[1].at) > paceWindow {
		w.steps = w.steps[1:]
	}
	if len(w.steps) < 2 {
		return
	}
	first, last := w.steps[0], w.steps[len(w.steps)-1]
	span := last.at.Sub(first.at)
	// Under a low limit, the steps themselves are far apart.
	if span < paceLeast || now.Sub(last.at) > max(paceStill, 2*span/time.Duration(len(w.steps)-1)) {
		return
	}
	begun := 0
	for _, s := range w.steps {
		begun += s.begun
	}
	f.pace = fill.Pace{Rate: float64(last.done-first.done) / span.Seconds(), Streams: (begun + len(w.steps)/2) / len(w.steps)}
}
