package fate

import (
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/beginnote"
	"github.com/lockstep-kafka/lockstep/internal/ledger/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/ledger/trimnote"
)

// Leftovers returns tombstones for the other notes about a topic whose copy is gone.
func Leftovers(v *ledger.View, topic string) (out []*ledger.Note) {
	f := Of(v, topic)
	for n := range v.EachNote {
		if first, _, _ := strings.Cut(n.ID, "/"); first != "" && first == idOf(n.Subject, topic, f) {
			out = append(out, &ledger.Note{Subject: n.Subject, ID: n.ID})
		}
	}
	return out
}

// idOf returns what the ids of a subject's notes about a topic have before their first slash, or "" if the subject doesn't
// end with a topic. The subject must be known, because a mirror's or a group's name can equal a topic's. f may be nil.
func idOf(subject, topic string, f *Fate) string {
	switch subject {
	case ledger.SubjectTopicID, ledger.SubjectDetached, ledger.SubjectProducers, ledger.SubjectRewritten, ledger.SubjectFill,
		beginnote.Subject, beginnote.SubjectThere, groupreport.Subject, groupreport.CopiesSubject, groupreport.RequestSubject,
		trimnote.Subject, "producers-saved", "late", "late-appended", "late-gained", "rewrite-first":
		return topic
	case "written-back":
		if f == nil || f.Cause != Lost { // the records come back with a lost copy, and must not be written twice
			return topic
		}
	case ledger.SubjectMoves:
		if f != nil && !f.Here.IsZero() {
			return f.Here.String()
		}
	}
	return ""
}
