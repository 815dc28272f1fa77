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

// The ledger says where a partition is, but not since when. So each instance notes when it last saw one move on.

// place is what changes when a partition that is between two states gets on. A retry changes none of it.
type place struct {
	state                   ledger.State
	command, filled, copied int64
	first                   verdict.FirstCopy
}

type sighting struct {
	place
	since, last time.Time
}

// standstills holds the sightings by a partition's name, or by that of a mirror that has no partitions yet.
type standstills map[string]sighting

// see returns for how long something has been at a place.
func (s standstills) see(name string, at place, now time.Time) time.Duration {
	x, known := s[name]
	if !known || x.place != at {
		x = sighting{place: at, since: now}
	}
	x.last = now
	s[name] = x
	return now.Sub(x.since)
}

// sweep forgets what was not seen at now.
func (s *standstills) sweep(now time.Time) {
	maps.DeleteFunc(*s, func(_ string, x sighting) bool { return !x.last.Equal(now) })
	if len(*s) == 0 {
		*s = standstills{} // a map keeps the memory of its largest size
	}
}

// placeOf returns false for a partition that is where it was told to be.
func placeOf(p *ledger.Partition, fill *ledger.Fill) (at place, underWay bool) {
	r := p.Record
	at = place{state: r.State, command: r.CommandSeq}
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

// hasWorkLeft reports whether a partition has unfinished work, although its state is one in which it could stay. Only then is a lack of
// progress a standstill to tell the operator of. fill is nil if the partition has had none.
func hasWorkLeft(p *ledger.Partition, fill *ledger.Fill) bool {
	r := p.Record
	if r.Shadow != nil {
		// A compacted topic is being copied anew, into a shadow log that will replace the one that clients see.
		return true
	}
	filledAnew := r.State == epoch.StateMirroring && fill != nil && fill.Recopying
	if filledAnew && fill.InProgress(p) {
		// The partition is being filled a second time, and its copy can begin only after the fill's empty records.
		return true
	}
	// The instance that mirrors the partition may have yet to obey a command, such as a pause or a failover.
	return p.Pending()
}

// Progress measures now how a mirror gets on.
func (m *Monitor) Progress(mirror string) verdict.Progress { return m.look().progress(mirror) }

// recentLook is the look that the calls of [Monitor.ProgressSince] share. Its lock comes before all others.
type recentLook struct {
	mu    sync.Mutex
	began time.Time
	look  *look // only what [look.progress] needs
}

// ProgressSince is Progress as measured at a time or later. A look measures all mirrors, so the checks of many waves share one.
func (m *Monitor) ProgressSince(mirror string, since time.Time) verdict.Progress {
	r := &m.recent
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.began.Before(since) {
		r.began = time.Now()
		l := m.look()
		r.look = &look{Result: l.Result, still: l.still}
	}
	return r.look.progress(mirror)
}

func (l *look) progress(mirror string) (p verdict.Progress) {
	p.Still = l.still
	for i := range l.Mirrors {
		if l.Mirrors[i].Name == mirror {
			p.Backlog = l.Mirrors[i].Backlog
		}
	}
	for _, t := range l.Troubles {
		if t.Mirror == mirror && t.Kind != needs.KindUnmet && t.Kind != needs.KindRefused { // those hold no partition up
			p.Troubles = append(p.Troubles, t)
		}
	}
	return p
}
