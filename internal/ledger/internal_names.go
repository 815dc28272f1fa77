package ledger

import "strings"

// These are Lockstep's other names in a cluster, beside the ledger's topics and [TransactionalIDPrefix].
const (
	// Group is the consumer group in which the instances share their work.
	Group = "__lockstep"
	// SpoolPrefix begins the names of the topics in which records wait behind an open transaction.
	SpoolPrefix = "__lockstep_spool"
	// ProbeTopic holds the one batch of `lockstep check`.
	ProbeTopic = "__lockstep_probe"
)

// OwnTopic reports whether a Lockstep keeps its own data in a topic. Such a topic is never mirrored, and clients can only
// read it. A drill's topics stand in for applications' topics, so they are not among them.
func OwnTopic(topic string) bool {
	return Owns(topic) || topic == ProbeTopic || strings.HasPrefix(topic, SpoolPrefix)
}
