package zeroloss

import (
	"maps"
	"slices"
	"strings"
)

// A front of release 0.4 acknowledges a write with acks=1 before the records are copied. It doesn't remember which records it has
// acknowledged, so a failover could lose them unnoticed. No topic therefore counts as protected while any front of that release runs.

// HoldsAcks1Suffix marks a front that holds the responses to writes with acks=1. Such a front appends the suffix to [FrontStatus].Process.
// A new field wouldn't do, because earlier releases drop unknown fields when they store the statuses in a snapshot.
const HoldsAcks1Suffix = "+acks1"

func (w *FrontStatus) holdsAcks1() bool { return strings.HasSuffix(w.Process, HoldsAcks1Suffix) }

// FrontWithoutAcks1Hold returns the id of a front that might acknowledge writes with acks=1 before they are copied, or "" if there is none.
// A front's status normally shows whether it does so, but not if the front runs an older Lockstep release. For those fronts, the caller
// passes a map from the id to whether the front holds such acknowledgements.
func (s *State) FrontWithoutAcks1Hold(earlier map[string]bool) string {
	ids := slices.AppendSeq(slices.Collect(maps.Keys(earlier)), maps.Keys(s.Fronts))
	slices.Sort(ids)
	for _, id := range ids {
		holds, known := earlier[id]
		w := s.Fronts[id]
		if !known {
			// Process is empty if the front has not yet written a [FrontStatus] of its own. Such a front is skipped here, because
			// protectionCheck already reports topics as unprotected until it has done so.
			holds = w.holdsAcks1() || w.Process == ""
		}
		if !holds {
			return id
		}
	}
	return ""
}

// recordProcessChange records that a front's process has ended, or that a new one has started. No running process then knows which records
// the front has acknowledged before. The parameter is the front's last status, or nil.
//
// If the former process might have acknowledged writes with acks=1 before they were copied, s.Acks1GapAt is set too. Each copy must then
// catch up with the source again before it counts as protected.
func (s *State) recordProcessChange(was *FrontStatus) {
	s.ForgotAt = s.At
	switch {
	case s.Acks1GapAt == 0:
		// In a snapshot of the state, 0 must mean only that an earlier release has left the field out. Restore then uses ForgotAt instead,
		// which may force a needless catch-up. So set the field now.
		s.Acks1GapAt = s.At
	case was != nil && !was.holdsAcks1():
		s.Acks1GapAt = s.At // The former process may have acknowledged writes with acks=1 before they were copied.
	}
}
