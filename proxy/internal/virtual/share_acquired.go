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

// acknowledgement is a share group member's acknowledgement of a range of offsets, such as accepting or releasing the records. It has one
// acknowledge type for the whole range, or one type for each offset.
type acknowledgement = kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch

// These are the types of acknowledgement that the proxy must know (KIP-932, KIP-1222).
const (
	ackGap     int8 = 0 // the offset has no record
	ackRelease int8 = 2
	ackRenew   int8 = 4
)

// maxUnackedRuns limits a member's unacknowledged offset ranges in one partition. It is far more than a broker lets a member lock, so only
// a client that never acknowledges reaches it.
const maxUnackedRuns = 20_000

// unackedOffsets lists the offset ranges of one partition that a share group member has received and not yet acknowledged, each with the
// broker's offsets. The proxy translates the member's acknowledgements with this list. It can't use the ledger, because after a truncation
// the same offset refers to another record, which the member has never seen. The ranges are disjoint, and sorted by the offsets that
// clients see.
type unackedOffsets []translate.OffsetRun

// overlap returns the indexes [i, j) of the ranges in h that overlap [from, to). The offsets are those that clients see.
func (h unackedOffsets) overlap(from, to int64) (i, j int) {
	i = sort.Search(len(h), func(i int) bool { return h[i].V+h[i].N > from })
	return i, i + sort.Search(len(h)-i, func(j int) bool { return h[i+j].V >= to })
}

// clip returns the part of r that lies in the client-visible offsets [from, to). The result may have a length of 0 or less.
func clip(r translate.OffsetRun, from, to int64) translate.OffsetRun {
	v := max(r.V, from)
	return translate.OffsetRun{V: v, P: r.P + v - r.V, N: min(r.V+r.N, to) - v}
}

// add remembers a delivered range. It returns false if the member already has a different record at one of the offsets, or has too many
// unacknowledged ranges.
func (h *unackedOffsets) add(r translate.OffsetRun) bool {
	i, j := h.overlap(r.V, r.V+r.N)
	if len(*h) >= maxUnackedRuns || slices.ContainsFunc((*h)[i:j], func(o translate.OffsetRun) bool { return o.P-o.V != r.P-r.V }) {
		return false
	}
	h.replace(r.V, r.V+r.N, r)
	return true
}

// replace removes the offsets [from, to) from h, and inserts the given ranges in their place. The offsets are those that clients see.
func (h *unackedOffsets) replace(from, to int64, runs ...translate.OffsetRun) {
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

// typesOf returns the acknowledge types of the offsets [from, to), which must lie within the acknowledged range.
func typesOf(a acknowledgement, from, to int64) []int8 {
	if len(a.AcknowledgeTypes) == 1 && from < to {
		return a.AcknowledgeTypes
	} else if from >= to {
		return nil
	}
	return a.AcknowledgeTypes[from-a.FirstOffset : to-a.FirstOffset]
}

// translateAcks translates a client's acknowledgements to the broker's offsets. Like a broker, it rejects all of them if one is invalid.
func (h unackedOffsets) translateAcks(acks []acknowledgement) (out []acknowledgement, code int16) {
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
		acksRecord := func(from, to int64) bool {
			return slices.ContainsFunc(typesOf(a, from, to), func(t int8) bool { return t != ackGap })
		}
		at := a.FirstOffset
		i, j := h.overlap(at, last+1)
		for _, r := range h[i:j] {
			r = clip(r, at, last+1)
			if acksRecord(at, r.V) {
				return nil, kerr.InvalidRecordState.Code
			}
			at = r.V + r.N
			out = append(out, acknowledgement{FirstOffset: r.P, LastOffset: r.P + r.N - 1, AcknowledgeTypes: typesOf(a, r.V, at)})
		}
		if acksRecord(at, last+1) {
			return nil, kerr.InvalidRecordState.Code
		}
	}
	// Sorting is needed because, after a truncation, a lower client-visible offset may map to a higher broker offset.
	slices.SortFunc(out, func(a, b acknowledgement) int { return cmp.Compare(a.FirstOffset, b.FirstOffset) })
	return out, 0
}

// removeAcked removes from h the offsets that a share group member has acknowledged. The acknowledgements must have passed translateAcks.
// An offset with a RENEW acknowledgement stays in h, because the member still has the record.
func (h *unackedOffsets) removeAcked(acks []acknowledgement) {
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
