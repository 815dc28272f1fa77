package epoch

// Txn names a transaction in one partition of the source.
type Txn struct {
	Producer int64 `json:"producer"` // its producer id
	First    int64 `json:"first"`    // the offset of its first record
}
