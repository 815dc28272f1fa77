package ledger

import (
	"context"
	"strings"
	"sync"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/turn"
)

// Nudge tells this instance's mirrors that a client has deleted a mirror topic or added partitions to it, so that they
// look at the destination soon. It doesn't block.
func (v *View) Nudge() { turn.Wake(v.index.nudged) }

// Nudged fires after [View.Nudge], for one receiver.
func (v *View) Nudged() <-chan struct{} { return v.index.nudged }

// Want notes that a client of this instance waits for a partition whose stop is due. It doesn't block.
func (v *View) Want(p *Partition) {
	if p.Command.CatchUp {
		v.index.wanted.Store(partkey.Of(p.Topic, p.Partition), nil)
		turn.Wake(v.index.wants)
	}
}

// Wanted waits for such partitions, and returns each once. It serves one caller, and returns none when ctx has ended.
func (v *View) Wanted(ctx context.Context) (parts []*Partition) {
	for len(parts) == 0 && turn.Wait(ctx, v.index.wants) {
		for key := range v.index.wanted.Range {
			v.index.wanted.Delete(key)
			k := key.(partkey.Key)
			if p := v.Partition(k.Topic, k.Partition); v.Due(p) && p.Command.CatchUp && p.Pending() {
				parts = append(parts, p)
			}
		}
	}
	return parts
}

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

// file enters a note under its subject, or removes it if n is nil. A subject such as a.b also counts as a.*. v.mu is held.
func (v *View) file(k noteKey, n *Note) {
	if family, part, ok := strings.Cut(k.subject, "."); ok && part != "*" {
		v.file(noteKey{family + ".*", part + "/" + k.id}, n)
	}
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
