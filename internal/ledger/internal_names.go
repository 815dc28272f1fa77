package ledger

import "strings"

// These are the names that Lockstep uses in a cluster, besides the ledger's topics and [TransactionalIDPrefix].
const (
	// Group is the consumer group in which the instances share their work.
	Group = "__lockstep"
	// SpoolPrefix begins the names of the topics in which records wait behind an open transaction.
	SpoolPrefix = "__lockstep_spool"
	// ProbeTopic is the topic to which `lockstep check` writes its single test batch.
	ProbeTopic = "__lockstep_probe"
)

// IsLockstepTopic reports whether Lockstep keeps its own data in a topic. Such a topic is never mirrored, and clients can only read it. The
// result is false for a drill's topics, because they stand in for applications' topics.
func IsLockstepTopic(topic string) bool {
	return IsLedgerTopic(topic) || topic == ProbeTopic || strings.HasPrefix(topic, SpoolPrefix)
}
