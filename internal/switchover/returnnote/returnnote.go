// Package returnnote stores the offsets to which consumers must rewind when they return from a lost cluster to their former cluster. These
// offsets are the former cluster's log ends at the moment of the return.
//
// They are needed if the former cluster had not been mirroring the lost one. Consumers may then have read beyond its log ends. Kafka
// normally detects that by a new leader epoch, but no epoch begins at those offsets (W11).
package returnnote

import (
	"context"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// note holds the ends of the logs that had not mirrored a lost cluster. They were read when the clients returned from the lost cluster, and
// consumers that had read further must rewind to them.
//
// The note's id is the mirror's name, which puts it in the same ledger partition as the switch's states. So a front that has read the
// switch's decision has also read this note.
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

// Get returns the log ends that this cluster had when a mirror's clients last came back to it from a lost cluster, or nil. Consumers that
// had read further must rewind to these offsets. Get takes no lock, and the caller must not change the result.
func Get(v *ledger.View, mirror string) Ends {
	if e, _ := note.Shared(v, mirror); e != nil {
		// If the note can't be read, the front doesn't tell consumers where to rewind to, and leaves that to the broker.
		return *e
	}
	return nil
}

// Put stores the log ends e that this cluster has when a mirror's clients come back to it from a lost cluster. They replace any log ends
// that were stored before. If e is empty and the ledger has no earlier log ends, Put writes nothing.
func Put(ctx context.Context, v *ledger.View, w *ledger.Writer, mirror string, e Ends) error {
	switch {
	case len(e) > 0:
		return w.PutNotes(ctx, note.New(mirror, e))
	case note.Find(v, mirror) != nil:
		return w.PutNotes(ctx, note.Tombstone(mirror))
	}
	return nil
}
