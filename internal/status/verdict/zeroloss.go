package verdict

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// These are the kinds of troubles with zero_loss.
const (
	KindUnprotected = "unprotected" // a failover might lose records of a topic that the key names
	KindHeld        = "held"        // clients wait for the other cluster
	KindReplicas    = "replicas"    // a cluster's settings weaken a protection that holds otherwise
)

// ZeroLoss says which topics a lost source would leave whole.
type ZeroLoss struct {
	Text   string                     `json:"text"`
	Topics []zeroloss.TopicProtection `json:"topics"`
	// Transactions is nil unless they are to be protected.
	Transactions *zeroloss.TxnProtection `json:"transactions,omitempty"`
	// Acks0 are clients whose writes no front can hold.
	Acks0 []zeroloss.Acks0Client `json:"acks0,omitempty"`
	// LiftedUntil is set while an operator keeps the hold lifted.
	LiftedUntil time.Time `json:"lifted_until,omitzero"`
}

// Counted returns findings about a mirror as troubles, for a caller that adds them to a finished verdict.
func (fs *Findings) Counted(mirror string) []Trouble { return fs.troubles(mirror) }
