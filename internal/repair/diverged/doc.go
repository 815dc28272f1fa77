// Package diverged finds the records that Lockstep has truncated from a partition, after a failback or after an unclean leader election on
// the source. Lockstep truncates by hiding batches, so the records stay in the broker's log until retention removes them.
//
// The mirror stores the source's offset and epoch in each batch's header. These headers and the ledger show which batches are hidden
// (scan.go). Batches that clients wrote after a failover have ordinary headers. Their offsets, as clients saw them, are computed from the
// stored description of that failover. That works even if the ledger no longer describes that range of the log.
//
// Every committed record of a hidden batch is reported (scan_result.go), except in two cases, each of which needs proof:
//   - Clients can read the same record in a visible batch (visible_batches.go).
//   - Clients could read the same record until retention or compaction removed it (epoch_history.go).
//
// A record is reported only if there is evidence that the cluster in use lacks it. A log that no mirror has truncated yet gives no such
// evidence (await_truncation.go). If the copy is behind its source, the record must be looked up on the source (lookup.go).
//
// [Import] writes the records of an export back as new records. It doesn't trust the file, and first looks each record up.
package diverged
