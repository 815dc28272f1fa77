// Package clientid declares the client ids that Lockstep sends to brokers. Brokers apply quotas by client id. [Own] must list every id of
// Lockstep's own connections. Otherwise a default quota that the mirror copies from the other cluster would throttle those connections.
package clientid

const (
	// Main is the client id for mirroring records, and for all work that has no id of its own.
	Main = "lockstep"
	// Ledger is the client id for the ledger. It differs from Main, so that the ledger can have its own quota.
	Ledger = "lockstep-ledger"
	// Owner is the client id for the consumer group that distributes the partitions among the instances.
	Owner = "lockstep-owner"
	// Proxy is the client id of the proxy's own requests, such as those for the list of brokers, and of test logins.
	Proxy = "lockstep-proxy"
	// Journal is the client id for the zero-loss journal. Every write to a topic that zero_loss protects waits for that journal.
	Journal = "lockstep-journal"

	// Fence is the client id of a request that a front itself sends over a client's broker connection. The request runs as that client's
	// user.
	Fence = "lockstep-fence"
)

// Own returns the ids of the connections on which Lockstep logs in as its own user.
func Own() []string { return []string{Main, Ledger, Owner, Proxy, Journal} }
