package zeroloss

import "github.com/lockstep-kafka/lockstep/internal/kafka/partkey"

// Each front reads by itself from the zero-loss journal how far the partitions are copied. So when the destination, which has the journal,
// becomes unreachable, the fronts know different offsets. They can still reach the source, and use its ledger to agree on each log's end
// offset.

// FrontBound is a front's declaration of how far it has read the zero-loss journal, the topic that reports the copies' progress. Until the
// front removes the bound, it shows clients nothing that depends on later journal entries. Fronts store bounds in the source's ledger, so
// that they can agree on a log's end offset while the journal is unreachable.
type FrontBound struct {
	At int64 `json:"at"` // the journal position up to which the front has read
	// Progress says how far each partition was copied at position At, by topic and partition. It serves the fronts that have read less of
	// the journal, and may be omitted.
	Progress map[string]map[int32]BoundProgress `json:"marks,omitempty"`
}

// BoundProgress says how far one partition is copied, as far as one front has read. It is the short form of a [Progress] that the front
// stores in the source's ledger, for fronts that can't read the zero-loss journal.
type BoundProgress struct {
	Token  uint64 `json:"t"`
	Safe   int64  `json:"s"`
	Stable int64  `json:"l"`
}

// Bound returns how far the front has read the journal, together with the partitions' progress at that position.
func (f FrontState) Bound() FrontBound {
	b := FrontBound{At: f.Journal.At, Progress: map[string]map[int32]BoundProgress{}}
	for k, p := range f.Journal.Each {
		if !f.End(k).Known {
			continue
		}
		if b.Progress[k.Topic] == nil {
			b.Progress[k.Topic] = map[int32]BoundProgress{}
		}
		b.Progress[k.Topic][k.Partition] = BoundProgress{p.Token, p.Safe, p.Stable}
	}
	return b
}

// FrontBounds lists, for each other front, its declaration of how far it has read the copies' progress, or nil if it has stored none. A
// front uses the list to find the highest end offset that any front may have shown to consumers.
type FrontBounds []*FrontBound

// Highest returns the highest copied offsets of a partition that any front is known to have read. The result's field Known is set if no
// front can have shown higher offsets.
func (all FrontBounds) Highest(s *State, k partkey.Key) VisibleEnd {
	p := s.Part(k)
	end := VisibleEnd{p.Safe, p.Stable, true}
	for _, b := range all {
		switch {
		case b == nil:
			end.Known = false // A front that has stored no bound may have shown any end offset.
		case b.At <= s.At:
			// The other front has used only journal entries that this front has read too.
		case p.Token == 0 || b.Progress[k.Topic][k.Partition].Token != p.Token:
			// The other front has read more of the journal, but its bound has no progress from the mirroring instance that this front knows
			// of (p.Token). Progress from another instance may be about a different log.
			end.Known = false
		default:
			m := b.Progress[k.Topic][k.Partition]
			end.Safe = max(end.Safe, m.Safe)
			end.Stable = max(end.Stable, m.Stable)
		}
	}
	return end
}

// Satisfies reports whether a response may be released because of progress that another front has read. Without this, consumers couldn't
// fetch up to the end offset that they are shown.
//
// That progress is not used if the response shows that the source's log ends below the copied offset. The progress may be older than the
// client's request, and so be about other records (Z4).
func (all FrontBounds) Satisfies(s *State, n *Need) bool {
	end := all.Highest(s, n.Key)
	switch {
	case n.Blind:
		return false // The response acknowledges records without giving their offset, so it can't be compared with any progress.
	case n.Ask != nil:
		// The response waits until the copy is compared with the source again, and a bound doesn't contain the result of that comparison.
		return false
	case n.End >= 0 && n.End < end.Safe:
		// The source's log ends below the copied offset. So the progress may be about an earlier topic of the same name, or about records
		// that the source has lost (Z4).
		return false
	}
	return n.Safe <= end.Safe && n.Stable <= end.Stable
}
