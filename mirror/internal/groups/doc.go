// Package groups copies the committed offsets of consumer groups and share groups from a mirror's source to the destination. Each instance
// does so for the partitions that it mirrors.
//
// An offset goes through four steps, which sync.go repeats several times a second:
//
//  1. The source's offsets topic shows which groups have committed (offsets_topic.go). If Lockstep may not read that topic, it polls the
//     groups in turn (schedule.go).
//  2. The group's offsets are read from its coordinator (read_source.go, state.go).
//  3. The offsets wait at the commit barrier, until every partition of the mirror has all records that the source had after that read. So
//     no group's offset is copied before the records that the group has produced (R9: commit_barrier.go, source_ends.go, peer_progress.go).
//     The source's new log start offsets wait at the barrier too (log_starts.go).
//  4. The offsets are adjusted to the mirrored log (bounds.go, decide.go). One rule (rule.go) then decides whether to commit an offset
//     (apply.go, share.go), to delete it (remove.go), or to report a problem (status_skipped_records.go, status_missed_records.go). Nothing
//     is deleted if many groups vanish from the source at once (source_loss.go).
//
// The destination's offsets are read again periodically (recheck.go). The ledger stores which of them Lockstep has copied
// (copied_offsets.go).
//
// Groups that have moved with another mirror of the same source are ignored (waves_moved_groups.go). The seats that a switch has created on
// the destination don't count as clients (members_seats.go). Each wave has its own Sync, and waves_shared_clients.go has what the waves
// share.
//
// If zero_loss protects transactions, the zero-loss journal decides which transactional offsets are copied (zeroloss_txn.go).
//
// A failover syncs the offsets once more (failover_last_sync.go), and stores the outcome in the ledger (failover_report.go). Offsets that
// could not be written during the failover are written later (failover_pending_offsets.go). During a switch, clients wait for that last
// sync (switch_fence.go), and most partitions fail over later (switch_complete.go, switch_idle_topics.go).
package groups
