package exposure

import "time"

// paceWindow is the period over which the catch-up rate is averaged, at least. Only a younger backlog is averaged over a shorter time. The
// period is long because a broker that throttles the mirror sends a burst, and then nothing for many seconds. A short average would swing
// between too high and zero.
const paceWindow = 30 * time.Second

// Observation is a partition's mirroring position, lag and copied bytes at one moment. Comparing two observations shows how fast the
// partition is catching up.
type Observation struct {
	At       time.Time
	Position int64 // how far the partition is mirrored
	Lag      int64 // in offsets
	Bytes    int64 // the total mirrored so far
}

// Pace holds the rates at which a lagging partition is catching up with the source, and the time for which it has made no progress.
type Pace struct {
	// Bytes and Offsets are the amounts mirrored per second. Gain is the offsets per second by which the lag shrinks. Each is 0 while it is
	// unknown.
	Bytes, Offsets, Gain float64
	// StalledFor is how long the partition has had a backlog without making progress.
	StalledFor time.Duration
}

// paceBaseline holds earlier observations of a lagging partition's position and lag. The newest observation is compared with them to
// compute how fast the partition is catching up.
type paceBaseline struct {
	base, next Observation // next replaces base once next is older than paceWindow
	// behind is the first observation with a lag, at or after base. The speed at which the lag shrinks is measured from this observation.
	// Measuring from an observation without a lag would always make the lag seem to grow.
	behind Observation
	// moved is the observation at which the position last advanced, or at which the lag began if that was later. A stall is measured from
	// this observation.
	moved Observation
}

// ObserveIdle stores the end of a period in which the partition had no lag. The partition may not have been measured during that period.
// Later rates are computed from the end of the period.
func (m *Meter) ObserveIdle(s Observation) {
	m.caughtUp = s
	m.baseline = nil
	if s.Bytes == m.rateBytes && s.At.Sub(m.rateAt) > ratePeriod {
		m.rate = 0
		m.rateAt = s.At.Add(-ratePeriod)
	}
}

// ResetPace restarts the measurement of the catch-up rate at the next observation. Call it for a paused partition, because an operator's
// pause says nothing about how fast records arrive.
func (m *Meter) ResetPace() {
	m.caughtUp = Observation{}
	m.baseline = nil
}

// Pace stores an observation, and returns the catch-up rates. The rates cover the time since the partition fell behind, but at most about
// the last minute.
func (m *Meter) Pace(s Observation) Pace {
	if s.Lag == 0 {
		m.caughtUp = s
		m.baseline = nil
		return Pace{}
	}
	if m.baseline == nil {
		m.baseline = &paceBaseline{m.caughtUp, m.caughtUp, m.caughtUp, m.caughtUp}
	}
	x := m.baseline
	if x.base.At.IsZero() || s.Position < x.moved.Position { // a truncation or a new copy moves the position back
		*x = paceBaseline{s, s, s, s}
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
		Gain: perSecond(x.behind.Lag-s.Lag, x.behind.At), StalledFor: s.At.Sub(x.moved.At),
	}
}
