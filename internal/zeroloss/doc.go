// Package zeroloss has the rules by which a front tells clients of a record only when the other cluster has it too. It does no
// I/O and reads no clock. README.md explains why each rule is needed.
//
// The cluster that clients use is the source, and the other one the destination. The destination has a journal, which is one
// partition that every instance writes and reads. Its entries (entry.go) add up to a [State] (state.go), which is the same
// for all readers at the same position. A position is an offset of the journal plus one, so 0 stands for none.
//
//   - A partition's owner claims it, and then tells with marks how far it is safe.
//   - A front holds an answer until a mark covers it (hold.go). It gives its word on how far it has read the journal.
//   - Without the journal, fronts agree on where a log ends by their bounds (front_bound.go).
//   - A lift suspends the hold. It is stored in the source's ledger, because the destination may be away. A [Begin] ends it,
//     and each partition is held again once it has caught up (begin_protection.go).
//   - report.go says which topics are protected, and what a failover has lost.
//   - Fronts record the offsets, intents and outcomes of transactions (txn.go). Owners release and keep records by them
//     (txn_owner.go), and a failover seals them (txn_report.go).
package zeroloss
