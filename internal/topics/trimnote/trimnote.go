// Package trimnote stores a partition's log start offset in the ledger when no record exists at that offset.
//
// The proxy derives a failed-over partition's log start from the first record that is visible to clients. Suppose that a client calls
// DeleteRecords with an offset in a hole, such as an aborted transaction. The derived log start would then jump to the next record. A group
// whose offset is in the hole would be out of range, and might be reset to the end.
//
// The log start would also jump if all of a log's records have been deleted, and the next record arrives after a hole.
package trimnote

import "github.com/lockstep-kafka/lockstep/internal/ledger"

// Subject holds a partition's log start offset, if that offset lies in a hole. Without this ledger entry, clients would see the offset of
// the next record as the log start.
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
	// TruncatedAt identifies the last truncation of the partition before the Trim was stored. If the partition is truncated again, new
	// records may get offsets below Offset. Offset is then only an upper limit for the log start.
	TruncatedAt int64 `json:"cutAt"`
}

// Of returns a ledger entry that makes clients see offset as a partition's log start, after the records below offset have been deleted. The
// parameter physical is the corresponding offset in the broker's log. r is the partition's state in the ledger.
func Of(r *ledger.PartitionState, offset, physical int64) Trim {
	return Trim{TopicID: r.TopicID, Offset: offset, Physical: physical, TruncatedAt: r.CutAt}
}

// AtMost returns a ledger entry that sets only an upper limit: clients never see a log start above offset. [Trim.Start] treats an entry as
// an upper limit if its TruncatedAt doesn't match the partition's latest truncation. So AtMost sets that field to -1.
func AtMost(r *ledger.PartitionState, offset, physical int64) Trim {
	return Trim{TopicID: r.TopicID, Offset: offset, Physical: physical, TruncatedAt: -1}
}

// Applies reports whether t, a log start offset that is stored in the ledger, is still valid. The parameter physical is the broker's
// current log start offset. r is the partition's state in the ledger, or nil if the state can't be read. t may be nil.
func (t *Trim) Applies(r *ledger.PartitionState, physical int64) bool {
	if t == nil || r == nil {
		return false
	}
	// A Trim doesn't apply to a later topic with the same name. It also ends once the broker's log start exceeds t.Physical.
	return t.TopicID == r.TopicID && physical <= t.Physical
}

// Start returns the log start offset that clients see. Normally that is the parameter derived, which the caller has computed from the first
// visible record. But the ledger may store a log start, t, which overrides or limits that offset while t is valid. The parameter physical
// is the broker's log start offset. t may be nil.
func (t *Trim) Start(r *ledger.PartitionState, physical, derived int64) int64 {
	switch {
	case !t.Applies(r, physical):
		return derived
	case t.TruncatedAt == r.CutAt:
		return max(r.Log.Start, t.Offset)
	}
	return max(r.Log.Start, min(t.Offset, derived))
}
