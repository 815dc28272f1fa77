package verdict

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// These are the kinds of troubles with zero_loss.
const (
	KindUnprotected = "unprotected" // a failover might lose records of a topic that zero_loss selects
	KindHeld        = "held"        // the hold makes clients wait for the other cluster
	KindReplicas    = "replicas"    // a cluster's settings weaken the protection, which is otherwise in force
)

// ZeroLoss is the part of the verdict that reports on the zero_loss setting. It says which topics would keep all acknowledged records if
// the source were lost now.
type ZeroLoss struct {
	Text   string                     `json:"text"`
	Topics []zeroloss.TopicProtection `json:"topics"`
	// Transactions is nil unless zero_loss is configured to protect transactions.
	Transactions *zeroloss.TxnProtection `json:"transactions,omitempty"`
	// Acks0 lists the clients that produce with acks=0. Their writes are unprotected, because a front has no acknowledgement to hold back.
	Acks0 []zeroloss.Acks0Client `json:"acks0,omitempty"`
	// LiftedUntil is set while an operator keeps the hold lifted.
	LiftedUntil time.Time `json:"lifted_until,omitzero"`
}

// Counted converts the findings about a mirror into problems as the verdict shows them. Each title gets the number of affected partitions
// or topics, as in "5 partitions behind". Use Counted to add problems to a verdict that [Judge] has already returned.
func (fs *Findings) Counted(mirror string) []problem.Problem { return fs.troubles(mirror) }
