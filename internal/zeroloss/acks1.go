package zeroloss

import (
	"maps"
	"slices"
	"strings"
)

// A front of release 0.4 answers acks=1 at once, and keeps no account of it. So the weakest front decides what is protected.

// HoldsAcks1 ends the [Word].Process of a front that holds those answers. A field would be lost in an earlier release's snapshot.
const HoldsAcks1 = "+acks1"

func (w *Word) holdsAcks1() bool { return strings.HasSuffix(w.Process, HoldsAcks1) }

// Weakest returns a front that is not known to hold the answers to acks=1, or "". earlier has the instances whose releases don't
// say that in their words, each with whether it holds them.
func (s *State) Weakest(earlier map[string]bool) string {
	ids := slices.AppendSeq(slices.Collect(maps.Keys(earlier)), maps.Keys(s.Fronts))
	slices.Sort(ids)
	for _, id := range ids {
		holds, known := earlier[id]
		w := s.Fronts[id]
		if !known {
			holds = w.holdsAcks1() || w.Process == "" // a front that has given no word has another cause
		}
		if !holds {
			return id
		}
	}
	return ""
}

// lose notes that a front's process has ended or another has begun, so that nobody knows any more what it has acknowledged. was is the
// front's last report in the journal (its word), or nil. s.At is the present position in the journal, the topic in which instances share
// their progress. No partition counts as protected until its copy has been compared with the source after s.Weak.
func (s *State) lose(was *Word) {
	s.Forgot = s.At
	switch {
	case s.Weak == 0:
		s.Weak = s.At // Earlier releases store no Weak. So a 0 in a snapshot of this state is read as Forgot, and must not stay.
	case was != nil && !was.holdsAcks1():
		s.Weak = s.At // The former process may have acknowledged writes with acks=1 before they were copied.
	}
}
