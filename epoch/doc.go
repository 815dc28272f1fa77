// Package epoch is Lockstep's pure core: the virtual log of one mirrored
// partition, its epoch chain, and the rules that decide offsets, leader epochs
// and truncations. It has no I/O, no clock and no goroutine.
//
// # Files
//
//   - The virtual log: log.go, span.go and chain.go define it, and log_change.go
//     derives one log from another. ledger_update.go groups what one ledger write changes.
//   - Reading: live_batches.go decides which batches are live, fetchcheck.go answers a
//     Fetch as a broker would, and index.go speeds up look-ups.
//   - Mirroring: state.go has the states, recovery.go finds the place to continue,
//     fencing.go raises the epoch shown, unclean_election.go judges a source that has lost
//     records, and compacted_rebuild.go rebuilds a compacted topic.
//   - Failover and failback: failover.go and align.go are their steps, and native.go
//     opens the span that clients write to. pairs.go and txn.go say what two logs share.
//   - Moving clients: switch.go has the states of a switch.
//
// The files in testdata are readable scenarios for the rules, and for the hazards
// of docs/internals/hazards.md.
package epoch
