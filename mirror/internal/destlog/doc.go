// Package destlog reads a partition's log back from the destination, and works out which batches clients see, and at which offsets. It
// writes nothing, keeps no state and takes no lock.
//
// Only the destination's log shows reliably what was mirrored. So in every state, a partition reads its log with a [Reader] before it
// changes the ledger. Offsets are physical (the broker's own) unless a name contains "virtual" or begins with V. Virtual offsets are those
// that clients see.
//   - reader.go requests the log's start and end offsets.
//   - reread.go finds the last visible batch, after which mirroring resumes.
//   - offsets.go translates between physical and virtual offsets.
//   - native_records.go reads what clients wrote after a failover, and the broker's own leader epochs.
//   - txns.go finds out how clients' transactions ended.
//   - hidden_batches.go finds hidden batches that would harm a compacted topic.
//   - purge.go finds how much of the log's beginning may be deleted.
//
// Most methods take a connection to the leader, the offset mapping (an epoch.Log), the leader and the log's [Ends]. Each request contains
// the leader's epoch, so a series of calls fails rather than mix the logs of two leaders. A method without a connection parameter borrows a
// connection from the pool, and its caller must not hold another.
package destlog
