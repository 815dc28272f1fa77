// Package ledger stores the state that Lockstep's instances share, in a compacted topic on the destination. For each mirrored partition,
// the ledger contains the state and offset mapping ([PartitionState]) and the mirroring progress ([Checkpoint]). It also lists the running
// instances ([Instance]). Every instance keeps a copy of the ledger in memory, its [View].
//
// Other packages rely on these rules:
//
//   - A partition's state is written and read back before anything depends on it. [Writer.Put] returns only after reading it back.
//   - A View reads only committed records, so it never shows an aborted or unfinished write.
//   - Each partition of the ledger topic is written by one transactional producer. Before a new writer writes, [Writer.Acquire] fences the
//     previous writer and then reads that partition to its end (M19).
//   - An unreadable entry appears as a [Partition] with Err set, never as a missing entry (M5).
//   - A View is fresh only if it has reached the ledger's end recently ([ViewOptions.Lease]). An instance serves mirrored topics only while
//     its View is fresh (H10).
//   - A checkpoint describes the last mirrored batch that is not hidden, even if mirroring has restarted since that batch. With
//     acks=leader, that batch can lie above the high watermark. So code relies on a checkpoint only up to the offset that it has itself
//     seen in the log.
//
// The lock of a commitQueue is taken before the lock of the Writer. Each transactional producer has a lock too, which is held for one
// transaction. No other lock is held across I/O.
//
// # Files
//
//   - Entries: partition_state.go, failover_position.go, checkpoint.go, command.go, command_origin.go, instance.go, mirror_settings.go,
//     configs_acls.go and note.go. note_subject.go lets code declare general-purpose entries (notes), as switch_ids.go and
//     failover_notes.go do. scopes_generated.go is generated from all declarations. note_publisher.go keeps an instance's own notes up
//     to date, and deletes those of instances that have ended.
//   - Storage: key.go, codec.go, format.go and codec_texts.go. topic_name.go finds the topic, topic.go creates it, and topic_lost.go deals
//     with its loss.
//   - Reading: view_fetch.go fetches into view.go, partition_snapshot.go and index.go, and view_changes.go reports changes.
//     partition_local.go and partition_offset_hints.go add facts that only this instance has.
//   - Writing: writer.go, with writer_txn.go for transactions, writer_group_commit.go for writes that share a transaction, and
//     writer_without_txn.go for writes without a transaction. instance_lease.go renews this instance's lease.
//   - The end of an instance: instance_promise.go is its own part, and instance_forget.go that of the others.
package ledger
