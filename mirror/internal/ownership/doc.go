// Package ownership decides which partitions of the ledger topic an instance may write, and thereby which partitions the instance mirrors
// (M20).
//   - group_member.go is the instance's member of the consumer group that assigns the ledger partitions.
//   - heartbeats.go sends the heartbeats that confirm the membership.
//   - zeroloss_eviction.go quickly removes a dead member from the group when clients wait for its partitions.
//   - acquire.go acquires the assigned ledger partitions, which fences their former writers.
//   - store.go writes to the acquired ledger partitions, until the instance is fenced or its heartbeats fail.
//
// The lock of Acquirer must be taken before the lock of GroupMember.
package ownership
