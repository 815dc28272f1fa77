package ledger

import (
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// Left is what a stop leaves behind: up to where the source was mirrored, and
// how far it went as far as is known.
type Left struct {
	Offset    int64     `json:"offset"`       // LMO: the first source offset that is not here
	Epoch     int32     `json:"epoch"`        // of the last mirrored batch, -1: none
	Timestamp int64     `json:"timestamp"`    // largest one of the last mirrored batch, ms; -1: not known
	SourceEnd int64     `json:"sourceEnd"`    // the source's last known end, -1: not known
	At        time.Time `json:"at,omitempty"` // when stopped

	// Open are the source's transactions that had not ended at Offset. Their
	// records were left out.
	Open []epoch.Txn `json:"open,omitempty" since:"5"`
	// Part reports that the owner never saw the source's log up to a high
	// watermark, so a transaction just below Offset may be here only in part.
	Part bool `json:"part,omitempty" since:"5"`
}
