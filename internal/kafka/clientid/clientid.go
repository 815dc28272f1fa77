// Package clientid declares the client ids that Lockstep sends to brokers. Brokers apply quotas by client id. If an id is missing from
// [Own], a default quota that was copied from the other cluster would throttle it.
package clientid

const (
	// Main is the client id for mirroring records, and for all work that has no id of its own.
	Main = "lockstep"
	// Ledger is the client id for the ledger. It differs from Main, so that the ledger can have its own quota.
	Ledger = "lockstep-ledger"
	// Owner is the client id for the consumer group that distributes the partitions among the instances.
	Owner = "lockstep-owner"
	// Proxy is the client id with which the proxy requests the list of brokers.
	Proxy = "lockstep-proxy"
	// Journal is the client id for the zero-loss journal. Every write to a topic that zero_loss protects waits for that journal.
	Journal = "lockstep-journal"

	// Fence is the client id of a request that a front itself sends over a client's broker connection. The request runs as that client's
	// user.
	Fence = "lockstep-fence"
)

// Own returns the ids of the connections on which Lockstep logs in as its own user.
func Own() []string { return []string{Main, Ledger, Owner, Proxy, Journal} }
