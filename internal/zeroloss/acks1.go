package zeroloss

import (
	"maps"
	"slices"
	"strings"
)

// A front of release 0.4 responds to writes with acks=1 at once, and doesn't remember these responses. So no topic counts as protected
// while a single such front runs.

// HoldsAcks1Suffix is appended to [FrontStatus].Process by a front that holds the responses to writes with acks=1. A separate field would
// be lost when an earlier release writes a snapshot of the journal.
const HoldsAcks1Suffix = "+acks1"

func (w *FrontStatus) holdsAcks1() bool { return strings.HasSuffix(w.Process, HoldsAcks1Suffix) }

// FrontWithoutAcks1Hold returns the id of a front that is not known to hold the responses to writes with acks=1, or "" if there is none.
// Instances of earlier releases don't report this in the journal. The map earlier lists those instances, each with whether it holds such
// responses.
func (s *State) FrontWithoutAcks1Hold(earlier map[string]bool) string {
	ids := slices.AppendSeq(slices.Collect(maps.Keys(earlier)), maps.Keys(s.Fronts))
	slices.Sort(ids)
	for _, id := range ids {
		holds, known := earlier[id]
		w := s.Fronts[id]
		if !known {
			// A front that has not reported its status yet is skipped. The missing status already makes topics count as unprotected.
			holds = w.holdsAcks1() || w.Process == ""
		}
		if !holds {
			return id
		}
	}
	return ""
}

// recordProcessChange records that a front's process has ended or that a new process has started. No running process then knows what the
// front has acknowledged before. was is the front's last status in the journal, or nil.
//
// If the former process may not have held writes with acks=1, s.Acks1GapAt moves to the current journal position. No partition counts as
// protected until its copy has been compared with the source after that position.
func (s *State) recordProcessChange(was *FrontStatus) {
	s.ForgotAt = s.At
	switch {
	case s.Acks1GapAt == 0:
		// Earlier releases don't store Acks1GapAt, so Restore replaces a 0 in a snapshot with ForgotAt. The field must therefore not stay
		// 0.
		s.Acks1GapAt = s.At
	case was != nil && !was.holdsAcks1():
		s.Acks1GapAt = s.At // The former process may have acknowledged writes with acks=1 before they were copied.
	}
}
