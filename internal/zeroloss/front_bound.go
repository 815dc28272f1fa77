package zeroloss

import "github.com/lockstep-kafka/lockstep/internal/kafka/partkey"

// Fronts show consumers the end of a partition's copy as the end of the log, and that offset must never go back. Each front reads the
// offset from the zero-loss journal, a topic on the destination, at its own pace. So when the destination becomes unreachable, one front
// may have read a higher offset than another. The fronts then use the source's ledger to agree on the highest one.

// FrontBound is a front's declaration of how far it has read the zero-loss journal, the topic that reports the copies' progress. Until the
// front removes the bound, it shows clients nothing that depends on later journal entries. Fronts store bounds in the source's ledger, so
// that they can agree on a log's end offset while the journal is unreachable.
type FrontBound struct {
	At int64 `json:"at"` // the journal position up to which the front has read
	// Progress says how far each partition was copied at position At, by topic and partition. It serves the fronts that have read less of
	// the journal, and may be omitted.
	Progress map[string]map[int32]BoundProgress `json:"marks,omitempty"`
}

// BoundProgress is one front's latest knowledge of how far one partition is copied, as a short form of [Progress]. The front stores it in
// the source's ledger, in its [FrontBound]. Other fronts use it while the destination is unreachable.
type BoundProgress struct {
	Token  uint64 `json:"t"`
	Safe   int64  `json:"s"`
	Stable int64  `json:"l"`
}

// Bound returns the [FrontBound] that this front can share with the other fronts. The result says how far the front has read the zero-loss
// journal, and how far each partition was copied at that point.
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

// FrontBounds has one [FrontBound] for each other front, or nil for a front that has stored none. A FrontBound says how much its front
// knows of the copies' progress. A front uses the list to find the highest end offset that any front may have shown to consumers.
type FrontBounds []*FrontBound

// Highest returns how far a partition is copied, according to the best-informed front. It takes the maximum of this front's knowledge (s)
// and of what the other fronts have declared. If some front might have shown consumers still higher offsets, the result has Known set to
// false.
func (all FrontBounds) Highest(s *State, k partkey.Key) VisibleEnd {
	p := s.Part(k)
	end := VisibleEnd{p.Safe, p.Stable, true}
	for _, b := range all {
		switch {
		case b == nil:
			end.Known = false // The other front has not declared how far it has read, so it may have shown consumers any end offset.
		case b.At <= s.At:
			// The other front has used only journal entries that this front has read too.
		case p.Token == 0 || b.Progress[k.Topic][k.Partition].Token != p.Token:
			// The other front has read newer progress reports. But it has declared no offsets for this partition, or offsets from a
			// different mirroring instance (Token). Those can't be used, because the copy may have been truncated or started over when the
			// instance changed.
			end.Known = false
		default:
			m := b.Progress[k.Topic][k.Partition]
			end.Safe = max(end.Safe, m.Safe)
			end.Stable = max(end.Stable, m.Stable)
		}
	}
	return end
}

// Satisfies reports whether a response's records are copied, according to the offsets that other fronts have declared. Consumers are shown
// the highest of those offsets as the log's end, so this front must also let them fetch up to it.
//
// If the response shows that the source's log ends below that offset, Satisfies returns false. The declared offset may then be about an
// earlier topic of the same name (Z4).
func (all FrontBounds) Satisfies(s *State, n *Need) bool {
	end := all.Highest(s, n.Key)
	switch {
	case n.Blind:
		return false // The response acknowledges records without giving their offset, so it can't be compared with any progress.
	case n.Ask != nil:
		// The response waits for the mirror to check its copy against the source again. The other fronts don't share the result of that
		// check.
		return false
	case n.End >= 0 && n.End < end.Safe:
		// The source's log ends below the copied offset. So the progress may be about an earlier topic of the same name, or about records
		// that the source has lost (Z4).
		return false
	}
	return n.Safe <= end.Safe && n.Stable <= end.Stable
}
