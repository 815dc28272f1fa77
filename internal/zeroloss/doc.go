// Package zeroloss has the rules by which a front acknowledges or shows a record only when the other cluster has the record too. The
// package does no I/O and reads no clock. README.md explains why each rule is needed.
//
// The cluster that clients use is the source, and the other cluster is the destination. The destination has the journal, a topic with one
// partition that every instance writes and reads. Applying the journal's entries (entry.go) in order gives a [State] (state.go), which is
// the same for all readers at the same position. A position is an offset of the journal plus one, so 0 means no position.
//
//   - The instance that mirrors a partition is its owner. The owner writes a [Takeover], and then reports in each [Progress] how far the
//     partition is copied.
//   - A front holds a response until the reported progress includes the response's records (hold.go). Each front reports in a [FrontStatus]
//     how far it has read the journal.
//   - Fronts show consumers the end of the copy as the end of the log, and that offset must never go back. If the journal can't be read,
//     fronts agree on the offset through the source's ledger (front_bound.go).
//   - A lift suspends the hold. Lifts are stored in the source's ledger, because the destination may be unreachable. An [Activation] ends a
//     lift. Fronts then hold a partition's responses again once its copy has caught up (begin_protection.go).
//   - report.go decides which topics are protected, and what a failover has lost.
//   - Fronts record each transaction's offsets, its EndTxn request and its outcome (txn.go). These entries determine when consumers of the
//     copy see a transaction, and whether a failover keeps it (txn_owner.go). After a failover, further entries about transactions are
//     ignored (txn_report.go).
package zeroloss
