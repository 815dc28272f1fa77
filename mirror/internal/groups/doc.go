// Package groups carries the committed offsets of consumer groups and share
// groups from a mirror's source to the destination. Each instance does so for the
// partitions that it owns.
//
// An offset takes four steps, which sync.go repeats several times a second:
//
//  1. The source's offsets topic tells which groups have committed (feed.go).
//     Without the right to read it, the groups are polled in turn (schedule.go).
//  2. The group's offsets are read from its coordinator (read.go, state.go).
//  3. They are held until every partition of the mirror has what the source had
//     after that read, so that no group runs ahead of its own output (R9:
//     gate.go, ends.go, peers.go). The source's log starts wait with them (starts.go).
//  4. They are fitted to the mirrored log (bounds.go, decide.go). One rule (rule.go)
//     then says whether to commit (apply.go, share.go), to delete (remove.go), or to
//     name a trouble (skips.go, missed.go). No deletion follows if many groups are gone at once (loss.go).
//
// The destination's offsets are read again and again (recheck.go), and the ledger
// says which of them are copies (copies.go).
//
// Groups that have moved with another mirror of the source are left alone (left.go).
// Members that a switch has put here don't count as clients (seats.go).
// Each wave has a Sync, and common.go has what those share.
//
// Where zero_loss protects transactions, their offsets follow its journal (outcomes.go).
//
// A stop syncs once more (last.go) and stores the outcome in the ledger
// (report.go). Offsets that could not be written then are written later (owed.go).
// During a switch, clients wait for that sync (fenced.go), and most stops follow later (complete.go, quiet.go).
package groups
