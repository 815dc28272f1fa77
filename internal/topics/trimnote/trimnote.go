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
// into a hole. Clients see Offset as the log start until the broker's own log start exceeds Physical.
type Trim struct {
	TopicID  ledger.ID `json:"topicId"`
	Offset   int64     `json:"offset"`
	Physical int64     `json:"physical"`
	// TruncatedAt identifies the partition's latest truncation at the time of the trim. After a later truncation, different records may
	// have the offsets below Offset.
	TruncatedAt int64 `json:"cutAt"`
}

// Of returns the Trim for a deletion of a partition's records up to offset.
func Of(r *ledger.PartitionState, offset, physical int64) Trim {
	return Trim{TopicID: r.TopicID, Offset: offset, Physical: physical, TruncatedAt: r.CutAt}
}

// AtMost returns a Trim that only keeps the log start from rising above offset. Such a Trim is encoded like a Trim that is older than the
// partition's latest truncation.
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
