package zeroloss

import "github.com/lockstep-kafka/lockstep/internal/kafka/partkey"

// The journal is a topic on the destination that has marks, which say how far each partition is copied. All records below a mark's Safe are
// copied, and all transactions below its Stable have their markers copied too. Each front reads the journal by itself, so the fronts know
// different marks when it falls silent. They still share the source.

// Bound is a front's promise in the source's ledger: it has shown nothing by the journal's later entries, and won't while the
// promise stands.
type Bound struct {
	At int64 `json:"at"` // a position
	// Marks are the ends that it knows there, by topic. They are for the fronts that have read less, and may be left out.
	Marks map[string]map[int32]BoundMark `json:"marks,omitempty"`
}

// BoundMark is a [Mark] in short.
type BoundMark struct {
	Token  uint64 `json:"t"`
	Safe   int64  `json:"s"`
	Stable int64  `json:"l"`
}

// Bound returns the front's position with its marks.
func (f Front) Bound() Bound {
	b := Bound{At: f.Journal.At, Marks: map[string]map[int32]BoundMark{}}
	for k, p := range f.Journal.Each {
		if !f.End(k).Known {
			continue
		}
		if b.Marks[k.Topic] == nil {
			b.Marks[k.Topic] = map[int32]BoundMark{}
		}
		b.Marks[k.Topic][k.Partition] = BoundMark{p.Token, p.Safe, p.Stable}
	}
	return b
}

// Bounds are those of all other fronts, with nil for each that has none.
type Bounds []*Bound

// Highest returns the highest marks that any front is known to have read. It is Known if none can have shown more.
func (all Bounds) Highest(s *State, k partkey.Key) End {
	p := s.Part(k)
	end := End{p.Safe, p.Stable, true}
	for _, b := range all {
		switch {
		case b == nil:
			end.Known = false // A front without a bound may have shown any end.
		case b.At <= s.At:
			// That front has shown nothing by entries that this one lacks.
		case p.Token == 0 || b.Marks[k.Topic][k.Partition].Token != p.Token:
			// That front has read further, and names no marks of the claim that this one knows. Another may be about another log.
			end.Known = false
		default:
			m := b.Marks[k.Topic][k.Partition]
			end.Safe = max(end.Safe, m.Safe)
			end.Stable = max(end.Stable, m.Stable)
		}
	}
	return end
}

// Meet reports whether a response may pass by the marks that another front has read, so that consumers can reach the end that they are
// told. n has the offsets that must be copied for the response, and n.End is the source's log end that it shows, or -1. Nobody can say
// whether such a mark is older than the request, so it covers no response in which the source has less (Z4).
func (all Bounds) Meet(s *State, n *Need) bool {
	end := all.Highest(s, n.Key)
	switch {
	case n.Blind:
		return false // The response acknowledges records without their offset, so no mark can cover it.
	case n.Ask != nil:
		return false // The response waits for the copying instance to compare its copy with the source, and a bound can't tell the result.
	case n.End >= 0 && n.End < end.Safe:
		return false // The source's log ends below the mark, so the mark may be about an earlier topic of that name, or lost records (Z4).
	}
	return n.Safe <= end.Safe && n.Stable <= end.Stable
}
