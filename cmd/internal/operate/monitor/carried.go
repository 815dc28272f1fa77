package monitor

import "time"

// GroupsCarried returns the time before which all that groups have committed on the source is here, or zero if none is known.
func (m *Monitor) GroupsCarried() time.Time {
	l := m.look()
	if l.GroupsBackSeconds < 0 || l.GroupsOff {
		return time.Time{}
	}
	return l.now.Add(-time.Duration(l.GroupsBackSeconds * float64(time.Second)))
}
