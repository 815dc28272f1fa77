package ledger

import (
	"context"
	"strings"
	"sync"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// NotifyTopicsChanged signals to this instance's mirrors that a client has deleted a mirrored topic or added partitions to it, so that they
// soon check the destination's topics. It doesn't block.
func (v *View) NotifyTopicsChanged() { ctxsync.Wake(v.index.topicsChanged) }

// TopicsChanged returns a channel that becomes ready after [View.NotifyTopicsChanged]. The channel is meant for a single receiver.
func (v *View) TopicsChanged() <-chan struct{} { return v.index.topicsChanged }

// MarkAwaited remembers that a client of this instance is waiting for a partition's failover, which a switch has decided but not yet
// carried out. It doesn't block.
func (v *View) MarkAwaited(p *Partition) {
	if p.Command.CatchUp {
		v.index.awaited.Store(partkey.Of(p.Topic, p.Partition), nil)
		ctxsync.Wake(v.index.awaitedWake)
	}
}

// NextAwaited blocks until a client is waiting for the failover of some partition ([View.MarkAwaited]). It returns the partitions that
// clients are waiting for and that are not failed over yet, each of them once. It is meant for a single caller, and returns nil when ctx
// has ended.
func (v *View) NextAwaited(ctx context.Context) (parts []*Partition) {
	for len(parts) == 0 && ctxsync.Wait(ctx, v.index.awaitedWake) {
		for key := range v.index.awaited.Range {
			v.index.awaited.Delete(key)
			k := key.(partkey.Key)
			if p := v.Partition(k.Topic, k.Partition); v.FailoverDue(p) && p.Command.CatchUp && p.Pending() {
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

// subjectNotes is an in-memory index of all general-purpose ledger entries ([Note]) of one kind, by id. With the index, frequent loops can
// list the entries of one kind without scanning all entries. That matters because some kinds have an entry for each partition.
type subjectNotes struct {
	sync.Map
	n int // the number of notes; guarded by View.mu
}

// indexBySubject adds a ledger note to the index of notes by kind (subject), or removes it if n is nil. A note of a kind such as a.b is
// also listed under a.*. The caller holds v.mu.
func (v *View) indexBySubject(k noteKey, n *Note) {
	if family, part, ok := strings.Cut(k.subject, "."); ok && part != "*" {
		v.indexBySubject(noteKey{family + ".*", part + "/" + k.id}, n)
	}
	found, ok := v.notesBySubject.Load(k.subject)
	if !ok {
		found = &subjectNotes{}
		v.notesBySubject.Store(k.subject, found)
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
		v.notesBySubject.Delete(k.subject)
	}
}
