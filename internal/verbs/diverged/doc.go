// Package diverged finds the records that a cut has removed from a partition's virtual log, after a failback or an
// unclean election on the source. Their dead batches stay in the destination's physical log until retention removes
// them.
//
// The stamps and the ledger suffice to tell dead batches from live ones (package epoch). If the live log has the same
// offsets under the same leader epochs, a dead batch is merely a copy from a retried write. Batches that clients wrote
// while the partition was STOPPED have no stamps. Their offsets follow from the description of that stop, even if
// the ledger no longer has that span.
//
// [Import] writes the records of an export back as new ones.
package diverged
