package verify

import (
	"errors"
	"hash/maphash"
)

// This file compares compacted partitions. A log cleaner keeps the last record of every key, and removes a tombstone some time after all
// older records of its key. So a record that only one cluster has is acceptable in these cases:
//   - Both clusters have a later record with the same key.
//   - The other cluster has a later record with the same key beyond the compared range, so its cleaner has removed the earlier record.
//   - The record is a tombstone, and the other cluster has no record with that key.

// side identifies one of the two clusters that `lockstep verify` compares: the source or the destination.
type side uint8

const (
	onSource side = iota
	onDestination
)

func (s side) other() side { return 1 - s }

// unmatchedKey describes a key of a compacted partition whose newest record so far was found on only one of the two clusters. It holds that
// record's position, so that the comparison can later check whether compaction explains the missing record.
type unmatchedKey struct {
	offset    int64
	timestamp int64
	side      side
	tombstone bool
}

var errTooManyKeys = errors.New("more keys than may be in memory")

// keyTable is a set of record keys, used while a compacted partition is compared. A key is in the table if its newest record so far was
// found on only one of the two clusters. The table lets the comparison distinguish the effects of compaction from real differences.
//
// The table has few keys, unless one cluster's cleaner has just run. It stores 64-bit hashes, so with a million keys a collision hides a
// difference with a chance of about 1 in 10^7. A collision never causes a false difference. At the end, resolveUnmatched
// (compacted_lookup.go) looks the remaining keys up on the other cluster.
type keyTable struct {
	seed          maphash.Seed
	keys          map[uint64]unmatchedKey
	max           int
	shard, shards uint64 // the table holds only the keys for which hash % shards == shard
	oneSidedCount int64  // the number of records that only one cluster has
}

// newKeyTable returns the table for one shard of the keys. All shards of a comparison must use the same seed, or a key could belong to no
// shard.
func newKeyTable(seed maphash.Seed, limit int, shard, shards uint64) *keyTable {
	return &keyTable{seed: seed, keys: map[uint64]unmatchedKey{}, max: limit, shard: shard, shards: shards}
}

func (t *keyTable) hash(key []byte) (h uint64, ours bool) {
	h = maphash.Bytes(t.seed, key)
	return h, h%t.shards == t.shard
}

func (t *keyTable) hasUnmatched() bool { return len(t.keys) > 0 }

// addMatched handles a record that both clusters have, by removing its key from the table.
func (t *keyTable) addMatched(r *decodedRecord) {
	if len(t.keys) == 0 {
		return
	}
	if h, ours := t.hash(r.view.Key); ours {
		delete(t.keys, h)
	}
}

// addOneSided handles a record that only the cluster s has, by storing its key in the table. A record without a key is not a difference,
// because log cleaners always drop such records.
func (t *keyTable) addOneSided(s side, r *decodedRecord) error {
	t.oneSidedCount++
	if r.view.Key == nil {
		return nil
	}
	h, ours := t.hash(r.view.Key)
	if !ours {
		return nil
	}
	if _, known := t.keys[h]; !known && len(t.keys) >= t.max {
		return errTooManyKeys
	}
	t.keys[h] = unmatchedKey{offset: r.offset, timestamp: r.time, side: s, tombstone: r.view.Value == nil}
	return nil
}
