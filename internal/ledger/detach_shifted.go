package ledger

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// Shifted reports whether a partition was filled to have the source's offsets at the brokers, and has records at higher
// ones. It compares only offsets, so it finds every cause: a repeated batch, another writer, or a cut. A log with room
// for holes never has the source's offsets. f may be nil.
func (f *Fill) Shifted(p *Partition) bool {
	lead, known := p.Lead() // by how much the brokers' offsets are above the source's
	switch {
	case f == nil || f.Room > 0:
		return false // The log was not filled, or was filled beyond the source's offsets on purpose, to leave room for holes.
	case !known || lead < 0:
		return false // The lead is unknown, or holes have left the brokers' offsets below the source's.
	}
	// A later hole can bring the lead back to 0, but the records in between stay shifted. So each span, a stretch of the log with one
	// mapping of offsets, is checked for a start that is higher at the brokers (PStart) than on the source (VStart).
	return lead > 0 || slices.ContainsFunc(p.Log.Spans, func(s epoch.Span) bool { return s.PStart > s.VStart })
}
