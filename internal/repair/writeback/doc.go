// Package writeback appends late or diverged records to their STOPPED partition, each record only once. It serves `lockstep late append`
// and `lockstep diverged import`.
//
// [Written] is the set of records that earlier runs have appended. [Retries] finds the records that producers have sent again by
// themselves, and [Wait] waits for the retries that are still on their way. [AtomicUnits] tracks which records must be written in one
// transaction.
package writeback
