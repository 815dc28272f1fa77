// Package ownership decides which ledger partitions an instance may write, and
// thereby which partitions it mirrors (M20).
//
//   - owner.go is the member of the consumer group that assigns them, and heartbeats.go has it confirmed.
//   - zeroloss_eviction.go evicts a member that has died, where clients wait for that.
//   - acquire.go acquires the assigned ones, which fences their former owners.
//   - store.go writes the acquired ones, until it is fenced or the group stops
//     confirming the instance.
//
// The lock of Takes comes before that of Owner.
package ownership
