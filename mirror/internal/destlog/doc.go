// Package destlog reads a partition's log back from the destination, and says what it means for the virtual log. It
// writes nothing, remembers nothing and takes no lock.
//
// The destination's log is the truth about what was mirrored, so every state of a partition asks a [Reader] before it
// changes the ledger. Offsets here are physical, the broker's own, unless a name says virtual or begins with V.
//
//   - reader.go asks for the ends of the log.
//   - reread.go finds the last live batch, which is where mirroring goes on.
//   - offsets.go translates between physical and virtual offsets.
//   - native_records.go reads what clients wrote after a failover, and the broker's own leader epochs.
//   - txns.go finds out how transactions in such records ended.
//   - dead_batches.go finds dead batches that would harm a compacted topic.
//   - purge.go finds how much of the log's beginning may be deleted.
//
// Most methods take a connection to the leader, the virtual log, the leader and the log's [Ends]. Each request names
// the leader's epoch, so a series of calls fails rather than mix the logs of two leaders. The methods without a
// connection borrow one, and their caller must not hold another.
package destlog
