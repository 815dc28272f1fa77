// Package groups carries the committed offsets of consumer groups and share
// groups from a mirror's source to the destination. Each instance does so for the
// partitions that it owns.
//
// An offset takes four steps, which sync.go repeats several times a second:
//
//  1. The source's offsets topic tells which groups have committed (offsets_topic.go).
//     Without the right to read it, the groups are polled in turn (schedule.go).
//  2. The group's offsets are read from its coordinator (read_source.go, state.go).
//  3. They are held until every partition of the mirror has what the source had
//     after that read, so that no group runs ahead of its own output (R9:
//     commit_barrier.go, source_ends.go, peer_progress.go). The source's log starts wait with them (log_starts.go).
//  4. They are fitted to the mirrored log (bounds.go, decide.go). One rule (rule.go)
//     then says whether to commit (apply.go, share.go), to delete (remove.go), or to
//     name a trouble (status_skipped_records.go, status_missed_records.go). No deletion follows if many groups are gone at once
//     (source_loss.go).
//
// The destination's offsets are read again and again (recheck.go), and the ledger
// says which of them are copies (copied_offsets.go).
//
// Groups that have moved with another mirror of the source are left alone (waves_moved_groups.go).
// Members that a switch has put here don't count as clients (members_seats.go).
// Each wave has a Sync, and waves_shared_clients.go has what those share.
//
// Where zero_loss protects transactions, their offsets follow its journal (zeroloss_txn.go).
//
// A stop syncs once more (failover_last_sync.go) and stores the outcome in the ledger
// (failover_report.go). Offsets that could not be written then are written later (failover_pending_offsets.go).
// During a switch, clients wait for that sync (switch_fence.go), and most stops follow later (switch_complete.go, switch_quiet_topics.go).
package groups
