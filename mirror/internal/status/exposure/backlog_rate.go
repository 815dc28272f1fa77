package exposure

import "time"

// paceWindow is the least time that a pace covers once a backlog is that old. A quota lets a burst through and then
// nothing for many seconds, so a shorter one would swing between too fast and standing still.
const paceWindow = 30 * time.Second

// Sighting is a partition at one moment.
type Sighting struct {
	At       time.Time
	Position int64 // how far it is mirrored
	Lag      int64 // offsets
	Bytes    int64 // that were mirrored so far
}

// Pace says how a partition's backlog is being worked off.
type Pace struct {
	// Bytes and Offsets are mirrored each second, and the lag shrinks by Gain offsets. Each is 0 while it is unknown.
	Bytes, Offsets, Gain float64
	// Still is for how long the partition has had a backlog and has not moved.
	Still time.Duration
}

// pacer keeps the sightings with which the newest one is compared.
type pacer struct {
	base, next Sighting // next becomes the base when it is paceWindow old
	// behind is the first one since base that has a backlog. The leap from none says nothing about whether it shrinks.
	behind Sighting
	moved  Sighting // the first one with a backlog at the present position
}

// Rested takes the last moment of a time without a backlog, in which nobody may have measured. Rates then count from there.
func (m *Meter) Rested(s Sighting) {
	m.level = s
	m.pacer = nil
	if s.Bytes == m.rateBytes && s.At.Sub(m.rateAt) > ratePeriod {
		m.rate = 0
		m.rateAt = s.At.Add(-ratePeriod)
	}
}

// Paused makes the pace count from the next sighting, because an operator's pause says nothing about how fast records arrive.
func (m *Meter) Paused() {
	m.level = Sighting{}
	m.pacer = nil
}

// Pace takes a sighting, and returns the pace since the partition fell behind, or about that of the last minute.
func (m *Meter) Pace(s Sighting) Pace {
	if s.Lag == 0 {
		m.level = s
		m.pacer = nil
		return Pace{}
	}
	if m.pacer == nil {
		m.pacer = &pacer{m.level, m.level, m.level, m.level}
	}
	x := m.pacer
	if x.base.At.IsZero() || s.Position < x.moved.Position { // a cut or a new copy moves it back
		*x = pacer{s, s, s, s}
	}
	if s.At.Sub(x.next.At) >= paceWindow {
		x.base = x.next
		x.behind = x.next
		x.next = s
	}
	if x.behind.Lag == 0 {
		x.behind = s
	}
	if x.moved.Lag == 0 || s.Position != x.moved.Position {
		x.moved = s
	}
	perSecond := func(n int64, since time.Time) float64 {
		if d := s.At.Sub(since); d >= ratePeriod {
			return float64(n) / d.Seconds()
		}
		return 0
	}
	return Pace{
		Bytes: perSecond(s.Bytes-x.base.Bytes, x.base.At), Offsets: perSecond(s.Position-x.base.Position, x.base.At),
		Gain: perSecond(x.behind.Lag-s.Lag, x.behind.At), Still: s.At.Sub(x.moved.At),
	}
}
