// Package verify compares a mirror's source with its destination, as a read_committed consumer sees both. It compares every record's
// offset, leader epoch, timestamp, timestamp type, key, value and headers. It also compares the logs' start and end offsets, and the
// OffsetForLeaderEpoch responses for each leader epoch of the compared records.
//
// The comparison first clears the producer's fields in each batch's header ([protocol.Batch.Bare]). Matching batches then have the same
// bytes from the CRC on, and need no decompression. All other batches are compared record by record, because the mirror merges and
// renumbers batches, brokers recompress them, and log cleaners rewrite them. Like the mirror, the comparison skips control batches, aborted
// records and empty batches.
//
// On a compacted topic, the two clusters' log cleaners run at different times, so a record may exist on only one cluster. That is
// acceptable if the other cluster has a later record with the same key. It is also acceptable for a tombstone if the other cluster has no
// record with that key. See compacted.go.
package verify
