package ledger

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// Shifted reports whether a partition has records at higher broker offsets than on the source, although its fill was meant to make the
// offsets equal. Shifted compares only offsets, so it detects every cause: a repeated batch, another writer, or a truncation.
//
// Some logs are filled beyond the source's offsets on purpose ([Fill.Room]). Shifted returns false for those logs. f may be nil.
func (f *Fill) Shifted(p *Partition) bool {
	lead, known := p.Lead() // by how much the brokers' offsets are above the source's
	switch {
	case f == nil || f.Room > 0:
		return false // The log was not filled, or was filled beyond the source's offsets on purpose, to leave room for holes.
	case !known || lead < 0:
		return false // The lead is unknown, or holes have left the brokers' offsets below the source's.
	}
	// A later hole can bring the lead back to 0, but the records before that hole stay shifted. So check whether any range of the log
	// (span) begins at a higher offset at the brokers (PStart) than on the source (VStart).
	return lead > 0 || slices.ContainsFunc(p.Log.Spans, func(s epoch.Span) bool { return s.PStart > s.VStart })
}
