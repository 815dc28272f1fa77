// Package epoch is Lockstep's pure core. It defines the virtual log, which is a mirrored partition's log as clients see it, and the rules
// that decide offsets, leader epochs and truncations. It has no I/O, no clock and no goroutine.
//
// # Words
//
// The destination's broker gives each batch a physical offset (P) and a physical leader epoch. Clients see virtual offsets (V) and epochs,
// which are the source's. A span is a range of the log with one mapping between the two, and the newest span is called open. A mirrored
// span holds batches that the mirror has copied, and a native span holds batches that clients wrote after a failover. Each mirrored batch
// has a stamp in its header, with the source's offset and epoch and the number of its span, the generation.
//
// The exported names use some shorter words than the comments:
//
//   - Stop is a failover, and Cut is a truncation.
//   - Live batches are visible to clients, and dead batches are hidden.
//   - Chain is a leader epoch history, and Bump is what the proxy adds to the broker's leader epoch.
//   - Pair is the last mirrored epoch (LME) and the first offset that was not mirrored (LMO).
//   - Shadow is the replacement log that is written while a compacted partition is rebuilt.
//
// # Files
//
//   - The virtual log: log.go, span.go and chain.go define it, and log_change.go derives one log from another. ledger_update.go groups the
//     values that one ledger write changes.
//   - Reading: visible_batches.go decides which batches clients see, fetchcheck.go validates a Fetch as a broker would, and index.go speeds
//     up look-ups.
//   - Mirroring: state.go has the states, recovery.go finds the offset at which to continue, fencing.go raises the leader epoch that
//     clients see, unclean_election.go handles a source that has lost records, and compacted_rebuild.go rebuilds a compacted topic.
//   - Failover and failback: failover.go and align.go have their steps, and native.go opens the span that clients write to. pairs.go and
//     txn.go determine which records two logs share.
//   - Moving clients: switch.go has the states of a switch.
//
// The files in testdata are readable scenarios for the rules, and for the hazards of docs/internals/hazards.md.
package epoch
