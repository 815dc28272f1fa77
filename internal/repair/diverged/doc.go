// Package diverged finds the records that Lockstep has truncated from a partition, after a failback or after an unclean leader election on
// the source. Lockstep truncates by hiding batches, so the records stay in the broker's log until retention removes them.
//
// The ledger and the stamps (the source's offset and epoch in a mirrored batch's header) show which batches are hidden (scan.go). Batches
// that clients wrote after a failover have no stamps. The offsets that clients saw for these batches follow from the stored description of
// that failover, even if the ledger no longer describes that range of the log.
//
// Every committed record of a hidden batch is reported (scan_result.go), with two exceptions that must both be proven. Either the visible
// log has the same record (visible_batches.go), or the visible log had the record until retention or compaction removed it
// (epoch_history.go).
//
// A record is reported only if there is evidence that the cluster in use lacks it. A log that no mirror has truncated yet gives no such
// evidence (await_truncation.go). If the copy is behind its source, the record must be looked up on the source (lookup.go).
//
// [Import] writes the records of an export back as new records. It doesn't trust the file, and first looks each record up.
package diverged
