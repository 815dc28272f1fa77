// Package returnnote keeps where a cluster's logs ended when clients came back to it from a lost cluster that it had not
// followed. Its brokers have no leader epoch that begins there, so they can't tell a consumer how far to go back (W11).
package returnnote

import (
	"context"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// note holds the ends of the logs that had not followed a lost cluster. It has the mirror's name as its id, so a front that
// has read the switch's decision has read it.
var note = ledger.Declare[Ends]("return-ends", ledger.PerMirror, "7815ee7b")

// Ends has each topic's offsets, in the order of its partitions.
type Ends map[string][]int64

// Of returns the end of a partition, if it is known.
func (e Ends) Of(topic string, partition int32) (offset int64, ok bool) {
	if partition < 0 || int(partition) >= len(e[topic]) {
		return 0, false
	}
	return e[topic][partition], true
}

// Get returns the ends of the clients' last return. It takes no lock, and nobody may change the result.
func Get(v *ledger.View, mirror string) Ends {
	if e, _ := note.Shared(v, mirror); e != nil { // without it, the broker's answer is all that there is
		return *e
	}
	return nil
}

// Put replaces the ends of an earlier return. It writes nothing if there are none on either side.
func Put(ctx context.Context, v *ledger.View, w *ledger.Writer, mirror string, e Ends) error {
	switch {
	case len(e) > 0:
		return w.PutNotes(ctx, note.New(mirror, e))
	case note.Find(v, mirror) != nil:
		return w.PutNotes(ctx, note.Tombstone(mirror))
	}
	return nil
}
