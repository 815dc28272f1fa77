// Package catchup decides when the partitions of one failover have copied enough from a source that is still reachable. It does no I/O and
// reads no clock.
//
// The partitions fail over together. So transactions and consumer groups that span several partitions are interrupted at nearly the same
// moment in all of them.
package catchup

import (
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

const (
	// IdleAfter is how long the source's end offsets must stay unchanged before its producers count as finished.
	IdleAfter = time.Second
	// Grace is how long the source's producers get to finish after the mirror has caught up. A forgotten producer must not prevent a
	// failover.
	Grace = 5 * time.Second
	// Stall is how long a partition may make no progress before the failover stops waiting for it.
	Stall = 30 * time.Second
	// StallFailed replaces Stall for a FAILED partition that is being retried.
	StallFailed = 3 * time.Second
)

// Observation is a snapshot of one partition while a failover waits for the mirror to catch up: the source's end offset, the copy's
// position, and any errors. A [Tracker] decides from such snapshots when to fail over.
type Observation struct {
	End      int64     // the source's high watermark, or -1 if the source reported none
	Mine     bool      // Mine means that this instance must catch the partition up. The fields below are valid only then.
	Position int64     // the source offset up to which the partition is mirrored
	Agreed   bool      // the partition is being mirrored, and the source has confirmed that both logs agree
	Appended time.Time // an upper bound on the time of the source's last write
	Failed   bool
	// Excused means that the partition is being filled, or that the destination is unreachable. The partition could not fail over then
	// anyway, so it doesn't count as stalled.
	Excused bool
	// TransferTime is the total time that the partition's connections have spent transferring requests and responses. It shows progress
	// during a long transfer, while Position doesn't move.
	TransferTime   time.Duration
	PermanentError string // why the partition can never catch up, or empty
	LastError      string
}

// Progress says how far one partition is from catching up with the source before a failover: its lag, the source's write rate, and whether
// the failover has stopped waiting for it.
type Progress struct {
	Behind int64   // offsets that are still to be mirrored
	Rate   float64 // offsets per second that are being written to the source
	GaveUp string  // why the failover no longer waits for the partition, or empty
}

// partition is a [Tracker]'s history of one partition before a failover: the source's end offsets, the copy's position, and when each last
// advanced. It shows whether the partition has caught up or has stalled.
type partition struct {
	Progress
	first, end, target, position int64
	began, grew, progressed      time.Time
	transferTime                 time.Duration
}

// Tracker follows the partitions of one failover while they catch up with the source, and decides when they should fail over. The zero
// value is ready to use.
type Tracker[K comparable] struct {
	// Fenced means that the failover is part of a switch. The fronts have halted the clients' writes, and the switch checks for producers
	// that bypass the fronts. So the Tracker treats the source's end offsets as final, and doesn't wait for further writes.
	Fenced bool

	parts     map[K]*partition
	lastWrite time.Time // when the source was last known to be written to
	reached   time.Time // when all partitions had reached the end offsets that the source first reported
	// lastRound means that the source's producers have had the time Grace to finish, and the offsets to reach are final.
	lastRound bool
}

// Round processes the results of one round of requests, which were sent to the source at the time now. It reports whether the partitions
// should fail over.
func (p *Tracker[K]) Round(now time.Time, observations map[K]Observation) bool {
	atTarget, atEnd := true, true
	for k, s := range observations {
		x := p.update(now, k, s)
		if s.Mine && x.GaveUp == "" {
			atTarget = atTarget && s.Agreed && s.Position >= min(x.target, x.end)
			atEnd = atEnd && s.Agreed && x.Behind == 0
		}
	}
	if p.Fenced {
		return atTarget
	}
	if now.Sub(p.lastWrite) >= IdleAfter {
		for _, x := range p.parts {
			x.Rate = 0
		}
		return atEnd
	}
	switch {
	case !atTarget:
	case p.lastRound:
		return true
	case p.reached.IsZero():
		p.reached = now
	case now.Sub(p.reached) >= Grace:
		p.lastRound = true
		for _, x := range p.parts {
			x.target = x.end
		}
	}
	return false
}

// Progress returns the progress of a partition as of the last round.
func (p *Tracker[K]) Progress(k K) Progress {
	if x := p.parts[k]; x != nil {
		return x.Progress
	}
	return Progress{}
}

func (p *Tracker[K]) update(now time.Time, k K, s Observation) *partition {
	x := p.parts[k]
	if x == nil || x.first < 0 {
		x = p.add(now, k, s)
	}
	if s.End > x.end {
		x.grew = now
		p.lastWrite = now
	}
	if s.End >= 0 {
		x.end = s.End
	}
	x.Progress = Progress{}
	if now.Sub(x.grew) < Grace && now.After(x.began) {
		x.Rate = float64(x.end-x.first) / now.Sub(x.began).Seconds()
	}
	if !s.Mine {
		x.progressed = now
		return x
	}
	x.Behind = max(x.end-s.Position, 0)
	if s.LastError == "" {
		// Transfer time counts as progress only without an error. After an error, the transferred bytes belong to other partitions on the
		// same connections.
		x.progressed = x.progressed.Add(min(max(s.TransferTime-x.transferTime, 0), now.Sub(x.progressed)))
	}
	x.transferTime = s.TransferTime
	// The failover stops waiting for a partition that makes no progress. Three things count as progress: the position has moved, nothing is
	// left to copy, or the partition waits for the fill or for the destination (Excused).
	caughtUp := s.Agreed && x.Behind == 0
	if s.Position != x.position || s.Excused || caughtUp {
		x.position = s.Position
		x.progressed = now
	}
	switch idle := now.Sub(x.progressed); {
	case s.PermanentError != "":
		x.GaveUp = s.PermanentError
	case s.Failed && idle >= StallFailed:
		x.GaveUp = ledger.WhyFailed(s.LastError)
	case idle >= Stall && s.LastError != "":
		x.GaveUp = fmt.Sprintf("it made no progress for %v: %s", Stall, s.LastError)
	case idle >= Stall:
		x.GaveUp = fmt.Sprintf("it made no progress for %v", Stall)
	}
	return x
}

func (p *Tracker[K]) add(now time.Time, k K, s Observation) *partition {
	if p.parts == nil {
		p.parts = map[K]*partition{}
	}
	x := &partition{first: s.End, end: s.End, target: s.End, position: s.Position, began: now, progressed: now}
	p.parts[k] = x
	// A failover waits until the source has had no write for IdleAfter. If the partition is fully copied, s.Appended already shows when the
	// last write was. So a topic without recent writes can fail over at once.
	switch {
	case !s.Mine || s.PermanentError != "":
	case !s.Agreed || s.Position < s.End:
		p.lastWrite = now
	case s.Appended.After(p.lastWrite):
		p.lastWrite = s.Appended
	}
	return x
}
