// Package detach hands STOPPED mirror topics over to the destination's brokers, so that their clients need no proxy.
//
// It works on the brokers and the ledger directly. Each step is in the ledger before anything depends on it, and is safe
// to repeat, so a command that was killed is simply run again.
//
// A topic that was mirrored with same_offsets is levelled under its running clients (level.go, level_pause.go and
// level_groups.go), and level_check.go says when they can move. Any other topic gets the brokers' offsets:
//
//  1. Close the topic at every proxy, and wait until each instance has seen that (steps.go).
//  2. If asked, write the log once more, clean, and drop the old one (rewrite.go).
//  3. Store each group's old and new offsets. A stored move is never computed again, so no offset is translated twice.
//  4. Commit the new offsets, and read them back (groups.go).
//
// log.go reads a partition as the proxy would, differences.go compares that with what the brokers show, and check.go decides
// whether a topic may leave. groups_metadata.go names the groups whose commits may not hold at the brokers.
package detach
