// Package returnnote stores a cluster's log ends at the moment when clients return to it from a lost cluster. That is needed if the cluster
// had not been mirroring the lost cluster. No leader epoch then begins at those offsets, so the brokers can't show a consumer to which
// offset it must go back (W11).
package returnnote

import (
	"context"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// note holds the ends of the logs that had not mirrored a lost cluster. The note's id is the mirror's name, which puts it in the same
// ledger partition as the switch's states. So a front that has read the switch's decision has also read this note.
var note = ledger.Declare[Ends]("return-ends", ledger.PerMirror, "7815ee7b")

// Ends has a cluster's log end offsets at the moment when clients returned to it from a lost cluster. It maps each topic to its offsets,
// indexed by partition. Consumers that had read further on the lost cluster must go back to these offsets.
type Ends map[string][]int64

// Of returns the end of a partition, if it is known.
func (e Ends) Of(topic string, partition int32) (offset int64, ok bool) {
	if partition < 0 || int(partition) >= len(e[topic]) {
		return 0, false
	}
	return e[topic][partition], true
}

// Get returns the log ends that were stored when the clients last returned, or nil. It takes no lock, and the caller must not change the
// result.
func Get(v *ledger.View, mirror string) Ends {
	if e, _ := note.Shared(v, mirror); e != nil { // without the note, clients get the broker's own response
		return *e
	}
	return nil
}

// Put stores e in place of the log ends of an earlier return. It writes nothing if e is empty and the ledger has no earlier log ends.
func Put(ctx context.Context, v *ledger.View, w *ledger.Writer, mirror string, e Ends) error {
	switch {
	case len(e) > 0:
		return w.PutNotes(ctx, note.New(mirror, e))
	case note.Find(v, mirror) != nil:
		return w.PutNotes(ctx, note.Tombstone(mirror))
	}
	return nil
}
