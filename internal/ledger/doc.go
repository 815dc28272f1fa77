// Package ledger stores the state that Lockstep's instances share, in a compacted topic on the destination. It holds
// each mirror partition's state and virtual log ([Record]), its newest [Checkpoint], and the running instances
// ([Instance]).
//
// Other packages rely on these rules:
//
//   - A record is written and read back before anything depends on it. [Writer.Put] returns only then.
//   - A [View] reads only committed records, so it never shows an aborted or unfinished write.
//   - Each ledger partition has one transactional id. [Writer.Acquire] fences the previous owner and then reads the
//     partition to its end, before the new owner writes (M19).
//   - An unreadable entry appears as a [Partition] with Err set, never as an absent one (M5).
//   - A view is fresh only if it has reached the ledger's end within the lease. An instance without a fresh view serves
//     no mirror topic (H10).
//   - A checkpoint's generation and ends are those of one batch, the last live one, even while the open generation is
//     empty. With acks=leader it can lie above the high watermark, so readers use it only below what they have seen.
//
// The lock of a group of commits comes before that of the Writer. Only a producer's turn is held across I/O, for one
// transaction.
//
// # Files
//
//   - Entries: partition_state.go, failover_position.go, checkpoint.go, command.go, command_origin.go, instance.go, mirror_settings.go,
//     configs_acls.go and note.go. note_subject.go declares notes, as switch_ids.go and failover_notes.go do. scopes_generated.go follows
//     from all declarations.
//   - Storage: key.go, codec.go, format.go and codec_texts.go. topic_name.go finds the topic, topic.go creates it, and topic_lost.go
//     deals with its loss.
//   - Reading: view_fetch.go fetches into view.go, partition_snapshot.go and index.go, and view_changes.go reports changes.
//     partition_live.go and partition_offset_hints.go add facts that only this instance knows.
//   - Writing: writer.go, with writer_txn.go for transactions, writer_group_commit.go for writes that share one, and writer_without_txn.go
//     for those without. instance_lease.go renews this instance's lease.
package ledger
