package protocol

// SetProducerID changes the producer id in place and updates the CRC without
// reading the records.
func (b Batch) SetProducerID(id int64) {
	before := b.headCRC()
	b.putInt64(offProducerID, id)
	b.fixCRC(before)
}

// IsCommitMarker reports whether the batch commits a transaction. It returns false for a marker whose record the cleaner has removed.
func (b Batch) IsCommitMarker() bool {
	txnMarker := b.IsControl() && b.IsTransactional()
	return txnMarker && b.NumRecords() > 0 && !isAbortMarker(b)
}
