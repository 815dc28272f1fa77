package monitor

import "time"

// GroupsSyncedUntil returns the time up to which group offsets are copied: every offset committed on the source before that time is on the
// destination. It returns the zero time if no such time is known. [Monitor.JoinSites] must have been called.
func (m *Monitor) GroupsSyncedUntil() time.Time {
	l := m.twoSites.takeSnapshot(m, m.twoSites.Sites())
	if len(l.Mirrors) == 0 && l.ledgerCurrent() {
		// The verdict has no mirror or wave if the source's clients all belong to waves that only read. Nothing is then waiting to be
		// copied, so the result is the current time.
		return l.now
	}
	if l.GroupsBackSeconds < 0 || l.GroupsOff {
		return time.Time{}
	}
	return l.now.Add(-time.Duration(l.GroupsBackSeconds * float64(time.Second)))
}
