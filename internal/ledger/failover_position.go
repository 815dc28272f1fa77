package ledger

import (
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// Left records how far a partition was mirrored when it stopped, and what was
// known about the source then.
type Left struct {
	Offset    int64     `json:"offset"`       // LMO: the first source offset that is not here
	Epoch     int32     `json:"epoch"`        // of the last mirrored batch, -1: none
	Timestamp int64     `json:"timestamp"`    // largest one of the last mirrored batch, ms; -1: not known
	SourceEnd int64     `json:"sourceEnd"`    // the source's last known high watermark, -1: not known
	At        time.Time `json:"at,omitempty"` // when stopped

	// Open are the source's transactions that had not ended at Offset. Their
	// records were left out.
	Open []epoch.Txn `json:"open,omitempty" since:"5"`
	// Part reports that the owner never saw the source's log up to a high
	// watermark, so a transaction just below Offset may be here only in part.
	Part bool `json:"part,omitempty" since:"5"`

	// Heard is when the source last reported an end that is here, or zero if that is unknown. The partition has all that
	// the source acknowledged earlier.
	Heard time.Time `json:"heard,omitzero" since:"5"`
	// Asked reports that the stop asked the source for its end and got an answer.
	Asked bool `json:"asked,omitempty" since:"5"`
	// Why says what kept the stop from catching up with the source.
	Why string `json:"why,omitempty" since:"5"`
	// Trimmed reports that the destination's retention had deleted records of the
	// topic that the source still kept.
	Trimmed bool `json:"trimmed,omitempty" since:"5"`
	// Writing is set if the source's log was still growing.
	Writing *Writing `json:"writing,omitempty" since:"5"`
}

// MayLack reports whether the source may have records that are not here. It acknowledged none of them before since,
// which is zero if no such time is known.
func (l *Left) MayLack() (since time.Time, may bool) {
	return l.Heard, !l.Asked || l.Offset < l.SourceEnd || l.Writing != nil
}

// Writing describes the writers of a source partition or topic.
type Writing struct {
	Rate float64 `json:"rate"` // offsets a second
	// Producers are some of their ids. Only idempotent producers have one.
	Producers []int64 `json:"producers,omitempty"`
}
