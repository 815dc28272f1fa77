// Package writeback appends diverged records to their STOPPED partition, each record only once. It serves two commands. `lockstep late
// append` reads the records from the former source, and `lockstep diverged import` reads them from a file.
//
// [Written] is the set of records that earlier runs have appended. A producer that got no response from the former source may send a record
// again after the failover. [Retries] finds such records, and [Wait] waits for those that are still on their way. [AtomicUnits] tracks
// which records must be written in one transaction.
package writeback
