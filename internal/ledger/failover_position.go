package ledger

import (
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// Left describes where mirroring ended when a partition was failed over, and what was known about the source at that time. It is stored in
// the ledger, and shows whether the source may have records that the copy is missing.
type Left struct {
	Offset int64 `json:"offset"` // the first source offset that was not mirrored (LMO)
	Epoch  int32 `json:"epoch"`  // the leader epoch of the last mirrored batch, or -1
	// Timestamp is the largest timestamp in the last mirrored batch, in milliseconds, or -1 if unknown.
	Timestamp int64     `json:"timestamp"`
	SourceEnd int64     `json:"sourceEnd"`    // the source's last known high watermark, or -1 if unknown
	At        time.Time `json:"at,omitempty"` // when the partition was failed over

	// Open lists the source's transactions that had not ended at Offset. Their records were not copied.
	Open []epoch.Txn `json:"open,omitempty" since:"5"`
	// Part is set if the copy may end in the middle of a transaction, which continues beyond Offset on the source. That is possible if the
	// mirror never read the source's log up to a high watermark, and so could not see which transactions were open.
	Part bool `json:"part,omitempty" since:"5"`

	// Heard is the latest time up to which the copy is known to be complete, or zero if there is none. The copy has all records that the
	// source acknowledged before that time.
	Heard time.Time `json:"heard,omitzero" since:"5"`
	// Asked is set if the failover requested the source's end offset and got a response.
	Asked bool `json:"asked,omitempty" since:"5"`
	// Why says what kept the failover from catching up with the source.
	Why string `json:"why,omitempty" since:"5"`
	// Trimmed reports that the destination's retention had deleted records of the
	// topic that the source still kept.
	Trimmed bool `json:"trimmed,omitempty" since:"5"`
	// Writing is set if the source's log was still growing.
	Writing *WriteActivity `json:"writing,omitempty" since:"5"`
}

// MayLack reports whether the source may have records that the copy is missing. Records that the source acknowledged before the returned
// time are all in the copy. That time is zero if unknown.
func (l *Left) MayLack() (since time.Time, may bool) {
	return l.Heard, !l.Asked || l.Offset < l.SourceEnd || l.Writing != nil
}

// WriteActivity describes how fast a partition or topic on the source is being written, and by which producers. A failover uses it to
// report that clients are still writing to the source.
type WriteActivity struct {
	Rate float64 `json:"rate"` // offsets per second
	// Producers lists some of the writers' producer ids. Only idempotent producers have an id.
	Producers []int64 `json:"producers,omitempty"`
}
