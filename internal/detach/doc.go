// Package detach hands failed-over (STOPPED) topics to the destination's brokers, so that their clients need no proxy. The difficulty is
// that the offsets which clients see through Lockstep can differ from the brokers' offsets.
//
// The package works directly on the brokers and the ledger. Each step is stored in the ledger before anything depends on it, and is safe to
// repeat. So a command that was killed can simply be run again.
//
// A topic that was mirrored with same_offsets is "levelled" while its clients keep running: the offsets that clients see jump forward to
// equal the brokers' offsets (level.go, level_pause.go and level_groups.go). level_check.go reports when the clients can move to the
// brokers. Any other topic is detached in these steps:
//
//  1. Close the topic at every proxy, and wait until each instance has acknowledged that (steps.go).
//  2. With --rewrite, copy the log without its hidden records, and delete the old log (rewrite.go).
//  3. Store each group's old and new offsets in the ledger. Stored offsets are never computed again, so no offset is translated twice.
//  4. Commit the new offsets, and read them back (groups.go).
//
// log.go reads a partition as the proxy would. differences.go compares the result with what the brokers show, and check.go decides whether
// a topic may be detached. groups_metadata.go finds the groups whose commit metadata may be invalid at the brokers.
package detach
