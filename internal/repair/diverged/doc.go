// Package diverged finds the records that Lockstep has truncated from a partition, after a failback or after an unclean leader election on
// the source. Lockstep truncates by hiding batches, so the records stay in the broker's log until retention removes them.
//
// The mirror stores the source's offset and epoch in each batch's header. These headers and the ledger show which batches are hidden
// (scan.go). Batches that clients wrote after a failover have ordinary headers. Their offsets, as clients saw them, are computed from that
// failover's entry in the topic __lockstep_stops. That works even if the ledger no longer describes that range of the log.
//
// Each committed record of a hidden batch then goes through two checks (scan_result.go). First, the record is left out if it is provably a
// duplicate:
//   - Clients can read the same record in a visible batch (visible_batches.go).
//   - Clients could read the same record until retention or compaction removed it (epoch_history.go).
//
// Second, a remaining record is reported only if there is evidence that the cluster in use lacks it. A log that no mirror has truncated yet
// gives no such evidence (await_truncation.go). If the copy is behind its source, the record must be looked up on the source (lookup.go).
//
// [DeletedTopics] reads the records that topics.undo_for keeps, which also exist on only one cluster.
//
// [Import] writes the records of an export back as new records. It doesn't trust the file, and first looks each record up.
package diverged
