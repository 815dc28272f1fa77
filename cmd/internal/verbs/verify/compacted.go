package verify

import (
	"errors"
	"hash/maphash"
)

// This file compares compacted partitions. A cleaner keeps the last record of every key, and removes a tombstone some
// time after all older records of its key. So a record that only one side has is acceptable in these cases:
//
//   - Both sides have a later record of its key.
//   - The other side has a later record of its key beyond the compared range, so its cleaner has removed this one.
//   - It is a tombstone, and the other side has no record of its key left.
//
// The keyTable holds the keys whose newest record so far is on one side only. They are few, unless one cleaner has just
// run. It stores 64-bit hashes, so with a million keys a collision hides a difference with a chance of about 1 in 10^7.
// A collision never invents one. At the end, settle (compacted_lookup.go) looks the remaining keys up on the other side.

type side uint8

const (
	onSource side = iota
	onDestination
)

func (s side) other() side { return 1 - s }

// waitingKey is a key whose newest record is on one side only.
type waitingKey struct {
	offset    int64
	timestamp int64
	side      side
	tombstone bool
}

var errTooManyKeys = errors.New("more keys than may be in memory")

type keyTable struct {
	seed          maphash.Seed
	keys          map[uint64]waitingKey
	max           int
	shard, shards uint64 // only keys with hash % shards = shard
	count         int64  // of records on one side only
}

// newKeyTable returns the table for one shard. All shards of a comparison must use the same seed, or a key could fall
// into none of them.
func newKeyTable(seed maphash.Seed, limit int, shard, shards uint64) *keyTable {
	return &keyTable{seed: seed, keys: map[uint64]waitingKey{}, max: limit, shard: shard, shards: shards}
}

func (t *keyTable) hash(key []byte) (h uint64, ours bool) {
	h = maphash.Bytes(t.seed, key)
	return h, h%t.shards == t.shard
}

func (t *keyTable) waiting() bool { return len(t.keys) > 0 }

// both notes a record that both sides have.
func (t *keyTable) both(r *rec) {
	if len(t.keys) == 0 {
		return
	}
	if h, ours := t.hash(r.view.Key); ours {
		delete(t.keys, h)
	}
}

// oneSided notes a record that only one side has. It accepts records without a key, because every cleaner drops them.
func (t *keyTable) oneSided(s side, r *rec) error {
	t.count++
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
	t.keys[h] = waitingKey{offset: r.offset, timestamp: r.time, side: s, tombstone: r.view.Value == nil}
	return nil
}
