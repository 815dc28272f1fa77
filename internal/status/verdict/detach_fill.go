package verdict

import (
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/detach/fill"
	"github.com/lockstep-kafka/lockstep/internal/plural"
)

// fillTotals sums up the progress of all fills of one mirror, in offsets, so that the verdict can show the percentage done and the time
// left. Finished partitions count too, because only a few partitions are filled at a time.
type fillTotals struct {
	done, left int64
	maxLeft    int64 // the most offsets that any one partition has left
	begun      int   // partitions whose fill has begun and is not finished
	pace       fill.Speed
}

func (f *fillTotals) count(e PartitionFacts) {
	switch {
	case e.Fill == nil:
	case !e.Fill.InProgress(e.Partition):
		f.done += e.Fill.Target
	default:
		left := max(e.Fill.Target-e.Fill.Reached, 0)
		f.done += e.Fill.Reached
		f.left += left
		f.maxLeft = max(f.maxLeft, left)
		if e.Fill.Reached > 0 && left > 0 {
			f.begun++
		}
	}
}

// describeProgress writes the fills' progress into the Cause of each problem of the kind KindFill. Call it after all partitions have been
// counted.
func (f fillTotals) describeProgress(fs Findings) {
	toGo := "how long that takes is not known yet"
	if f.pace.Rate > 0 {
		toGo = "that takes about " + Duration(f.pace.Duration(f.left, f.maxLeft).Seconds()) + " at the present rate"
	}
	for i := range fs {
		if fs[i].Kind == KindFill {
			fs[i].Cause = fmt.Sprintf("same_offsets advances their logs to the source's offsets: %d%% done, %s to go; %s",
				int(100*float64(f.done)/float64(max(f.done+f.left, 1))), plural.Of(f.left, "offset"), toGo)
		}
	}
}

// These durations are for measuring the speed of fills. A fill stores its progress in the ledger every few seconds, and each duration
// covers several of those updates.
const (
	paceMinPeriod  = 8 * time.Second
	paceWindow     = time.Minute
	paceStallAfter = 20 * time.Second
)

// FillMeter measures how fast the fills of one mirror advance, so that the verdict can estimate the remaining time. The zero value is ready
// to use.
type FillMeter struct {
	seen    bool
	done    int64
	samples []fillSample // one sample for each time that the field done has grown
}

// fillSample is the total progress of a mirror's fills at one moment. The speed of the fills is computed from a series of samples.
type fillSample struct {
	at    time.Time
	done  int64
	begun int
}

// MeasurePace computes how fast the mirror's fills advance, and stores that speed in c. Call it after [LedgerCounts.Count] has added all of
// the mirror's partitions to c. If the fills have stalled, no speed is stored.
func (w *FillMeter) MeasurePace(c *LedgerCounts, now time.Time) {
	f := &c.fills
	switch {
	case f.left == 0 || f.done < w.done: // the fills are finished, or a topic was deleted
		w.samples = nil
	case w.seen && f.done > w.done:
		w.samples = append(w.samples, fillSample{now, f.done, f.begun})
	}
	w.seen = true
	w.done = f.done
	for len(w.samples) > 2 && now.Sub(w.samples[1].at) > paceWindow {
		w.samples = w.samples[1:]
	}
	if len(w.samples) < 2 {
		return
	}
	first, last := w.samples[0], w.samples[len(w.samples)-1]
	elapsed := last.at.Sub(first.at)
	// Under a low rate limit, the samples are far apart even while the fills advance. So the fills count as stalled only if the newest
	// sample is also older than twice the average interval between samples.
	if elapsed < paceMinPeriod || now.Sub(last.at) > max(paceStallAfter, 2*elapsed/time.Duration(len(w.samples)-1)) {
		return
	}
	begun := 0
	for _, s := range w.samples {
		begun += s.begun
	}
	f.pace = fill.Speed{Rate: float64(last.done-first.done) / elapsed.Seconds(), Streams: (begun + len(w.samples)/2) / len(w.samples)}
}
