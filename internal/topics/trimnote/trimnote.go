// Package trimnote stores the log start offset that a client has set with DeleteRecords, for the cases in which the destination's log
// doesn't show that offset.
//
// The proxy derives a failed-over partition's log start from the first record that is visible to clients. Suppose that a client calls
// DeleteRecords with an offset in a hole, such as an aborted transaction. The derived log start would then jump to the next record. A group
// whose offset is in the hole would be out of range, and might be reset to the end. The same would happen if a log without records gained a
// hole.
package trimnote

import "github.com/lockstep-kafka/lockstep/internal/ledger"

// Subject holds a log start offset that lies in a hole.
var Subject = ledger.Declare[Trim]("trim", ledger.PerPartition, "3c85c5a")

// Trim is the ledger note that stores a partition's log start offset when no record exists at that offset, for example after DeleteRecords
// into a hole. Without the note, clients would see the next record's offset as the log start. The note applies until the broker deletes
// further records.
type Trim struct {
	TopicID ledger.ID `json:"topicId"`
	// Offset is the log start that clients see.
	Offset int64 `json:"offset"`
	// Physical is an offset in the broker's log. The Trim applies until the broker's log start exceeds Physical.
	Physical int64 `json:"physical"`
	// TruncatedAt identifies the partition's latest truncation at the time when the Trim was stored. After a later truncation, the offsets
	// below Offset may be reused for different records.
	TruncatedAt int64 `json:"cutAt"`
}

// Of returns the Trim for a deletion of a partition's records up to offset.
func Of(r *ledger.PartitionState, offset, physical int64) Trim {
	return Trim{TopicID: r.TopicID, Offset: offset, Physical: physical, TruncatedAt: r.CutAt}
}

// AtMost returns a Trim that sets only an upper limit: clients never see a log start above offset. It is encoded like a Trim from before
// the partition's latest truncation, which has the same effect.
func AtMost(r *ledger.PartitionState, offset, physical int64) Trim {
	return Trim{TopicID: r.TopicID, Offset: offset, Physical: physical, TruncatedAt: -1}
}

// Applies reports whether t is still valid when the broker's log start is physical. r is the partition's state in the ledger, or nil if the
// state can't be read. t is nil if the partition has no Trim.
func (t *Trim) Applies(r *ledger.PartitionState, physical int64) bool {
	if t == nil || r == nil {
		return false
	}
	// A Trim doesn't apply to a later topic with the same name. It also ends once the broker's log start exceeds t.Physical.
	return t.TopicID == r.TopicID && physical <= t.Physical
}

// Start returns the log start offset that clients see. physical is the broker's log start, and derived is the log start according to the
// first visible record. t may be nil.
func (t *Trim) Start(r *ledger.PartitionState, physical, derived int64) int64 {
	switch {
	case !t.Applies(r, physical):
		return derived
	case t.TruncatedAt == r.CutAt:
		return max(r.Log.Start, t.Offset)
	}
	return max(r.Log.Start, min(t.Offset, derived))
}
