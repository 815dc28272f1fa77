// Package diverged finds the records that a cut has removed from a partition's virtual log, after a failback or an
// unclean election on the source. Their dead batches stay in the destination's physical log until retention removes
// them.
//
// The stamps and the ledger suffice to tell dead batches from live ones (scan.go). Batches that clients wrote while the
// partition was STOPPED have no stamps. Their offsets follow from the description of that stop, even if the ledger no
// longer has that span.
//
// Every committed record of a dead batch is reported (scan_result.go), with two exceptions that both need a proof: the live
// log has the same record (live_batches.go), or it has had it until retention or the cleaner came (epoch_history.go).
//
// A record is reported only with evidence that the cluster in use lacks it. A log that no mirror has cut yet gives none
// (await_cut.go), and where a copy is behind, only its source can tell (lookup.go).
//
// [Import] writes the records of an export back as new ones. It doesn't trust the file, and looks each record up first.
package diverged
