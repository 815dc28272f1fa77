package monitor

import "time"

// GroupsCarried returns the time before which all that groups have committed on the source is here, or zero if none is known.
// The monitor must have joined a pair.
func (m *Monitor) GroupsCarried() time.Time {
	l := m.pair.look(m, m.pair.Sites())
	if len(l.Mirrors) == 0 && l.current() { // the source has only waves that read
		return l.now
	}
	if l.GroupsBackSeconds < 0 || l.GroupsOff {
		return time.Time{}
	}
	return l.now.Add(-time.Duration(l.GroupsBackSeconds * float64(time.Second)))
}
