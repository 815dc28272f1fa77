// Package trimnote keeps the log start that a client has set with DeleteRecords, where the destination's log can't tell it.
//
// The proxy derives a failed-over partition's start from its first live record. DeleteRecords at an offset in a hole, such
// as that of an aborted transaction, would so move the start to the next record. A group that stands in the hole would
// be out of range, and might be reset to the end. The same would happen to a log without records that gains a hole.
package trimnote

import "github.com/lockstep-kafka/lockstep/internal/ledger"

// Subject holds a log start in a hole.
var Subject = ledger.Declare[Trim]("trim", ledger.PerPartition, "3c85c5a")

// Trim says that the log starts at Offset until the broker's log start passes Physical.
type Trim struct {
	TopicID  ledger.ID `json:"topicId"`
	Offset   int64     `json:"offset"`
	Physical int64     `json:"physical"`
	// CutAt is the record's at the time. After a later cut, other records may have the offsets below Offset.
	CutAt int64 `json:"cutAt"`
}

// Of returns the trim of a partition that deletes up to an offset.
func Of(r *ledger.PartitionState, offset, physical int64) Trim {
	return Trim{TopicID: r.TopicID, Offset: offset, Physical: physical, CutAt: r.CutAt}
}

// AtMost returns the trim that only keeps the start from rising above an offset. It has the form of one from before a cut.
func AtMost(r *ledger.PartitionState, offset, physical int64) Trim {
	return Trim{TopicID: r.TopicID, Offset: offset, Physical: physical, CutAt: -1}
}

// Holds reports whether t says anything while the broker's log starts at physical. r is the partition's entry in the ledger, or nil if that
// can't be read. t is nil if the partition has no trim.
func (t *Trim) Holds(r *ledger.PartitionState, physical int64) bool {
	if t == nil || r == nil {
		return false
	}
	// A trim says nothing about a later topic of the same name, nor once the broker's log start has passed it.
	return t.TopicID == r.TopicID && physical <= t.Physical
}

// Start returns the log start that clients see, from the broker's and from the one that the records give. t may be nil.
func (t *Trim) Start(r *ledger.PartitionState, physical, derived int64) int64 {
	switch {
	case !t.Holds(r, physical):
		return derived
	case t.CutAt == r.CutAt:
		return max(r.Log.Start, t.Offset)
	}
	return max(r.Log.Start, min(t.Offset, derived))
}
