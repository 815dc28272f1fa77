package ledger

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// Shifted reports whether a partition was filled to have the source's offsets at the brokers, and has records at higher
// ones. It compares only offsets, so it finds every cause: a repeated batch, another writer, or a cut. A log with room
// for holes never has the source's offsets. f may be nil.
func (f *Fill) Shifted(p *Partition) bool {
	lead, known := p.Lead()
	switch {
	case f == nil || f.Room > 0:
		return false // The log was not filled to have the source's offsets.
	case !known || lead < 0:
		return false // The lead is unknown, or holes have left the brokers' offsets below the source's.
	}
	// A later hole can take a shift back, but not for the records in between.
	return lead > 0 || slices.ContainsFunc(p.Log.Spans, func(s epoch.Span) bool { return s.PStart > s.VStart })
}
