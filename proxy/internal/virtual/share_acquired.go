package virtual

import (
	"cmp"
	"slices"
	"sort"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/translate"
)

// acknowledgement says what has become of a range of offsets. It has one type for all of them, or one for each.
type acknowledgement = kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch

// These are the types of acknowledgement that the proxy must know (KIP-932, KIP-1222).
const (
	ackGap     int8 = 0 // the offset has no record
	ackRelease int8 = 2
	ackRenew   int8 = 4
)

// maxHeldRuns is far more than a broker lets a member lock. Only a client that never acknowledges gets there.
const maxHeldRuns = 20_000

// held has the offsets that a member has got in one partition and not yet acknowledged. Its runs are disjoint, and
// sorted by their virtual offsets. An acknowledgement is mapped by them and not by the ledger, because after a cut the
// same virtual offset names another record, which the member has never seen.
type held []translate.Run

// overlap returns the range of the runs that have a virtual offset in [from, to).
func (h held) overlap(from, to int64) (i, j int) {
	i = sort.Search(len(h), func(i int) bool { return h[i].V+h[i].N > from })
	return i, i + sort.Search(len(h)-i, func(j int) bool { return h[i+j].V >= to })
}

// clip returns the part of r that lies in the virtual offsets [from, to). It may have a length of 0 or less.
func clip(r translate.Run, from, to int64) translate.Run {
	v := max(r.V, from)
	return translate.Run{V: v, P: r.P + v - r.V, N: min(r.V+r.N, to) - v}
}

// add notes a delivery. It fails if the member holds another record under one of the offsets, or too many.
func (h *held) add(r translate.Run) bool {
	i, j := h.overlap(r.V, r.V+r.N)
	if len(*h) >= maxHeldRuns || slices.ContainsFunc((*h)[i:j], func(o translate.Run) bool { return o.P-o.V != r.P-r.V }) {
		return false
	}
	h.replace(r.V, r.V+r.N, r)
	return true
}

// replace forgets the virtual offsets [from, to), and puts runs in their place.
func (h *held) replace(from, to int64, runs ...translate.Run) {
	i, j := h.overlap(from, to)
	if i < j {
		if before := clip((*h)[i], 0, from); before.N > 0 {
			runs = slices.Insert(runs, 0, before)
		}
		if after := clip((*h)[j-1], to, maxOffset); after.N > 0 {
			runs = append(runs, after)
		}
	}
	*h = slices.Replace(*h, i, j, runs...)
}

// typesOf returns the types of the offsets [from, to), which lie within a.
func typesOf(a acknowledgement, from, to int64) []int8 {
	if len(a.AcknowledgeTypes) == 1 && from < to {
		return a.AcknowledgeTypes
	} else if from >= to {
		return nil
	}
	return a.AcknowledgeTypes[from-a.FirstOffset : to-a.FirstOffset]
}

// physical returns a client's acknowledgements in the broker's offsets. Like a broker, it takes all or none.
func (h held) physical(acks []acknowledgement) (out []acknowledgement, code int16) {
	last := int64(-1)
	for _, a := range acks {
		n := int64(len(a.AcknowledgeTypes))
		switch {
		case a.FirstOffset <= last || a.LastOffset < a.FirstOffset:
			return nil, kerr.InvalidRequest.Code // The ranges must ascend, and must not overlap.
		case a.LastOffset > epoch.MaxVirtualOffset:
			return nil, kerr.InvalidRequest.Code // No record can have such an offset, and the sums below could overflow.
		case n != 1 && n != a.LastOffset-a.FirstOffset+1:
			return nil, kerr.InvalidRequest.Code // A range has one type for all its offsets, or one for each.
		}

		last = a.LastOffset
		claims := func(from, to int64) bool {
			return slices.ContainsFunc(typesOf(a, from, to), func(t int8) bool { return t != ackGap })
		}
		at := a.FirstOffset
		i, j := h.overlap(at, last+1)
		for _, r := range h[i:j] {
			r = clip(r, at, last+1)
			if claims(at, r.V) {
				return nil, kerr.InvalidRecordState.Code
			}
			at = r.V + r.N
			out = append(out, acknowledgement{FirstOffset: r.P, LastOffset: r.P + r.N - 1, AcknowledgeTypes: typesOf(a, r.V, at)})
		}
		if claims(at, last+1) {
			return nil, kerr.InvalidRecordState.Code
		}
	}
	// After a cut, a member may hold a lower virtual offset at a higher physical one.
	slices.SortFunc(out, func(a, b acknowledgement) int { return cmp.Compare(a.FirstOffset, b.FirstOffset) })
	return out, 0
}

// settle forgets the offsets of acknowledgements that physical has taken. A record whose lock was renewed stays held.
func (h *held) settle(acks []acknowledgement) {
	for _, a := range acks {
		if !slices.Contains(a.AcknowledgeTypes, ackRenew) {
			h.replace(a.FirstOffset, a.LastOffset+1)
			continue
		}
		for i, t := range a.AcknowledgeTypes {
			v := a.FirstOffset + int64(i)
			if t != ackRenew {
				h.replace(v, v+1)
			}
		}
	}
}
