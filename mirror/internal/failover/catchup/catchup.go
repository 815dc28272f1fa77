// Package catchup decides when the partitions of one stop have mirrored enough
// of a living source. It does no I/O and reads no clock.
//
// The partitions stop together, so that transactions and consumer groups that
// span several of them are cut at nearly the same moment.
package catchup

import (
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

const (
	// Quiet is how long the source's ends must stand still before its writers
	// count as ended.
	Quiet = time.Second
	// Grace is how long writers get to end after the mirror has caught up. A
	// forgotten producer must not keep a failover from happening.
	Grace = 5 * time.Second
	// Stall is how long a partition may make no progress before it is given up.
	Stall = 30 * time.Second
	// StallFailed replaces Stall for a FAILED partition that is being retried.
	StallFailed = 3 * time.Second
)

// Sight is one partition as a round of questions found it.
type Sight struct {
	End      int64     // the source's high watermark, -1 if it gave none
	Mine     bool      // this instance has to catch up; the fields below count only then
	Position int64     // how far the partition is mirrored
	Agreed   bool      // it runs, and the source has confirmed that both logs agree
	Appended time.Time // the source got its last record no later than this
	Failed   bool
	Excused  bool          // it is being filled, or the destination is away, so that it could not stop either
	Carrying time.Duration // grows while its connections transfer requests and answers, which moves no position until their end
	Hopeless string        // why it can never catch up
	Trouble  string        // its last error
}

// Tally is what the rounds so far have shown about a partition.
type Tally struct {
	Behind int64   // offsets that are still to be mirrored
	Rate   float64 // offsets a second that are being written to the source
	GaveUp string  // why nobody waits for it any more
}

type partition struct {
	Tally
	first, end, target, position int64
	began, grew, progressed      time.Time
	carrying                     time.Duration
}

// Plan follows the partitions of one stop. The zero value is ready to use.
type Plan[K comparable] struct {
	// Fenced says that a switch holds the writers back and watches for others, so the first ends are final.
	Fenced bool

	parts     map[K]*partition
	active    time.Time // when a writer was last known to be at work
	reached   time.Time // when every partition had reached its first target
	lastRound bool      // the writers' time is over, and the targets are final
}

// Round takes in what the source answered to questions sent at now. It reports
// whether the partitions should stop.
func (p *Plan[K]) Round(now time.Time, sights map[K]Sight) bool {
	atTarget, atEnd := true, true
	for k, s := range sights {
		x := p.see(now, k, s)
		if s.Mine && x.GaveUp == "" {
			atTarget = atTarget && s.Agreed && s.Position >= min(x.target, x.end)
			atEnd = atEnd && s.Agreed && x.Behind == 0
		}
	}
	if p.Fenced {
		return atTarget
	}
	if now.Sub(p.active) >= Quiet {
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

// Standing returns what is known about a partition.
func (p *Plan[K]) Standing(k K) Tally {
	if x := p.parts[k]; x != nil {
		return x.Tally
	}
	return Tally{}
}

func (p *Plan[K]) see(now time.Time, k K, s Sight) *partition {
	x := p.parts[k]
	if x == nil || x.first < 0 {
		x = p.meet(now, k, s)
	}
	if s.End > x.end {
		x.grew = now
		p.active = now
	}
	if s.End >= 0 {
		x.end = s.End
	}
	x.Tally = Tally{}
	if now.Sub(x.grew) < Grace && now.After(x.began) {
		x.Rate = float64(x.end-x.first) / now.Sub(x.began).Seconds()
	}
	if !s.Mine {
		x.progressed = now
		return x
	}
	x.Behind = max(x.end-s.Position, 0)
	if s.Trouble == "" { // otherwise the bytes are its neighbours'
		x.progressed = x.progressed.Add(min(max(s.Carrying-x.carrying, 0), now.Sub(x.progressed)))
	}
	x.carrying = s.Carrying
	// The failover gives up waiting for a partition that makes no progress. Moving counts as progress, and so does having nothing
	// left to copy. So does a wait for the fill or for the destination (Excused), during which it could not stop either.
	caughtUp := s.Agreed && x.Behind == 0
	if s.Position != x.position || s.Excused || caughtUp {
		x.position = s.Position
		x.progressed = now
	}
	switch idle := now.Sub(x.progressed); {
	case s.Hopeless != "":
		x.GaveUp = s.Hopeless
	case s.Failed && idle >= StallFailed:
		x.GaveUp = ledger.WhyFailed(s.Trouble)
	case idle >= Stall && s.Trouble != "":
		x.GaveUp = fmt.Sprintf("it made no progress for %v: %s", Stall, s.Trouble)
	case idle >= Stall:
		x.GaveUp = fmt.Sprintf("it made no progress for %v", Stall)
	}
	return x
}

func (p *Plan[K]) meet(now time.Time, k K, s Sight) *partition {
	if p.parts == nil {
		p.parts = map[K]*partition{}
	}
	x := &partition{first: s.End, end: s.End, target: s.End, position: s.Position, began: now, progressed: now}
	p.parts[k] = x
	// A partition that is at the source's end knows when it was last written to,
	// so the stop of an idle topic doesn't have to watch it first.
	switch {
	case !s.Mine || s.Hopeless != "":
	case !s.Agreed || s.Position < s.End:
		p.active = now
	case s.Appended.After(p.active):
		p.active = s.Appended
	}
	return x
}
