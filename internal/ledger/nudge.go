package ledger

import "sync"

// Nudge tells this instance's mirrors that a client has deleted a mirror topic or added partitions to it, so that they
// look at the destination soon. It doesn't block.
func (v *View) Nudge() {
	select {
	case v.index.nudged <- struct{}{}:
	default:
	}
}

// Nudged fires after [View.Nudge], for one receiver.
func (v *View) Nudged() <-chan struct{} { return v.index.nudged }

// EachNote yields the notes of all subjects, in no order.
func (v *View) EachNote(yield func(*Note) bool) {
	v.notes.Range(func(_, n any) bool { return yield(n.(*Note)) })
}

// subjectNotes are one subject's notes by their ids. Loops ask for some subjects often, and others have a note for each
// partition.
type subjectNotes struct {
	sync.Map
	n int // under View.mu
}

// file enters a note under its subject, or removes it if n is nil. v.mu is held.
func (v *View) file(k noteKey, n *Note) {
	found, ok := v.about.Load(k.subject)
	if !ok {
		found = &subjectNotes{}
		v.about.Store(k.subject, found)
	}
	notes := found.(*subjectNotes)
	if n == nil {
		if _, had := notes.LoadAndDelete(k.id); had {
			notes.n--
		}
	} else if _, had := notes.Swap(k.id, n); !had {
		notes.n++
	}
	if notes.n == 0 {
		v.about.Delete(k.subject)
	}
}
