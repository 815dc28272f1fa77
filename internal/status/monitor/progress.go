package monitor

import (
	"maps"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
)

// The ledger stores a partition's state, but not since when the partition has been in that state. So each instance remembers when it last
// saw the partition make progress.

// progressPoint holds the values that change when a partition or a mirror makes progress, such as the state and the copied offset. Two
// equal progressPoints at different times show that the work has stalled. A retry changes none of the values.
type progressPoint struct {
	state                   ledger.State
	command, filled, copied int64
	first                   verdict.FirstCopy
}

// stallTimer holds the last observed progress of a partition, topic or mirror, and the time since which that progress has not changed. The
// verdict uses the time to report work that has stalled.
type stallTimer struct {
	progressPoint
	since, last time.Time
}

// stallTimers maps the name of a partition, topic or mirror to a timer that measures how long it has made no progress. The verdict uses the
// timers to report work that has stalled.
type stallTimers map[string]stallTimer

// observe stores the current progress of name, and returns for how long that progress has been unchanged.
func (s stallTimers) observe(name string, at progressPoint, now time.Time) time.Duration {
	x, known := s[name]
	if !known || x.progressPoint != at {
		x = stallTimer{progressPoint: at, since: now}
	}
	x.last = now
	s[name] = x
	return now.Sub(x.since)
}

// sweep deletes the timers that are no longer needed. Call it after a round of calls to observe, with the same argument now. It keeps only
// the timers that this round has updated.
func (s *stallTimers) sweep(now time.Time) {
	maps.DeleteFunc(*s, func(_ string, x stallTimer) bool { return !x.last.Equal(now) })
	if len(*s) == 0 {
		*s = stallTimers{} // free the memory, because a Go map never shrinks
	}
}

// progressPointOf returns a partition's current progress. underWay is false if the partition has reached the state that was requested, and
// has no work left.
func progressPointOf(p *ledger.Partition, fill *ledger.Fill) (at progressPoint, underWay bool) {
	r := p.Record
	at = progressPoint{state: r.State, command: r.CommandSeq}
	if fill != nil {
		at.filled = fill.Reached
	}
	if p.Checkpoint != nil {
		at.copied = p.Checkpoint.Position
	}
	switch r.State {
	case epoch.StateMirroring, epoch.StateStopped, epoch.StatePaused, epoch.StateFailed:
		return at, hasWorkLeft(p, fill)
	}
	return at, true
}

// hasWorkLeft reports whether a partition in a stable state, such as MIRRORING, has unfinished work. A lack of progress is reported to the
// operator only for such a partition. The argument fill is nil if the partition has never been filled.
func hasWorkLeft(p *ledger.Partition, fill *ledger.Fill) bool {
	r := p.Record
	if r.Shadow != nil {
		// A compacted topic is being copied a second time. The new copy (Shadow) will replace the copy that clients see.
		return true
	}
	filledAnew := r.State == epoch.StateMirroring && fill != nil && fill.Recopying
	if filledAnew && fill.InProgress(p) {
		// The partition is being copied again, to get more room for holes. The new copy needs a new fill first, and that fill is not
		// finished.
		return true
	}
	// The instance that mirrors the partition may still have to carry out a command, such as a pause or a failover.
	return p.Pending()
}

// Progress takes a new snapshot, and returns a mirror's backlog, stalled partitions and troubles.
func (m *Monitor) Progress(mirror string) verdict.Progress { return m.takeSnapshot().progress(mirror) }

// sharedSnapshot caches the latest status measurement of all mirrors, so that the checks before the switches of many waves can share one
// measurement. [Monitor.ProgressSince] uses the cache. Its mutex must be locked before any other.
type sharedSnapshot struct {
	mu       sync.Mutex
	began    time.Time
	snapshot *snapshot // has only the fields that [snapshot.progress] needs
}

// ProgressSince is like Progress, but may reuse a snapshot that is not older than the given time. A snapshot measures all mirrors, so the
// checks of many waves can share one snapshot.
func (m *Monitor) ProgressSince(mirror string, since time.Time) verdict.Progress {
	r := &m.recent
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.began.Before(since) {
		r.began = time.Now()
		l := m.takeSnapshot()
		r.snapshot = &snapshot{Result: l.Result, stalledFor: l.stalledFor}
	}
	return r.snapshot.progress(mirror)
}

func (l *snapshot) progress(mirror string) (p verdict.Progress) {
	p.StalledFor = l.stalledFor
	for i := range l.Mirrors {
		if l.Mirrors[i].Name == mirror {
			p.Backlog = l.Mirrors[i].Backlog
		}
	}
	for _, t := range l.Troubles {
		if t.Mirror == mirror && t.Kind != needs.KindUnmet && t.Kind != needs.KindRefused {
			// problems with clients are left out, because they don't delay the copying of any partition
			p.Troubles = append(p.Troubles, t)
		}
	}
	return p
}
